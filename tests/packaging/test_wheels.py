"""What is published, built and installed where nothing of the checkout is: the two wheels."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import sysconfig
import time
import tomllib
import venv
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import httpx2
import pytest
from authlib.oauth2.rfc8628 import DEVICE_CODE_GRANT_TYPE
from joserfc import jwt
from joserfc.jwk import ECKey

import restante
import restante_agent
from app import create_app
from restante.accounts.agents import create_agent
from restante.accounts.operators import Administrator
from restante.accounts.projects import create_project
from restante.accounts.tenants import create_tenant
from restante.audit.entries import IN_PROCESS
from restante.auth.credentials import add_key
from restante.auth.oauth import assertions
from restante.auth.oauth.device_approval import approve
from restante.permissions.roles import Role
from restante.storage.ids import new_id
from restante_server.config import Settings
from tests.architecture.sources import ROOT
from tests.blueprints.oauth.login_helpers import Operator
from tests.support import unavailable
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.waiting import wait_until

SEMANTIC = re.compile(r"(0|[1-9]\d*)\.(0|[1-9]\d*)\.(0|[1-9]\d*)(-[0-9A-Za-z.-]+)?")
INSTALL = ("install", "--quiet", "--no-compile")
"""What is run once is compiled as it is imported."""
LOOKS = """
import sys
from pathlib import Path
import app, restante, restante_agent
here = Path(sys.prefix)
for module in (app, restante, restante_agent):
    assert here in Path(module.__file__).parents, module.__file__
client = app.create_app().test_client()
paths = ["/", "/api/docs", "/problems", "/api/v1/openapi.json", "/static/css/manual.css", "/docs/agents"]
for path in (*paths, "/docs/sdk/python/README", "/docs/sdk/js/README"):
    assert client.get(path).status_code == 200, path
"""


@pytest.fixture(scope="module")
def wheels(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """Both, built."""
    folder = tmp_path_factory.mktemp("dist")
    for project in (ROOT, ROOT / "sdk" / "python"):
        build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(folder)]
        subprocess.run(build, cwd=project, check=True, capture_output=True, timeout=120)
    built = [str(path) for path in folder.glob("*.whl")]
    assert len(built) == 2
    return built


def pip_of(python: Path) -> list[str]:
    """This environment's pip, working on another one."""
    return [sys.executable, "-m", "pip", "--disable-pip-version-check", "--python", str(python)]


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory, wheels: list[str]) -> Path:
    """Where the commands of both wheels are.

    The environment is new. It has what the lock names from this one, whose own links to the checkout do
    not reach there: a folder that a .pth file adds is not looked through for others.
    """
    folder = tmp_path_factory.mktemp("wheels")
    venv.create(folder / "env", with_pip=False)
    python = folder / "env" / "bin" / "python"
    install = [*pip_of(python), *INSTALL, "--no-deps", "--no-index", *wheels]
    subprocess.run(install, check=True, timeout=120)
    own = sysconfig.get_path("purelib", vars={"base": str(folder / "env")})
    (Path(own) / "dependencies.pth").write_text(sysconfig.get_path("purelib") + "\n")
    return python.parent


def environment(folder: Path, cwd: Path, extra: Mapping[str, str] | None) -> dict[str, str]:
    return {
        "PATH": f"{folder}:{os.environ['PATH']}",
        "HOME": str(cwd),
        "RESTANTE_INSTANCE": str(cwd / "instance"),
        **(extra or {}),
    }


@contextmanager
def serving(folder: Path, cwd: Path, extra: Mapping[str, str] | None = None) -> Iterator[str]:
    """Run the installed `restante serve` in `cwd`, and yield its URL once it responds."""
    port = free_port()
    argv = [str(folder / "restante"), "serve", "--port", str(port)]
    server = Process(argv, log=cwd / "serve.log", env=environment(folder, cwd, extra), cwd=cwd)
    try:
        wait_until(
            lambda: "Restante serves on" in server.tail() or not server.is_running(),
            "the server has started or exited",
            timeout_seconds=100,
        )
        assert server.is_running(), server.tail()
        yield f"http://127.0.0.1:{port}"
    finally:
        server.kill_group()


