"""Test `restante tenant suspend`, `resume` and `delete`."""

from __future__ import annotations

from sqlalchemy import select

from restante.models.audit import AuditEntry
from restante.models.policies import POLICIES
from tests.blueprints.support.sources import build_body, create_sender
from tests.restante.operations.full_tenant import dump
from tests.restante_server.cli.runner import ServerCli
from tests.support.world import verbs


def test_suspend_and_resume_can_be_repeated_and_are_audited(cli: ServerCli) -> None:
    assert [cli.json("tenant suspend acme")["changed"] for _ in range(2)] == [True, False]
    assert cli.json("tenant list")["tenants"][0]["status"] == "suspended"
    assert cli.json("tenant resume acme")["status"] == "active"
    assert cli.list_audited() == ["tenant.suspend", "tenant.resume"]
    assert "No tenant has" in cli.error("tenant suspend nobody")


def test_tenant_is_deleted_without_leaving_its_name(cli: ServerCli) -> None:
    world = cli.world
    world.agent("acme", "alice", verbs("main"))
    create_sender(world).deliver(build_body())
    world.tenant("marker", "main")
    agent = world.agent("marker", "marker-agent", verbs("main"))
    agent.publish(agent, payload={"text": "marker"})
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


def test_suspension_records_its_reason_and_creating_warns(cli: ServerCli) -> None:
    assert "suspended" not in cli.run("project create --tenant acme early").stderr
    cli.json("tenant suspend acme --reason Unpaid")
    query = select(AuditEntry.reason).filter_by(action="tenant.suspend")
    assert cli.world.state.database.run(lambda s: s.scalars(query).all()) == ["Unpaid"] * 2
    assert "is suspended" in cli.run("project create --tenant acme late").stderr
