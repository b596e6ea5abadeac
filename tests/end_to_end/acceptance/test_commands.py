"""Test the `restante` command end to end."""

from __future__ import annotations

import json
import shutil
import socket
import sqlite3
import urllib.request
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from sqlalchemy.engine import make_url

from restante.accounts.enrollment import authenticate_client
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.serving import RESTANTE, RestanteCommand, Serve, environment
from tests.support.waiting import wait_until

INVITE = (
    "member",
    "invite",
    "--tenant",
    "acme",
    "--email",
    "ops@example.com",
    "--role",
    "operator",
)


@pytest.fixture
def command(
    migrated_database_url: str,
    restante_command: Callable[[str], RestanteCommand],
    tmp_path: Path,
) -> RestanteCommand:
    made = restante_command(migrated_database_url)
    made.environment["RESTANTE_INSTANCE"] = str(tmp_path / "instance")
    return made


@pytest.fixture
def sqlite_command(tmp_path: Path) -> RestanteCommand:
    """Return a command on SQLite, for tests that do not depend on the database."""
    settings = {"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    return RestanteCommand(f"sqlite:///{tmp_path / 'mail.db'}", settings=settings)


def test_created_agent_and_service_can_authenticate(
    command: RestanteCommand, migrated_database_url: str
) -> None:
    command.upgrade()
    tenant_id = command.create_tenant("acme")
    assert tenant_id.startswith("ten_")
    assert command.create_project("acme", "p1").startswith("prj_")
    agent = command.create_agent(tenant_id, "bob", grants=("agent:*:read", "agent:p1:claim"))
    assert agent.keys() == {"agent_id", "client_id", "client_secret"}
    assert agent["agent_id"] == agent["client_id"]
    service = command.create_service("acme", "ci", scopes=("tenant:events:publish",))
    assert service.keys() == {"service_id", "client_id", "client_secret"}
    assert service["service_id"].startswith("svc_")
    engine = make_engine(migrated_database_url)
    for made in (agent, service):
        credentials = made["client_id"], made["client_secret"]
        client = Database(engine).run(lambda s, c=credentials: authenticate_client(s, *c))
        assert client is not None
    engine.dispose()


def test_errors_go_to_stderr_without_traceback(sqlite_command: RestanteCommand) -> None:
    result = sqlite_command.run("tenant", "create", "acme", "--json")
    assert (result.returncode, result.stdout) == (1, "")
    assert "restante db upgrade" in result.stderr
    assert "Traceback" not in result.stderr
    sqlite_command.upgrade()
    sqlite_command.create_tenant("acme")
    for words, expected in (
        (("tenant", "create", "acme"), "already"),
        (("project", "create", "--tenant", "nobody", "p"), "No tenant"),
        (("project", "create", "--tenant", "acme", "not a slug"), "slug"),
        (
            ("agent", "create", "--tenant", "acme", "--name", "a", "--grant", "agent:zz:read"),
            "project 'zz' does not exist",
        ),
        (("agent", "update", "--tenant", "acme", "nobody", "--a2a"), "restante agent list"),
        (("agent", "update", "--tenant", "acme", "\udcff", "--a2a"), "restante agent list"),
        (("agent", "update", "--tenant", "acme", "a", "--capability", "a b"), "--capability: "),
        (
            ("service", "create", "--tenant", "acme", "--name", "s", "--scope", "agent:x"),
            "is not a valid scope",
        ),
    ):
        result = sqlite_command.run(*words, "--json")
        assert (result.returncode, result.stdout) == (1, ""), words
        assert expected in result.stderr
        assert "Traceback" not in result.stderr


def test_agent_create_prints_secret_in_text_output(sqlite_command: RestanteCommand) -> None:
    sqlite_command.upgrade()
    sqlite_command.create_tenant("acme")
    output = sqlite_command.run("agent", "create", "--tenant", "acme", "--name", "bob")
    assert "export RESTANTE_CLIENT_SECRET=rst_" in output.stdout
    assert "no scopes" in output.stderr


def test_agent_update_changes_only_the_given_settings(sqlite_command: RestanteCommand) -> None:
    sqlite_command.upgrade()
    sqlite_command.create_tenant("acme")
    create = ("agent", "create", "--tenant", "acme", "--name", "bob", "--capability", "pack")
    created = sqlite_command.json(*create, "--a2a")
    agent_id = created["agent_id"]
    assert created["card_url"] == f"{created['a2a_url']}/.well-known/agent-card.json"
    update = ("agent", "update", "--tenant", "acme")
    bob = sqlite_command.json(*update, "bob", "--description", "Packs.")
    assert (bob["a2a"], bob["capabilities"], bob["description"]) == (True, ["pack"], "Packs.")
    bob = sqlite_command.json(*update, agent_id, "--no-a2a", "--capability", "ship")
    assert (bob["a2a"], bob["capabilities"], bob["description"]) == (False, ["ship"], "Packs.")
    assert created["card_url"] in sqlite_command.text(*update, "bob", "--a2a")
    assert sqlite_command.run(*update, "bob").returncode == 2
    assert (
        sqlite_command.json(*update, "bob", "--max-wait-seconds", "300")["max_wait_seconds"] == 300
    )
    assert "300<=x<=2592000" in sqlite_command.run(*update, "bob", "--max-wait-seconds", "5").stderr
    assert sqlite_command.json(*update, "bob", "--no-max-wait-seconds")["max_wait_seconds"] is None


def test_commands_print_the_url_of_the_local_server(
    sqlite_command: RestanteCommand, tmp_path: Path, serve: Serve
) -> None:
    sqlite_command.upgrade()
    sqlite_command.create_tenant("acme")
    settings = {"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    served = serve(f"sqlite:///{tmp_path / 'mail.db'}", settings=settings)
    agent = sqlite_command.json("agent", "create", "--tenant", "acme", "--name", "bob", "--a2a")
    assert agent["a2a_url"] == f"{served.url}/a2a/{agent['agent_id']}"
    assert sqlite_command.json(*INVITE)["url"].startswith(f"{served.url}/sign-in/")


@pytest.mark.all_databases
def test_maintain_once_reports_its_jobs(command: RestanteCommand) -> None:
    command.upgrade()
    did = command.json("maintain", "--once")
    assert {"timers", "retention"} <= did.keys()


def test_doctor_reports_startup_problems_and_warnings(sqlite_command: RestanteCommand) -> None:
    result = sqlite_command.run("doctor", "--json")
    assert result.returncode == 1
    assert "restante db upgrade" in result.stdout
    sqlite_command.upgrade()
    output = sqlite_command.json("doctor")
    assert output["ok"] is True
    assert not [f for f in output["findings"] if f["level"] == "refused"]
    sqlite_command.environment["RESTANTE_LEASE_SECOND"] = "1"
    warned = sqlite_command.json("doctor")["findings"]
    assert any("RESTANTE_LEASE_SECONDS" in finding["message"] for finding in warned)
    sqlite_command.environment["RESTANTE_LEASE_SECONDS"] = "-1"
    assert sqlite_command.run("doctor", "--json").returncode == 1


@pytest.mark.parametrize(
    ("settings", "words", "expected"),
    [
        ({}, (), "restante db upgrade"),
        ({"RESTANTE_MAX_ATTEMPTS": "0"}, (), "RESTANTE_MAX_ATTEMPTS"),
        ({"RESTANTE_PUBLIC_URL": "http://mail.example"}, (), "RESTANTE_PUBLIC_URL"),
        ({}, ("--host", "0.0.0.0"), "RESTANTE_PUBLIC_URL"),
    ],
)
def test_serve_rejects_invalid_setup_before_listening(
    sqlite_command: RestanteCommand,
    tmp_path: Path,
    settings: dict[str, str],
    words: tuple[str, ...],
    expected: str,
) -> None:
    sqlite_command.environment |= settings
    (tmp_path / "mail.db").touch()
    result = sqlite_command.run("serve", "--port", "1", *words)
    assert result.returncode == 1
    assert expected in result.stderr
    assert "Traceback" not in result.stderr


@pytest.mark.all_databases
def test_commands_work_beside_a_running_serve(
    command: RestanteCommand,
    migrated_database_url: str,
    serve: Serve,
    tmp_path: Path,
) -> None:
    command.upgrade()
    served = serve(
        migrated_database_url, settings={"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    )
    command.create_tenant("acme")
    command.create_project("acme", "p1")
    agent = command.create_agent("acme", "bob", grants=("agent:p1:read",))
    assert agent["client_secret"]
    assert command.json("maintain", "--once")
    output = command.run("doctor", "--url", served.url, "--json")
    assert output.returncode == 0, output.stdout + output.stderr
    subjects = {finding["subject"] for finding in json.loads(output.stdout)["findings"]}
    assert not {"url", "authorization", "methods", "public_url", "body_size"} & subjects
    if make_url(migrated_database_url).get_backend_name() == "sqlite":
        second = command.run("serve", "--port", "1")
        assert second.returncode == 1
        assert str(served.process.pid) in second.stderr
        assert command.run("serve", "--workers", "2").returncode == 1
        restored = command.run("db", "restored")
        assert restored.returncode == 1
        assert str(served.process.pid) in restored.stderr


@pytest.mark.timeout(300)
def test_restored_backup_is_not_served_until_db_restored_runs(tmp_path: Path, serve: Serve) -> None:
    """Use SQLite, where a backup is a file. Restore detection is the same on all databases."""
    url = f"sqlite:///{tmp_path / 'mail.db'}"
    settings = {"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    command = RestanteCommand(url, settings=settings)
    command.upgrade()
    command.create_tenant("acme")
    command.create_agent("acme", "bob")
    database, copy = tmp_path / "mail.db", tmp_path / "b"
    with closing(sqlite3.connect(database)) as source, closing(sqlite3.connect(copy)) as backup:
        source.backup(backup)
    serve(url, settings=settings).kill()
    for file in tmp_path.glob("mail.db*"):
        file.unlink()
    shutil.copy(copy, database)
    refused = command.run("serve", "--port", "1")
    assert refused.returncode == 1
    assert "restante db restored" in refused.stderr
    assert command.run("doctor").returncode == 1
    command.json(*INVITE)
    restored = command.json("db", "restored")
    assert (restored["inboxes"], restored["logins"], restored["sessions"]) == (1, 0, 0)
    with closing(sqlite3.connect(database)) as connection:
        good = "SELECT COUNT(*) FROM restante_sign_in_link WHERE used_at IS NULL"
        assert connection.execute(good).fetchone() == (0,), "it may have been used in the lost time"
    serve(url, settings=settings)


def test_demo_creates_credentials_and_a_pending_event(tmp_path: Path) -> None:
    """`make serve` starts this demo."""
    folder = tmp_path / "instance"
    port = free_port()
    process = Process(
        [RESTANTE, "serve", "--demo", "--port", str(port), "--json"],
        log=tmp_path / "log",
        env=environment("", {"RESTANTE_INSTANCE": str(folder), "RESTANTE_SECRET_KEY": ""}),
    )
    wait_until(lambda: '"url"' in process.tail(), "what to open", timeout_seconds=60)
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/health/live", timeout=20) as answer:
        assert answer.status == 200, "it is said once it answers"
    sqlite_command = f"sqlite:///{folder / 'restante.db'}"
    with closing(sqlite3.connect(folder / "restante.db")) as open_beside:
        # The WAL file exists only while a connection is open.
        open_beside.execute("SELECT COUNT(*) FROM restante_tenant").fetchone()
        modes = {file.name: file.stat().st_mode & 0o777 for file in folder.glob("restante.db*")}
    assert set(modes) >= {"restante.db", "restante.db-wal", "restante.db-shm"}
    assert set(modes.values()) == {0o600}
    process.kill_group()
    assert process.tail().count('"url"') == 1
    assert f"database url={sqlite_command} " in process.tail()
    output = json.loads(next(line for line in process.tail().splitlines() if line.startswith("{")))
    assert (output["url"], output["database_url"]) == (f"http://127.0.0.1:{port}", sqlite_command)
    assert output["demo"]["sign_in"].startswith(f"{output['url']}/sign-in/rstl_")
    for name in ("agent", "producer"):
        file = Path(output["demo"][name])
        assert file.stat().st_mode & 0o777 == 0o600
        assert "RESTANTE_CLIENT_SECRET=rst_" in file.read_text()
    with closing(sqlite3.connect(folder / "restante.db")) as connection:
        (inbox,) = connection.execute("SELECT COUNT(*) FROM restante_agent_inbox").fetchone()
        (unsigned,) = connection.execute(
            "SELECT require_signatures FROM restante_tenant"
        ).fetchone()
    assert (inbox, unsigned) == (1, 0)


def test_demo_on_busy_port_fails_without_writing_credentials(tmp_path: Path) -> None:
    """The credential files would point the agent at whatever else listens on that port."""
    settings = {"RESTANTE_INSTANCE": str(tmp_path / "instance"), "RESTANTE_SECRET_KEY": ""}
    sqlite_command = RestanteCommand("", settings=settings)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        result = sqlite_command.run("serve", "--demo", "--port", str(port))
    assert (result.returncode, result.stdout) == (1, "")
    assert f"Port {port} on" in result.stderr
    assert "--port" in result.stderr
    assert not list(tmp_path.glob("instance/demo-*"))


def test_audit_verify_detects_modified_entry(
    sqlite_command: RestanteCommand, tmp_path: Path
) -> None:
    sqlite_command.upgrade()
    sqlite_command.create_tenant("acme")
    sqlite_command.create_project("acme", "p1")
    sqlite_command.create_project("acme", "p2")
    assert sqlite_command.json("audit", "verify") == {"ok": True, "chains": 2, "entries": 3}
    with sqlite3.connect(tmp_path / "mail.db") as connection:
        connection.execute("UPDATE restante_audit_entry SET reason = 'p3' WHERE reason = 'p2'")
    result = sqlite_command.run("audit", "verify", "--json")
    assert result.returncode == 1
    broken = json.loads(result.stdout)["broken"]
    assert (broken["number"], broken["fault"]) == (2, "the entry was modified")
    assert broken["entry_id"].startswith("aud_")
    text = sqlite_command.run("audit", "verify").stdout
    assert text.startswith(f"The audit log of {broken['tenant_id']} is broken at entry 2: ")


def test_serve_prints_no_banner_when_bind_fails(sqlite_command: RestanteCommand) -> None:
    sqlite_command.upgrade()
    sqlite_command.environment["RESTANTE_PUBLIC_URL"] = "https://mail.example"
    result = sqlite_command.run(
        "serve", "--host", "192.0.2.1"
    )  # A documentation address (RFC 5737).
    assert (result.returncode, result.stdout) == (1, "")
    assert "192.0.2.1" in result.stderr


def test_commands_report_the_default_database(tmp_path: Path) -> None:
    folder = tmp_path / "instance"
    there = f"sqlite:///{folder / 'restante.db'}"
    sqlite_command = RestanteCommand("", settings={"RESTANTE_INSTANCE": str(folder)})
    for note in (" The file does not exist yet and will be created.", ""):
        result = sqlite_command.run("db", "upgrade", "--json")
        assert json.loads(result.stdout)["database"] == there
        assert (
            f"Using the default database, {there}.{note} "
            "Set RESTANTE_DATABASE_URL to use a different one." in result.stderr.splitlines()
        )
    assert f"The database {there} is up to date" in sqlite_command.run("db", "upgrade").stdout
    assert sqlite_command.run("db", "restored").stdout.startswith(
        f"Recovered {there}.\nInboxes with a new epoch: 0."
    )
    assert sqlite_command.run("doctor").stdout.startswith("Database: SQLite")
    assert sqlite_command.json("doctor")["database"] == there
