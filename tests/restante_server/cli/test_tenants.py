"""Test `restante tenant suspend`, `resume`, `export` and `delete`."""

from __future__ import annotations

import json
from pathlib import Path

from sqlalchemy import select

from restante.storage.tables.audit import audit_entry
from restante.storage.tables.policies import POLICIES
from tests.blueprints.support.sources import build_body, create_sender
from tests.blueprints.support.world import verbs
from tests.restante.operations.full_tenant import dump
from tests.restante_server.cli.conftest import Cli


def test_suspend_and_resume_can_be_repeated_and_are_audited(cli: Cli) -> None:
    assert [cli.json("tenant suspend acme")["changed"] for _ in range(2)] == [True, False]
    assert cli.json("tenant list")["tenants"][0]["status"] == "suspended"
    assert cli.json("tenant resume acme")["status"] == "active"
    assert cli.list_audited() == ["tenant.suspend", "tenant.resume"]
    assert "No tenant has" in cli.error("tenant suspend nobody")


def test_tenant_is_exported_and_deleted_without_leaving_its_name(cli: Cli, tmp_path: Path) -> None:
    world, path = cli.world, tmp_path / "export.jsonl"
    world.agent("acme", "alice", verbs("main"))
    create_sender(world).deliver(build_body())
    world.tenant("marker", "main")
    agent = world.agent("marker", "marker-agent", verbs("main"))
    agent.publish(agent, payload={"text": "marker"})
    result = cli.run("tenant export marker --to", str(path))
    assert (result.exit_code, "not a snapshot" in result.stderr) == (0, True)
    records = [json.loads(line)["data"] for line in path.read_text().splitlines()]
    assert [data["payload"] for data in records if "payload" in data] == [{"text": "marker"}]
    assert cli.run("tenant export marker --to", str(path)).exit_code == 1
    assert "Suspend it first" in cli.error("tenant delete marker --yes")
    for name in ("marker", "acme"):
        cli.json("tenant suspend", name)
        assert cli.run("tenant delete", name).exit_code == 2
        assert cli.json("tenant delete --yes", name)["counts"]["tenant"] == 1
    rows = dump(world.state.database)
    assert "marker" not in repr(rows.values())
    left = {table.name for table in rows if rows[table] and POLICIES[table].owners}
    assert left == {"restante_audit_chain", "restante_audit_entry"}  # The platform's log.
    assert cli.run("audit verify").exit_code == 0
    assert agent.get("A/inbox").status_code == 401


def test_finished_export_is_accepted_only_while_it_is_current(cli: Cli, tmp_path: Path) -> None:
    for number, changes in enumerate(
        (["project create --tenant acme late"], ["tenant resume acme", "tenant suspend acme"])
    ):
        path = tmp_path / str(number)
        cli.json("tenant suspend acme")
        repeats = [cli.json("tenant export acme --to", str(path)) for _ in range(2)]
        assert [result["already_complete"] for result in repeats] == [False, True]
        content = path.read_bytes()
        for change in changes:
            cli.json(change)
        refused = cli.run("tenant export acme --to", str(path))
        assert (refused.exit_code, "Choose another file" in refused.stderr) == (1, True)
        assert path.read_bytes() == content


def test_suspension_records_its_reason_and_creating_warns(cli: Cli) -> None:
    assert not cli.run("project create --tenant acme early").stderr
    cli.json("tenant suspend acme --reason Unpaid")
    query = select(audit_entry.c.reason).filter_by(action="tenant.suspend")
    assert cli.world.state.database.run(lambda s: s.scalars(query).all()) == ["Unpaid"] * 2
    assert "is suspended" in cli.run("project create --tenant acme late").stderr