def run(folder: Path, *words: str, cwd: Path, extra: Mapping[str, str] | None = None) -> str:
    env = environment(folder, cwd, extra)
    done = subprocess.run(
        [str(folder / words[0]), *words[1:]],
        cwd=cwd,
        env=env,
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_a_version_is_said_once_and_is_semantic() -> None:
    said = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert said == restante.__version__ == restante_agent.__version__
    assert SEMANTIC.fullmatch(said)


def test_commands_tell_their_version(installed: Path, tmp_path: Path) -> None:
    version = restante.__version__
    assert run(installed, "restante", "--version", cwd=tmp_path) == f"restante, version {version}\n"
    told = run(installed, "restante-agent", "--version", cwd=tmp_path)
    assert told == f"restante-agent, version {version}\n"


def install_from_index(wheels: list[str], folder: Path) -> Path:
    """Install the wheels with the newest dependencies that they allow, and return the bin directory."""
    venv.create(folder / "env", with_pip=False)
    pip = pip_of(folder / "env" / "bin" / "python")
    probe = [*pip, "download", "--quiet", "--no-deps", "--no-cache-dir", "-d", str(folder)]
    unavailable.run([*probe, "markupsafe"], failing="no package index responds")
    extras = [w + ("[keyring,mcp,otel]" if "restante_agent" in w else "[otel]") for w in wheels]
    for command in ([*INSTALL, *extras], ["check"]):
        done = subprocess.run([*pip, *command], capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
    return folder / "env" / "bin"


@pytest.mark.timeout(900)
def test_wheels_work_with_the_newest_allowed_dependencies(
    wheels: list[str], tmp_path: Path
) -> None:
    """The lock is not used: this is what `pip install` gives a user."""
    folder = unavailable.had(lambda: install_from_index(wheels, tmp_path))
    exercise(folder, tmp_path)


def exercise(folder: Path, cwd: Path) -> None:
    """Use every grant type, then publish, claim and acknowledge, with the commands in `folder`."""
    run(folder, "restante", "db", "upgrade", cwd=cwd)
    with serving(folder, cwd) as url, httpx2.Client(base_url=url, trust_env=False) as http:
        settings = Settings(instance=cwd / "instance", public_url=url)
        database = create_app(settings).extensions["restante"].database
        tenant = database.run(lambda s: create_tenant(s, "acme", require_signatures=True))
        database.run(lambda s: create_project(s, tenant.id, "p"))
        grants = [f"agent:p:{verb}" for verb in ("read", "claim", "publish")]
        agent = database.run(lambda s: create_agent(s, tenant.id, name="bob", grants=grants))
        client_id, basic = agent.public_id, (agent.public_id, agent.client_secret)

        def post(path: str, auth: Any = None, **form: str) -> Any:
            response = http.post(f"/oauth/{path}", data=form, auth=auth)
            assert response.status_code == 200, response.text
            return response.json()

        tokens = [post("token", basic, grant_type="client_credentials")]

        key = ECKey.generate_key("P-256")
        admin = Administrator(tenant.id, IN_PROCESS, role=Role.TENANT_ADMIN, anew=True)
        jwk = key.as_dict(private=False)
        database.run(lambda s: add_key(s, admin, agent.kind, client_id, public_jwk=jwk))
        now = int(time.time())
        claims = {"iss": client_id, "sub": client_id, "aud": url, "jti": "1", "iat": now}
        assertion = {
            "client_assertion_type": assertions.TYPE,
            "client_assertion": jwt.encode({"alg": "ES256"}, claims | {"exp": now + 200}, key),
        }
        tokens.append(post("token", grant_type="client_credentials", **assertion))

        device = post("device_authorization", client_id=client_id)
        operator = Operator(new_id(), tenant.id, Role.TENANT_ADMIN)
        database.run(lambda s: approve(s, operator, user_code=device["user_code"]))
        database.engine.dispose()
        code = {"grant_type": DEVICE_CODE_GRANT_TYPE, "device_code": device["device_code"]}
        tokens.append(post("token", client_id=client_id, **code))
        refresh = {"grant_type": "refresh_token", "refresh_token": tokens[-1]["refresh_token"]}
        tokens.append(post("token", client_id=client_id, **refresh))

        for token in tokens:
            bearer = {"Authorization": f"Bearer {token['access_token']}"}
            assert http.get(f"/api/v1/agents/{client_id}/state", headers=bearer).status_code == 200
        for active in (True, False):
            assert post("introspect", basic, token=tokens[0]["access_token"])["active"] is active
            post("revoke", basic, token=tokens[0]["access_token"])
        assert http.get("/sign-in").status_code == 200

        env = {
            "RESTANTE_URL": url,
            "RESTANTE_CLIENT_ID": client_id,
            "RESTANTE_CLIENT_SECRET": agent.client_secret,
            "RESTANTE_PROJECT": "p",
        }
        sdk = partial(run, folder, "restante-agent", cwd=cwd, extra=env)
        sdk("publish", '{"type": "greeting"}', "--to", client_id)
        sdk("listen", "--until-empty", "--exec", "cat")
        page = http.get(f"/api/v1/agents/{client_id}/inbox?after_cursor=0", headers=bearer)
        assert [event["status"] for event in page.json()["events"]] == ["completed"]
        assert "Self-test passed" in run(folder, "restante", "doctor", "--url", url, cwd=cwd)


TRAPS = [
    "config.py",
    "app.py",
    "wsgi.py",
    "gunicorn.conf.py",
    "sitecustomize.py",
    "restante_server/__init__.py",
    "restante/__init__.py",
    "blueprints/__init__.py",
    "migrations/env.py",
    "migrations/versions/9999_trap.py",
    "flask.py",
    "gevent.py",
    "gunicorn.py",
    "click.py",
    "sqlalchemy.py",
    "httpx2.py",
    "anyio.py",
    "json.py",
    "argparse.py",
    "logging.py",
]


def test_commands_run_nothing_from_the_current_directory(installed: Path, tmp_path: Path) -> None:
    sprung = tmp_path / "sprung"
    for name in TRAPS:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(
            f"open({str(sprung)!r}, 'a').write({name!r})\nraise SystemExit(9)"
        )
    for name in (".env", ".flaskenv"):
        (tmp_path / name).write_text("RESTANTE_LEASE_SECONDS=invalid\n")
    (tmp_path / "alembic.ini").write_text("[alembic]\nscript_location = migrations\n")
    for words in ("db upgrade", "doctor", "maintain --once"):
        run(installed, "restante", *words.split(), cwd=tmp_path)
    foreign = {
        "GUNICORN_CMD_ARGS": "--config gunicorn.conf.py --bind 127.0.0.1:1",
        "GUNICORN_PID": "1",
        "WEB_CONCURRENCY": "auto",
    }
    with serving(installed, tmp_path, foreign) as url:
        run(installed, "restante", "doctor", "--url", url, cwd=tmp_path)
    run(installed, "python", "-m", "restante_agent", "--version", cwd=tmp_path)
    assert not sprung.exists(), sprung.read_text()


def test_importing_the_sdk_leaves_the_path_of_other_programs_alone(
    installed: Path, tmp_path: Path
) -> None:
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine" / "__init__.py").write_text("import restante_agent, neighbour")
    for name in ("mine/__main__.py", "neighbour.py"):
        (tmp_path / name).touch()
    run(installed, "python", "-m", "mine", "restante_agent", cwd=tmp_path)


def test_what_is_installed_serves_and_migrates_without_the_checkout(
    installed: Path, tmp_path: Path
) -> None:
    (tmp_path / "instance").mkdir()
    run(installed, "restante", "db", "upgrade", cwd=tmp_path)
    made = run(installed, "restante", "tenant", "create", "acme", "--json", cwd=tmp_path)
    assert '"tenant_id"' in made
    run(installed, "python", "-c", LOOKS, cwd=tmp_path)
