from __future__ import annotations

from dataclasses import replace

import pytest
from sqlalchemy import select

from restante.errors import EventFinal, InsufficientScope, NotFound
from restante.ids import new_id
from restante.inbox.state.cancel import withdraw
from restante.lifecycle import State
from restante.models.accounts import PrincipalKind
from restante.models.inbox import EventFailure
from restante.permissions.scopes import ProjectScope, ScopeAction, TenantScope
from tests.restante.snapshot import only_changing, unchanged
from tests.support.factories import AgentInbox, Tenant, make_tenant, pass_time

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("state", ["pending", "delayed", "waiting", "quarantined", "scheduled"])
def test_unclaimed_event_is_cancelled(
    inbox: AgentInbox, events_by_state: dict[str, bytes], state: str
) -> None:
    event = events_by_state[state]
    payload = None if state == "quarantined" else inbox.read(event)["payload"]
    with only_changing(inbox.database, event):
        assert inbox.cancel(event, "wrong address") == "cancelled"
    assert inbox.state(event) is State.CANCELLED
    read = inbox.read(event)
    assert read["status"] == "cancelled"
    assert read["payload"] == (payload or {"a": 1, "b": "é"})
    entry = read["timeline"][-1]
    assert (entry["kind"], entry["reason"]) == ("cancelled", "wrong address")
    assert entry["actor"] == inbox.tenant.service.public_id
    pass_time(inbox.database, 60_000)
    inbox.run_due()
    assert event not in [e.id for e in inbox.take("q")]


def test_cancel_of_a_claimed_event_is_only_requested(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    event = events_by_state["claimed"]
    before = inbox.row(event)
    with only_changing(inbox.database, event):
        assert inbox.cancel(event) == "cancel_requested"
    row = inbox.row(event)
    assert (row.state, row.cancel_requested) == (State.CLAIMED, True)
    assert row.claim_expires_at == before.claim_expires_at
    assert inbox.cancel(event) == "cancel_requested"
    pass_time(inbox.database, 41_000)
    inbox.run_due()
    assert inbox.state(event) is State.CANCELLED


def test_event_with_expired_lease_is_cancelled_immediately(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one(lease_seconds=5)
    pass_time(inbox.database, 5)
    assert inbox.cancel(event.id) == "cancelled"


@pytest.mark.parametrize("state", ["completed", "cancelled", "expired", "archived", "unscheduled"])
def test_cancel_of_a_final_event_raises_event_final(
    inbox: AgentInbox, events_by_state: dict[str, bytes], state: str
) -> None:
    with unchanged(inbox.database), pytest.raises(EventFinal) as final:
        inbox.cancel(events_by_state[state])
    status = {"archived": "completed", "unscheduled": "cancelled"}.get(state, state)
    assert final.value.members == {"event_status": status}


def test_cancel_removes_the_event_from_quarantine(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    inbox.cancel(events_by_state["quarantined"])
    error = inbox.read(events_by_state["quarantined"])["last_error"]
    assert error["code"] == "boom"
    lies_there = select(EventFailure.event_id).where(EventFailure.quarantined_at.is_not(None))
    assert inbox.run(lambda s: s.execute(lies_there).all()) == []
    with pytest.raises(Exception, match="not in quarantine"):
        inbox.redrive(events_by_state["quarantined"])


def test_cancel_requires_the_producer_or_cancel_scope(
    inbox: AgentInbox, tenant: Tenant, database
) -> None:
    publishing = [ProjectScope("p", ScopeAction.PUBLISH)]
    producer = tenant.principal(PrincipalKind.AGENT, publishing)
    twin = tenant.principal(PrincipalKind.AGENT, publishing)
    elsewhere = tenant.principal(PrincipalKind.AGENT, [ProjectScope("q", ScopeAction.PUBLISH)])
    reader = tenant.principal(PrincipalKind.AGENT, [ProjectScope("p", ScopeAction.READ)])
    foreign = make_tenant(database).service
    canceller = tenant.principal(PrincipalKind.SERVICE, [TenantScope.EVENTS_CANCEL])
    events = [inbox.publish(producer=producer).event_id for _ in range(2)]
    scheduled = inbox.publish(producer=producer, delay_seconds=9).event_id
    for event in (*events, scheduled):
        for nobody in (twin, elsewhere, foreign):
            with unchanged(database), pytest.raises(NotFound):
                inbox.cancel(event, by=nobody)
    with unchanged(database), pytest.raises(InsufficientScope):
        inbox.cancel(events[0], by=reader)
    with unchanged(database), pytest.raises(NotFound):
        inbox.cancel(new_id(), by=producer)
    moved = replace(producer, scopes=frozenset([ProjectScope("q", ScopeAction.PUBLISH)]))
    with unchanged(database), pytest.raises(NotFound):
        inbox.cancel(events[0], by=moved)
    assert inbox.cancel(events[0], by=producer) == "cancelled"
    assert inbox.cancel(events[1], by=canceller) == "cancelled"
    assert inbox.cancel(scheduled, by=producer) == "cancelled"


def test_cancelled_scheduled_event_gets_no_sequence_number(inbox: AgentInbox) -> None:
    event = inbox.publish(delay_seconds=5).event_id
    inbox.cancel(event)
    pass_time(inbox.database, 10)
    with unchanged(inbox.database):
        assert inbox.run_due() == 0
    assert inbox.inbox_row().head == 0


def test_withdraw_cancels_only_its_event_and_only_once(inbox: AgentInbox) -> None:
    event_id, _ = (inbox.publish().event_id for _ in range(2))
    withdrawn = {"actor": "restante", "reason": "unread_timeout"}
    with only_changing(inbox.database, event_id):
        assert inbox.run(lambda s: withdraw(s, event_id, **withdrawn)) == "cancelled"
    with unchanged(inbox.database), pytest.raises(EventFinal):
        inbox.run(lambda s: withdraw(s, event_id, **withdrawn))
