"""The wheels work when they are installed without the checkout."""

from __future__ import annotations

import re
import subprocess
import time
import tomllib
import zipfile
from functools import partial
from pathlib import Path
from typing import Any

import httpx2
import pytest
from authlib.oauth2.rfc8628 import DEVICE_CODE_GRANT_TYPE
from build_dist import read_version
from joserfc import jwt
from joserfc.jwk import ECKey

import restante
import restante_agent
from app import create_app
from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.auth.credentials import add_key
from restante.auth.oauth import assertions
from restante.auth.oauth.device_approval import approve
from restante.models.members import Role
from restante_server.config import Settings
from tests.blueprints.oauth.login_helpers import make_approver
from tests.end_to_end.browser.live_demo import do_admin_jobs, live_demo, load_sample_data
from tests.end_to_end.packaging.environments import build, install_from_index, run, serving
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import enroll_tenant
from tests.support.paths import ROOT
from tests.support.programs import unavailable
from tests.support.programs.chromium import chromium
from tests.support.waiting import wait_until

SEMANTIC = re.compile(r"(0|[1-9]\d*)\.(0|[1-9]\d*)\.(0|[1-9]\d*)(-[0-9A-Za-z.-]+)?")
CHECK_PAGES = """
import sys
from pathlib import Path
import restante, restante_agent
from restante_server.app_loader import import_app
app = import_app()
for module in (app, restante, restante_agent):
    assert Path(sys.prefix) in Path(module.__file__).parents, module.__file__
client = app.create_app().test_client()
paths = ["/", "/api/docs", "/problems", "/api/v1/openapi.json", "/static/css/manual.css"]
paths += ["/static/vendor/scalar-LICENSE", "/llms.txt", "/docs/README.md"]
for path in (*paths, "/docs", "/docs/get-started/concepts", "/docs/images/console.png"):
    assert client.get(path).status_code == 200, path
assert client.post("/mcp", json={}).status_code == 401
"""
PUBLISH = """
import sys
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session
from restante.inbox import message, producer_of, publish
url, service, agent = sys.argv[1:]
with Session(create_engine(url)) as session:
    event = message([agent], project="p", payload={"type": "t"}, ordering_key="k", idempotency_key="i")
    for finish in (session.rollback, session.commit, session.commit):
        publish(session, producer_of(session, service), [event])
        finish()
    print(session.scalar(text("SELECT count(*) FROM restante_event_content")))
"""


def test_all_versions_agree_and_are_semantic() -> None:
    declared = read_version(ROOT)
    assert declared == restante.__version__ == restante_agent.__version__
    assert SEMANTIC.fullmatch(declared)


def test_commands_print_their_version(installed: Path, tmp_path: Path) -> None:
    version = restante.__version__
    assert run(installed, "restante", "--version", cwd=tmp_path) == f"restante, version {version}\n"
    output = run(installed, "restante-agent", "--version", cwd=tmp_path)
    assert output == f"restante-agent, version {version}\n"


def test_wheel_installs_only_two_top_level_names(wheels: list[str]) -> None:
    with zipfile.ZipFile(wheels[0]) as wheel:
        names = {name.partition("/")[0] for name in wheel.namelist()}
    assert names == {"restante", "restante_server", f"restante-{restante.__version__}.dist-info"}


def test_sdist_builds_the_same_wheel(wheels: list[str], tmp_path: Path) -> None:
    sdist = build(ROOT, "sdist", tmp_path / "sdist")
    (tmp_path / "src").mkdir()
    # The tarfile module has its safe extraction filter only since Python 3.11.4.
    subprocess.run(["tar", "-xzf", sdist, "-C", tmp_path / "src"], check=True)
    (project,) = (tmp_path / "src").iterdir()
    rebuilt = build(project, "wheel", tmp_path / "wheel")
    with zipfile.ZipFile(wheels[0]) as expected, zipfile.ZipFile(rebuilt) as actual:
        assert sorted(actual.namelist()) == sorted(expected.namelist())


def test_demo_is_served_from_any_folder(installed: Path, tmp_path: Path) -> None:
    with serving(installed, tmp_path, options=["--demo"]) as url:
        assert httpx2.get(f"{url}/health/ready", trust_env=False).status_code == 200
    assert "demo" in run(installed, "restante", "tenant", "list", cwd=tmp_path)


@pytest.mark.long_simulation(reason="repeats a browser test with the installed wheels")
def test_sample_agents_run_from_the_wheel(installed: Path, tmp_path: Path) -> None:
    with chromium() as browser, live_demo(browser, tmp_path, installed / "restante") as demo:
        load_sample_data(demo.page)
        do_admin_jobs(demo.page)
        (samples,) = demo.list_sample_processes()
        assert Path(samples.cmdline()[-1]).is_relative_to(installed.parent)


def test_demo_says_how_to_install_a_missing_sdk(installed: Path, tmp_path: Path) -> None:
    hidden = (installed / "restante-agent").rename(installed / "hidden")
    try:
        with serving(installed, tmp_path, options=["--demo"]):
            log = tmp_path / "serve.log"
            wait_until(lambda: "pip install ./sdk/python" in log.read_text(), "the hint is printed")
    finally:
        hidden.rename(installed / "restante-agent")


