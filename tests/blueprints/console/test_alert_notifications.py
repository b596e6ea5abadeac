"""Test which labels and names of the overview's alerts go into notifications."""

from __future__ import annotations

from unittest.mock import Mock
from uuid import uuid4

import pytest

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.ids import Prefix, decode_id
from restante.member_notifications.items import list_alert_items
from restante.models.members import Role
from restante.models.types import not_null
from restante.notifications.presence import write_presence
from restante.questions.answerers import set_answerers
from tests.blueprints.console.support.browser import make_member, signed_in
from tests.blueprints.console.support.failures import report_outage
from tests.blueprints.console.support.logins import add_login
from tests.blueprints.console.support.pages import alert_titles
from tests.blueprints.console.support.publishing import make_schedule
from tests.blueprints.support.assignments import assign
from tests.blueprints.support.callbacks import call_out_to, registered
from tests.support.jobs import make_job
from tests.support.world import Caller, World, verbs


def list_items(world: World, role: Role = Role.OPERATOR) -> list[tuple[str, str | None]]:
    member = make_member(world, role=role, email=f"{uuid4().hex}@example.com")
    items = world.state.database.run(lambda session: list_alert_items(session, member))
    return [(item.label, item.name) for item in items if item.is_due]


def stay_awake(world: World, agent: Caller, minutes: int) -> None:
    """Record a request of the agent every five minutes."""
    agent_id = not_null(decode_id(Prefix.AGENT, agent.id))
    for seconds in [0] + [301] * (minutes // 5):
        world.pass_time(seconds)
        world.state.database.run(lambda session: write_presence(session, [agent_id]))


def test_outages_and_logins_name_only_the_agent(world: World, alice: Caller, bob: Caller) -> None:
    bob.publish(alice)
    report_outage(alice)
    add_login(world, bob, 84, 0)
    stay_awake(world, alice, 15)
    assert list_items(world) == [
        ("Waiting out a long outage (Restore the service that it needs.)", "alice"),
        ("Login ends soon (extend it in the console)", "bob"),
    ]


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
    assert list_items(world, Role.TENANT_ADMIN) == [("Callback pending approval", "builder")]


def test_outage_from_before_a_sleep_is_not_sent(world: World, alice: Caller, bob: Caller) -> None:
    bob.publish(alice)
    report_outage(alice)
    stay_awake(world, alice, 0)
    world.pass_time(1800)
    assert list_items(world) == []
    stay_awake(world, alice, 20)
    assert list_items(world) == []


@pytest.mark.usefixtures("database")
def test_assignment_whose_lease_expired_waits_for_its_agent(
    world: World, alice: Caller, ci: Caller
) -> None:
    assign(ci, alice)
    for _ in range(6):  # The last claim moves the event to quarantine.
        world.pass_time(7200)
        world.narrowed(alice, verbs("main")).claim()
    assert list_items(world) == []
    stay_awake(world, alice, 5)
    assert list_items(world) == [("Events quarantined", "alice"), ("Assignments not routed", None)]


def test_full_disk_is_sent_and_listed_after_questions(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shutil.disk_usage", lambda _: Mock(total=2**40, free=0))
    member = make_member(world, role=Role.TENANT_ADMIN)
    admin = AdminCaller.from_member(member, IN_PROCESS, sudo=True)
    world.state.database.run(lambda s: set_answerers(s, admin, alice.id, [member.email]))
    bob.publish(alice)
    browser = signed_in(world, member)
    browser.get("/overview")
    assert alert_titles(browser) == [
        "1 question is waiting for you",
        "The server's disk is almost full",
    ]
    assert list_items(world) == [("Server's disk almost full (free up space)", None)]
