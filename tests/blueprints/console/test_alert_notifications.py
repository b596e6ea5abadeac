"""Test which labels and names of the overview's alerts go into notifications."""

from __future__ import annotations

from restante.inbox.outages import LONG_OUTAGE
from restante.member_notifications.items import list_alert_items
from restante.permissions.roles import Role
from tests.blueprints.console.support.browser import make_operator
from tests.blueprints.console.support.publishing import make_schedule
from tests.blueprints.console.test_ending_logins import add_login
from tests.blueprints.console.test_outages import report
from tests.blueprints.support.callbacks import call_out_to, registered
from tests.blueprints.support.world import Caller, World, verbs
from tests.support.jobs import make_job


def list_items(world: World, role: Role = Role.OPERATOR) -> list[tuple[str, str | None]]:
    member = make_operator(world, role=role, email=f"{role}@example.com")
    items = world.state.database.run(lambda session: list_alert_items(session, member))
    return [(item.label, item.name) for item in items]


def test_outages_and_logins_name_only_the_agent(world: World, alice: Caller, bob: Caller) -> None:
    bob.publish(alice)
    report(alice)
    add_login(world, bob, 84, 0)
    world.pass_time(LONG_OUTAGE.total_seconds())
    assert list_items(world) == [("Waiting out a long outage", "alice"), ("Login ends soon", "bob")]


def test_schedule_is_not_named(world: World, alice: Caller, bob: Caller) -> None:
    make_schedule(bob, alice, name="chosen-by-an-agent", cron="* * * * *")
    admin = world.service("acme", "admin", ["tenant:grants:write"])
    admin.call("PUT", f"admin/agents/{alice.id}/grants", json={"grants": []})
    world.pass_time(61)
    make_job("schedules", world.state.database).run_once()
    assert list_items(world) == [("Schedule paused itself", None)]


def test_only_admins_are_asked_to_approve_a_webhook(world: World) -> None:
    call_out_to(world)
    registered(world.agent("acme", "builder", verbs("main", "read", "claim", "callback")))
    assert list_items(world) == []
    assert list_items(world, Role.TENANT_ADMIN) == [
        ("Outbound webhook pending approval", "builder")
    ]