@pytest.fixture(scope="module")
def library(wheels: list[str], tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the bin directory of an environment with the wheel and its oldest allowed dependencies."""
    ranges = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    oldest = [requirement.partition(",")[0].replace(">=", "==") for requirement in ranges]
    folder = tmp_path_factory.mktemp("library")
    return unavailable.skip_if_unavailable(lambda: install_from_index([wheels[0], *oldest], folder))


@pytest.mark.timeout(600)
def test_command_without_the_server_extra_says_how_to_install_it(library: Path) -> None:
    result = subprocess.run([library / "restante"], capture_output=True, text=True, check=False)
    (line,) = result.stderr.splitlines()
    assert result.returncode == 1
    assert 'pip install "restante[server]"' in line


@pytest.mark.version_matrix(reason="installs the oldest dependencies")
@pytest.mark.timeout(600)
def test_library_publishes_with_only_its_oldest_dependencies(
    library: Path, database: TestDatabase, tmp_path: Path
) -> None:
    tenant = enroll_tenant(database, "p")
    agent, service = tenant.agent("agent:p:claim"), tenant.service("tenant:events:publish")
    arguments = (database.url, service.public_id, agent.public_id)
    assert run(library, "python", "-c", PUBLISH, *arguments, cwd=tmp_path) == "1\n"


@pytest.mark.version_matrix(reason="installs the newest dependencies")
@pytest.mark.timeout(900)
def test_wheels_work_with_the_newest_allowed_dependencies(
    wheels: list[str], tmp_path: Path
) -> None:
    """The lock is not used: this is what `pip install` gives a user."""
    requirements = [f"{wheels[0]}[server,otel]", f"{wheels[1]}[otel]"]
    folder = unavailable.skip_if_unavailable(lambda: install_from_index(requirements, tmp_path))
    exercise(folder, tmp_path)


@pytest.mark.version_matrix(reason="installs the newest dependencies")
@pytest.mark.timeout(900)
def test_git_urls_of_the_installation_guide_install_both_commands(tmp_path: Path) -> None:
    guide = (ROOT / "docs/get-started/installation.md").read_text()
    urls = re.findall(r'^pip install "(.* @ git\+.*)"$', guide, re.MULTILINE)
    requirements = [url.replace("$REPOSITORY", ROOT.as_uri()) for url in urls]
    folder = unavailable.skip_if_unavailable(lambda: install_from_index(requirements, tmp_path))
    run(folder, "restante", "db", "upgrade", cwd=tmp_path)
    assert "restante-agent, version" in run(folder, "restante-agent", "--version", cwd=tmp_path)


def exercise(folder: Path, cwd: Path) -> None:
    """Use every grant type, then publish, claim and acknowledge, with the commands in `folder`."""
    run(folder, "restante", "db", "upgrade", cwd=cwd)
    with serving(folder, cwd) as url, httpx2.Client(base_url=url, trust_env=False) as http:
        settings = Settings(instance=cwd / "instance", public_url=url)
        database = create_app(settings).extensions["restante"].database
        tenant = enroll_tenant(database, "p", name="acme", require_signatures=True)
        grants = [f"agent:p:{verb}" for verb in ("read", "claim", "publish")]
        agent = tenant.agent(*grants, name="bob")
        client_id, basic = agent.public_id, (agent.public_id, agent.client_secret)

        def post(path: str, auth: Any = None, **form: str) -> Any:
            response = http.post(f"/oauth/{path}", data=form, auth=auth)
            assert response.status_code == 200, response.text
            return response.json()

        tokens = [post("token", basic, grant_type="client_credentials")]

        key = ECKey.generate_key("P-256")
        admin = AdminCaller(tenant.id, IN_PROCESS, role=Role.TENANT_ADMIN, sudo=True)
        jwk = key.as_dict(private=False)
        database.run(lambda s: add_key(s, admin, agent.kind, client_id, public_jwk=jwk))
        now = int(time.time())
        claims = {"iss": client_id, "sub": client_id, "aud": url, "jti": "1", "iat": now}
        assertion = {
            "client_assertion_type": assertions.ASSERTION_TYPE,
            "client_assertion": jwt.encode({"alg": "ES256"}, claims | {"exp": now + 200}, key),
        }
        tokens.append(post("token", grant_type="client_credentials", **assertion))

        device = post("device_authorization", client_id=client_id)
        member = make_approver(tenant.id)
        database.run(lambda s: approve(s, member, user_code=device["user_code"]))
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
    for words in ("init --email you@example.com", "db upgrade", "doctor", "maintain --once"):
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


def test_installed_server_migrates_and_serves_pages_without_the_checkout(
    installed: Path, tmp_path: Path
) -> None:
    (tmp_path / "instance").mkdir()
    run(installed, "restante", "db", "upgrade", cwd=tmp_path)
    created = run(installed, "restante", "tenant", "create", "acme", "--json", cwd=tmp_path)
    assert '"tenant_id"' in created
    run(installed, "python", "-c", CHECK_PAGES, cwd=tmp_path)
