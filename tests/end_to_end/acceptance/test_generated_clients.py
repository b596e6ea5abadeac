"""Generate clients in four languages, and use them against a server."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.programs import conda, npm, openapi_generator
from tests.support.programs.generated_clients import install
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import LiveServer, Serve

pytestmark = [
    pytest.mark.version_matrix(reason="repeats the API's flow for each client generator"),
    pytest.mark.timeout(600),
]
JAVA = ("-g", "java", "-p", "openApiNullable=false")  # Debian lacks jackson-databind-nullable.


@pytest.fixture
def server(serve: Serve, tmp_path: Path) -> LiveServer:
    """A demo server. Its OpenAPI document is saved as `openapi.json` in `tmp_path`."""
    settings = {"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    served = serve(f"sqlite:///{tmp_path / 'demo.db'}", settings=settings, demo=True)
    (tmp_path / "openapi.json").write_bytes(served.client.get("/api/v1/openapi.json").data)
    return served


def run(folder: Path, *argv: str | Path, **variables: str) -> str:
    """Run a command that must succeed without warnings, and return its output."""
    result = subprocess.run(
        argv, cwd=folder, env=os.environ | variables, capture_output=True, text=True, check=False
    )
    output = result.stdout + result.stderr
    assert result.returncode == 0, output
    assert not re.search("warn|⚠", output, re.IGNORECASE), output
    return result.stdout


def test_generated_python_client_is_complete_and_works(server: LiveServer, tmp_path: Path) -> None:
    python = skip_if_unavailable(install.install_python_generator)
    # The generator formats its output with the ruff of its own environment.
    path = f"{python.parent}{os.pathsep}{os.environ['PATH']}"
    run(tmp_path, "openapi-python-client", "generate", "--path", "openapi.json", PATH=path)

    project = tmp_path / "restante-client"
    document = json.loads((tmp_path / "openapi.json").read_text())
    operation_ids = {
        operation["operationId"]
        for operations in document["paths"].values()
        for operation in operations.values()
    }
    assert operation_ids <= {file.stem for file in project.glob("restante_client/api/*/*.py")}
    exported = (project / "restante_client/models/__init__.py").read_text()
    schemas = document["components"]["schemas"]
    objects = [name for name, schema in schemas.items() if schema.get("type") == "object"]
    assert [name for name in objects if f'"{name}"' not in exported] == []

    script = shutil.copy(install.HERE / "use_client.py", project)
    output = run(project, python, script, server.url, *server.demo_credentials("agent"))
    assert output == "completed\n"


def test_generated_typescript_client_compiles_and_works(server: LiveServer, tmp_path: Path) -> None:
    node, modules = (
        skip_if_unavailable(npm.node),
        skip_if_unavailable(install.install_typescript_generator),
    )
    (tmp_path / "node_modules").symlink_to(modules)
    run(tmp_path, node, modules / ".bin/openapi-typescript", "openapi.json", "-o", "restante.d.ts")
    types = (tmp_path / "restante.d.ts").read_text()
    empty_objects = set(re.findall(r"(\S+)(?::| =) .*Record<string, never>", types))
    assert empty_objects == {"EmptyRequest", "$defs"}

    shutil.copy(install.HERE / "use_client.mts", tmp_path)
    options = ("--strict", "--module", "nodenext", "--target", "es2022")
    run(tmp_path, node, modules / ".bin/tsc", *options, "use_client.mts")
    output = run(tmp_path, node, "use_client.mjs", server.url, *server.demo_credentials("agent"))
    assert output == "completed\n"


def generate(folder: Path, *options: str) -> None:
    """Run OpenAPI Generator, which warns about every OpenAPI 3.1 document."""
    jar = skip_if_unavailable(openapi_generator.install_generator)
    command = ("java", "-Dlog.level=error", "-jar", jar, "generate", "-i", "openapi.json")
    run(folder, *command, *options)


def test_generated_go_client_compiles_and_works(server: LiveServer, tmp_path: Path) -> None:
    go = skip_if_unavailable(lambda: conda.program("go"))
    libraries = skip_if_unavailable(openapi_generator.install_go_libraries)
    generate(tmp_path, "-g", "go", "-o", "src/restante")
    program = (openapi_generator.HERE / "use_client.go", *server.demo_credentials("agent"))
    path = f"{tmp_path}{os.pathsep}{libraries}"
    output = run(tmp_path, *go, "run", *program, GO111MODULE="off", CGO_ENABLED="0", GOPATH=path)
    assert output == "completed\n"


def compile_java(folder: Path, *sources: Path) -> str:
    """Compile sources with the generated classes that they use, and return the class path."""
    jars = skip_if_unavailable(openapi_generator.install_java_libraries)
    class_path = os.pathsep.join(map(str, ["classes", *jars]))
    options = ("-proc:none", "-encoding", "UTF-8", "-sourcepath", "src/main/java", "-d", "classes")
    run(folder, "javac", "-cp", class_path, *options, *sources)
    return class_path


def test_models_of_the_default_java_library_compile(server: LiveServer, tmp_path: Path) -> None:
    """The rest of this client needs libraries that Debian lacks, such as gson-fire."""
    generate(tmp_path, *JAVA)
    (codec,) = tmp_path.glob("src/main/**/JSON.java")
    text = codec.read_text().replace("fireBuilder.createGsonBuilder()", "new GsonBuilder()")
    codec.write_text(re.sub(r"(?i).*gsonfire.*", "", text))
    compile_java(tmp_path, *tmp_path.glob("src/main/**/model/*.java"))


def test_generated_java_client_compiles_and_works(server: LiveServer, tmp_path: Path) -> None:
    generate(tmp_path, *JAVA, "--library", "native")
    sources = (*tmp_path.glob("src/main/**/*.java"), openapi_generator.HERE / "UseClient.java")
    class_path = compile_java(tmp_path, *sources)
    output = run(
        tmp_path, "java", "-cp", class_path, "UseClient", *server.demo_credentials("agent")
    )
    assert output == "completed\n"
