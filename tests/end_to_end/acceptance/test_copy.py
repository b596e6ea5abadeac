"""Test `restante db copy` between SQLite and a database server."""

from __future__ import annotations

import json
import sqlite3
from pathlib import Path

import pytest
from sqlalchemy import insert

from restante.ids import new_id
from restante.models.notifications import Node
from restante.storage.clock import database_now
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from tests.support.deployment import Deployment
from tests.support.ports import free_port
from tests.support.serving import RestanteCommand, Serve

pytestmark = pytest.mark.version_matrix(
    reason="copies an installation between each pair of databases"
)


@pytest.mark.timeout(300)
@pytest.mark.all_databases
def test_cursors_and_leases_survive_copy(
    empty_database_url: str, serve: Serve, tmp_path: Path
) -> None:
    old_url = f"sqlite:///{tmp_path / 'mail.db'}"
    settings = {"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    old, new = (RestanteCommand(url, settings=settings) for url in (old_url, empty_database_url))
    old.upgrade()
    served = serve(old_url, settings=settings)
    deployment = Deployment(served)
    for number in range(4):
        deployment.publish(payload={"n": number}, ordering_key=None if number else "k")
    page = deployment.agent.get("A/inbox?after_cursor=0&limit=2").json
    (held,) = deployment.agent.claim(limit=1, lease_seconds=3_000)

    new.upgrade()
    beside = old.run("db", "copy", "--to", empty_database_url, "--json")
    assert (beside.returncode, beside.stdout) == (1, "")
    assert str(served.process.pid) in beside.stderr
    served.stop()
    report = old.json("db", "copy", "--to", empty_database_url)
    assert report["tables"]["restante_agent_inbox"] == 4
    assert report["left_out"].keys() == {
        "restante_node",
        "restante_open_stream",
        "restante_commit_mark",
        "restante_notification",
    }
    assert report["rows"] == sum(report["tables"].values())
    assert new.json("audit", "verify")["ok"] is True
    again = old.run("db", "copy", "--to", empty_database_url, "--json")
    assert (again.returncode, again.stdout) == (1, "")
    assert "is not empty" in again.stderr

    deployment.renew_tokens(serve(empty_database_url, settings=settings))
    rest = deployment.agent.get(f"A/inbox?after_cursor={page['next_cursor']}&epoch={page['epoch']}")
    assert rest.status_code == 200
    assert [e["sequence_number"] for e in rest.json["events"]] == [3, 4]
    order = {"claim_generation": held["claim_generation"], "result": {"ok": True}}
    acked = deployment.agent.post(f"A/inbox/{held['event_id']}/ack", order)
    assert (acked.status_code, acked.json["status"]) == (200, "completed")
    assert deployment.publish()["sequence_number"] == 5


def test_copy_rejects_served_identical_or_unusable_database(tmp_path: Path) -> None:
    urls = [f"sqlite:///{tmp_path / name}" for name in ("a.db", "b.db")]
    settings = {"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    old, new = (RestanteCommand(url, settings=settings) for url in urls)
    old.upgrade()
    new.upgrade()
    engine = make_engine(urls[0])
    Database(engine).run(
        lambda s: s.execute(insert(Node).values(node_id=new_id(), seen_at=database_now(s)))
    )
    engine.dispose()
    for command, target, expected in (
        (old, urls[1], "source database is in use (running processes: 1)"),
        (new, urls[0], "target database is in use (running processes: 1)"),
        (new, urls[1], "are the same"),
        (new, "postgresql://x/y", "--to uses an unsupported database"),
        (new, f"sqlite:///{tmp_path / 'c.db'}", "restante db upgrade"),
    ):
        result = command.run("db", "copy", "--to", target, "--json")
        assert (result.returncode, result.stdout) == (1, ""), target
        assert expected in result.stderr, result.stderr
        assert "Traceback" not in result.stderr
    third = RestanteCommand(f"sqlite:///{tmp_path / 'c.db'}", settings=settings)
    third.upgrade()
    report = json.loads(new.text("db", "copy", "--to", f"sqlite:///{tmp_path / 'c.db'}", "--json"))
    assert report["tables"]["restante_tenant"] == 0


@pytest.mark.servers_only
def test_copy_from_server_to_sqlite(empty_database_url: str, tmp_path: Path) -> None:
    settings = {"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    file = f"sqlite:///{tmp_path / 'new.db'}"
    old, new = (RestanteCommand(url, settings=settings) for url in (empty_database_url, file))
    old.upgrade()
    new.upgrade()
    old.create_tenant("acme")
    old.create_project("acme", "p")
    old.create_agent("acme", "bob", grants=("agent:p:read",))
    report = old.json("db", "copy", "--to", file)
    assert {report["tables"][f"restante_{name}"] for name in ("tenant", "project", "inbox")} == {1}
    assert report["audit"]["entries"] == report["tables"]["restante_audit_entry"] > 3
    # The copy adds an audit entry.
    verified = new.json("audit", "verify")
    assert verified == {"ok": True, "chains": 2, "entries": report["audit"]["entries"] + 1}


def test_commands_reject_incomplete_copy(tmp_path: Path) -> None:
    settings = {"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    command = RestanteCommand(f"sqlite:///{tmp_path / 'mail.db'}", settings=settings)
    command.upgrade()
    with sqlite3.connect(tmp_path / "mail.db") as connection:
        connection.execute("UPDATE restante_database_epoch SET epoch_id = 'copying:x'")
    connection.close()
    for words in (
        ("serve", "--port", "1"),
        ("maintain", "--once"),
        ("tenant", "create", "acme"),
        ("db", "restored"),
        ("db", "upgrade"),
    ):
        result = command.run(*words)
        assert result.returncode == 1, words
        assert "an unfinished copy" in result.stderr
        assert "Traceback" not in result.stderr
    assert "an unfinished copy" in command.run("doctor").stdout


def test_commands_refuse_the_source_of_a_finished_copy(serve: Serve, tmp_path: Path) -> None:
    """An operator forgets to change RESTANTE_DATABASE_URL, and later returns on purpose."""
    urls = [f"sqlite:///{tmp_path / name}" for name in ("a.db", "b.db")]
    settings = {"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    old, new = (RestanteCommand(url, settings=settings) for url in urls)
    old.upgrade()
    new.upgrade()
    old.text("db", "copy", "--to", urls[1])
    assert "was copied to" in old.run("doctor").stdout
    for words in (("serve", "--port", str(free_port())), ("tenant", "create", "acme")):
        refused = old.run(*words)
        assert refused.returncode == 1
        assert f"was copied to {urls[1]}" in refused.stderr
    serve(urls[1], settings=settings).stop()

    old.text("db", "restored")
    serve(urls[0], settings=settings).stop()


def test_database_that_is_copied_back_can_be_served(serve: Serve, tmp_path: Path) -> None:
    urls = [f"sqlite:///{tmp_path / name}" for name in ("a.db", "b.db")]
    settings = {"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    old, new = (RestanteCommand(url, settings=settings) for url in urls)
    old.upgrade()
    new.upgrade()
    old.text("db", "copy", "--to", urls[1])
    for file in tmp_path.glob("a.db*"):
        file.unlink()
    old.upgrade()
    new.text("db", "copy", "--to", urls[0])
    serve(urls[0], settings=settings).stop()
