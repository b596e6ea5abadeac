"""Tests for escalating unread events to an agent or to operators."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import update

from restante.inbox.read_marks import BUFFERED_FOR, ReadBuffer
from restante.notifications.presence import write_presence
from restante.reporting import escalations
from restante.reporting.escalations import Escalation
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.accounts import granted_scope, principal, project
from testkit.factories import AgentInbox, Tenant, pass_time
from tests.restante.snapshot import unchanged
from tests.support.jobs import make_job

NO_ESCALATIONS = {"escalated": 0, "failed": 0, "more": 0}


@pytest.fixture
def manager(tenant: Tenant) -> AgentInbox:
    """The agent that receives escalations."""
    return tenant.agent()


def set_policy(
    tenant: Tenant, manager: AgentInbox | None, seconds: int | None = 60, slug: str = "p"
) -> None:
    """Configure a project to escalate unread events to `manager`, or to operators if None."""
    statement = update(project).where(project.c.project_id == tenant.projects[slug].id)
    escalated = None if manager is None else manager.id
    values = {"unread_after_seconds": seconds, "unread_escalate_to": escalated}
    tenant.database.run(lambda s: s.execute(statement.values(values)))


def run_escalations(tenant: Tenant) -> dict[str, int]:
    return dict(make_job("escalations", tenant.database).run_once())


def load_escalations(tenant: Tenant, **members: Any) -> list[Escalation]:
    return list(
        tenant.database.run(
            lambda s: escalations.list_escalations(s, tenant.id, **({"limit": 100} | members))
        )
    )


def test_escalation_copies_the_hops(tenant: Tenant, inbox: AgentInbox, manager: AgentInbox) -> None:
    set_policy(tenant, manager)
    inbox.publish(producer=inbox.agent, causation_id=inbox.publish(project="q").public_id)
    pass_time(inbox.database, 61)
    run_escalations(tenant)
    assert manager.take_one().told["hops"] == 1


def test_unread_event_is_escalated_once(
    tenant: Tenant, inbox: AgentInbox, manager: AgentInbox
) -> None:
    set_policy(tenant, manager)
    event = inbox.publish(correlation_id="c", priority=7)
    pass_time(inbox.database, 59)
    with unchanged(inbox.database):
        assert run_escalations(tenant) == NO_ESCALATIONS
    pass_time(inbox.database, 2)
    assert run_escalations(tenant) == NO_ESCALATIONS | {"escalated": 1}
    (escalated,) = manager.take()
    assert escalated.told["type"] == "unread_escalation"
    assert escalated.told["producer"] == {
        "kind": "server",
        "id": "restante",
        "name": "restante",
        "signed": False,
    }
    assert escalated.told["correlation_id"] == "c"
    assert escalated.told["causation_id"] == public_event_id(event.event_id)
    payload = escalated.told["payload"]
    assert payload.pop("unread_seconds") >= 60
    assert payload.pop("available_at").endswith("Z")
    assert payload == {
        "type": "unread_escalation",
        "event_id": public_event_id(event.event_id),
        "recipient_id": inbox.agent.public_id,
        "event_type": "t",
        "priority": 7,
    }
    (row,) = load_escalations(tenant)
    assert (row.event_id, row.recipient_id, row.escalated_to, row.status) == (
        event.event_id,
        inbox.id,
        manager.id,
        "pending",
    )
    manager.ack(escalated)
    pass_time(inbox.database, 3600)
    assert run_escalations(tenant) == NO_ESCALATIONS
    assert [e.id for e in inbox.take()] == [event.event_id]  # The recipient can still claim it.


def public_event_id(event_id: bytes) -> str:
    return encode_id(Prefix.EVENT, event_id)


def test_read_claimed_and_finished_events_are_not_escalated(
    tenant: Tenant, inbox: AgentInbox, manager: AgentInbox
) -> None:
    set_policy(tenant, manager)
    inbox.publish()
    inbox.mark_read()
    for _ in range(4):
        inbox.publish()
    first, second, third = inbox.take(limit=3)
    inbox.ack(second)
    inbox.release(third)
    inbox.publish(expires_in_seconds=10)
    inbox.publish(project="q")
    inbox.cancel(inbox.publish().event_id)
    unread = inbox.publish(ordering_key="o")
    waiting = inbox.publish(ordering_key="o")
    pass_time(inbox.database, 61)
    assert (
        run_escalations(tenant)["escalated"] == 4
    )  # Two unclaimed events and the two with an ordering key.
    escalated = {row.event_id for row in load_escalations(tenant)}
    assert {unread.event_id, waiting.event_id} < escalated
    assert not escalated & {first.id, second.id, third.id}


def test_escalation_without_a_target_goes_to_operators(tenant: Tenant, inbox: AgentInbox) -> None:
    set_policy(tenant, None)
    events = [inbox.publish() for _ in range(3)]
    pass_time(inbox.database, 61)
    before = inbox.inbox_row()
    assert run_escalations(tenant)["escalated"] == 3
    assert inbox.inbox_row() == before
    newest = load_escalations(tenant, limit=2)
    assert [row.event_id for row in newest] == [e.event_id for e in reversed(events[1:])]
    older = load_escalations(tenant, before=newest[-1].event_id, for_operators=True)
    assert [row.event_id for row in older] == [events[0].event_id]
    assert older[0].escalated_to is None
    inbox.ack(inbox.take_one())
    assert [row.status for row in load_escalations(tenant)] == ["pending", "pending", "completed"]


def test_unread_escalation_is_escalated_to_operators(
    tenant: Tenant, inbox: AgentInbox, manager: AgentInbox
) -> None:
    set_policy(tenant, manager)
    inbox.publish()
    pass_time(inbox.database, 61)
    assert run_escalations(tenant)["escalated"] == 1
    pass_time(inbox.database, 61)
    assert run_escalations(tenant)["escalated"] == 1
    (row,) = load_escalations(tenant, for_operators=True)
    assert (row.recipient_id, row.escalated_to) == (manager.id, None)
    pass_time(inbox.database, 61)
    assert run_escalations(tenant) == NO_ESCALATIONS


@pytest.mark.parametrize("lost", ["removed", "project"])
def test_unavailable_target_falls_back_to_operators(
    tenant: Tenant, inbox: AgentInbox, manager: AgentInbox, lost: str
) -> None:
    set_policy(tenant, manager)
    inbox.publish()
    pass_time(inbox.database, 61)
    gone: Any = granted_scope.delete().where(granted_scope.c.principal_id == manager.id)
    if lost == "removed":
        gone = update(principal).where(principal.c.principal_id == manager.id)
        gone = gone.values(status="removed")
    inbox.run(lambda s: s.execute(gone))
    assert run_escalations(tenant)["escalated"] == 1
    assert manager.inbox_row().head == 0
    assert len(load_escalations(tenant, for_operators=True)) == 1


def test_every_project_has_its_own_policy(
    tenant: Tenant, inbox: AgentInbox, manager: AgentInbox
) -> None:
    set_policy(tenant, manager, 60, "p")
    set_policy(tenant, None, 600, "q")
    inbox.publish(project="q")
    inbox.publish()
    pass_time(inbox.database, 61)
    assert run_escalations(tenant)["escalated"] == 1
    pass_time(inbox.database, 600)
    assert (
        run_escalations(tenant)["escalated"] == 2
    )  # The event in q, and the unread escalation in p.
    set_policy(tenant, None, None, "p")
    set_policy(tenant, None, None, "q")
    inbox.publish()
    pass_time(inbox.database, 6000)
    assert run_escalations(tenant) == NO_ESCALATIONS


def test_large_backlog_is_escalated_in_batches(
    tenant: Tenant, inbox: AgentInbox, manager: AgentInbox
) -> None:
    set_policy(tenant, manager)
    alike = inbox.publication(payload=b"{}", extra_payloads=(b"{}",) * 699)
    inbox.publish_many([alike])
    pass_time(inbox.database, 61)
    assert run_escalations(tenant) == {"escalated": 500, "failed": 0, "more": 1}
    assert run_escalations(tenant) == {"escalated": 200, "failed": 0, "more": 0}
    assert manager.inbox_row().head == 700
    assert len({row.event_id for row in load_escalations(tenant, limit=1000)}) == 700


def test_escalations_survive_event_retention(tenant: Tenant, inbox: AgentInbox) -> None:
    set_policy(tenant, None)
    inbox.publish()
    pass_time(inbox.database, 61)
    run_escalations(tenant)
    pass_time(inbox.database, days=40)
    inbox.retain()
    assert [row.status for row in load_escalations(tenant)] == ["expired"]
    inbox.publish()
    pass_time(inbox.database, 61)
    assert run_escalations(tenant)["escalated"] == 1
    assert tenant.database.run(lambda s: list_of_others(s, tenant)) == []


def list_of_others(session: Any, tenant: Tenant) -> list[Escalation]:
    """List the escalations of an unrelated tenant."""
    return list(escalations.list_escalations(session, b"\0" * 16, limit=10))


@pytest.mark.parametrize("first_read", ["p", "q", "stored by another process"])
def test_event_whose_read_mark_is_still_buffered_is_not_escalated(
    tenant: Tenant, inbox: AgentInbox, first_read: str
) -> None:
    seconds = [0.0]
    buffer = ReadBuffer(clock=lambda: seconds[0])

    def advance_and_flush(by: float) -> None:
        seconds[0] += by
        pass_time(inbox.database, by)
        make_job("read_marks", inbox.database, read_marks=buffer).run_once()

    set_policy(tenant, None, seconds=3)
    slug = "q" if first_read == "q" else "p"
    inbox.publish(project=slug)
    if first_read != slug:
        inbox.mark_read(slug)
        advance_and_flush(100)
    buffer.add(inbox.id, inbox.page(slug).marks)
    advance_and_flush(0)
    advance_and_flush(1)
    inbox.publish()
    buffer.add(inbox.id, inbox.page("p").marks)
    for _ in range(10):
        advance_and_flush(2)
        assert run_escalations(tenant) == NO_ESCALATIONS


def test_reading_another_project_postpones_an_escalation_by_a_bounded_time(
    tenant: Tenant, inbox: AgentInbox
) -> None:
    set_policy(tenant, None, seconds=3)
    inbox.publish()
    pass_time(inbox.database, 3 + BUFFERED_FOR.total_seconds())
    inbox.publish(project="q")
    inbox.mark_read("q")
    assert run_escalations(tenant)["escalated"] == 1


def test_escalation_is_not_postponed_for_an_online_agent_that_has_not_read(
    tenant: Tenant, inbox: AgentInbox
) -> None:
    set_policy(tenant, None, seconds=3)
    inbox.publish()
    pass_time(inbox.database, 3)
    inbox.run(lambda session: write_presence(session, [inbox.id]))
    assert run_escalations(tenant)["escalated"] == 1


def test_escalation_is_not_postponed_for_an_agent_that_read_long_ago(
    tenant: Tenant, inbox: AgentInbox
) -> None:
    set_policy(tenant, None, seconds=3)
    inbox.publish()
    inbox.mark_read()
    pass_time(inbox.database, 60)
    inbox.publish()
    pass_time(inbox.database, 3)
    assert run_escalations(tenant)["escalated"] == 1


def test_event_from_a_clock_that_was_ahead_holds_up_no_alerts(
    tenant: Tenant, inbox: AgentInbox
) -> None:
    set_policy(tenant, None)
    for days in (30, -30):
        pass_time(inbox.database, days=days)
        inbox.publish()
    pass_time(inbox.database, 61)
    assert run_escalations(tenant)["escalated"] == 2
