r"""OpenAPI Generator, and the libraries that its Java and Go clients need.

To upgrade the generator, run this command in this folder:

    uv pip compile requirements.in --upgrade --universal --python-version 3.11 --generate-hashes \
        --no-header -o requirements.lock
"""

from __future__ import annotations

from pathlib import Path

from tests.support.programs import debian
from tests.support.programs.pypi import install_environment

HERE = Path(__file__).parent
_JARS = {
    "libgoogle-gson-java": ("gson",),
    "libokio-java": ("okio",),
    "libhttpmime-java": ("httpmime", "httpclient", "httpcore"),
    "libgeronimo-annotation-1.3-spec-java": ("geronimo-annotation-1.3-spec",),
}


def install_generator() -> Path:
    """Return the generator's jar, and install a JDK if there is none. Raises Unavailable."""
    if debian.on_path("javac") is None:
        debian.install("default-jdk-headless")
    python = install_environment("openapi-generator", HERE / "requirements.lock")
    return next(python.parents[1].glob("lib/*/site-packages/openapi_generator_cli/*.jar"))


def install_java_libraries() -> list[Path]:
    """Return the class path for a client. The generator's jar has Jackson. Raises Unavailable."""
    return [install_generator()] + [
        debian.unpacked(package, package, suite="stable") / f"usr/share/java/{name}.jar"
        for package, names in _JARS.items()
        for name in names
    ]


def install_go_libraries() -> Path:
    """Return a GOPATH that has golang.org/x/oauth2. Raises Unavailable."""
    package = "golang-golang-x-oauth2-dev"
    return debian.unpacked(package, package, suite="stable") / "usr/share/gocode"
