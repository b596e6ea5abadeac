from __future__ import annotations

from dataclasses import replace

import pytest
from sqlalchemy import select

from restante.errors import NotFound, PayloadTooLarge, StaleClaim
from restante.ids import Prefix, encode_id, new_id
from restante.inbox.events.kept_payloads import load_kept_payload
from restante.inbox.events.runs import load_runs
from restante.inbox.leasing.cursor_commit import commit_through
from restante.inbox.leasing.settle import Ack, Release, settle_many
from restante.lifecycle import State
from restante.models.inbox import EventContent, EventFailure, EventHistory
from restante.storage.clock import database_now
from tests.restante.snapshot import only_changing, unchanged
from tests.support.factories import PAYLOAD, AgentInbox, Event, Tenant, pass_time, set_rules

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("stopped_clock")]


def test_ack_completes_the_event(inbox: AgentInbox, events_by_state: dict[str, bytes]) -> None:
    inbox.publish()
    event = inbox.take_one("p")
    before = inbox.run(database_now)
    with only_changing(inbox.database, event.id):
        result = inbox.ack(event, b'{"r": 1}')
    row = inbox.row(event.id)
    assert (row.state, row.claim_expires_at, row.consumer, row.due_at) == (6, None, None, None)
    assert row.claim_generation == 1
    assert row.finished_at >= before
    assert result == {
        "event_id": encode_id(Prefix.EVENT, event.id),
        "status": "completed",
        "completed_at": row.finished_at.isoformat(timespec="microseconds") + "Z",
    }
    read = inbox.read(event.id)
    assert (read["status"], read["payload"], read["result"]) == ("completed", None, {"r": 1})


def test_ack_drops_the_payload_and_writes_no_history(inbox: AgentInbox) -> None:
    inbox.publish()
    inbox.publish()
    one, two = inbox.take()
    inbox.ack(one)
    inbox.ack(two, b"{}")
    query = select(EventContent.payload, EventContent.result)
    rows = inbox.run(lambda s: s.execute(query).all())
    assert sorted(rows, key=lambda row: row.result or b"") == [(None, None), (None, b"{}")]
    for table in (EventHistory.__table__, EventFailure.__table__):
        assert inbox.run(lambda s, t=table: s.execute(select(t)).all()) == []


def test_run_is_saved_only_with_a_settlement_that_succeeds(inbox: AgentInbox) -> None:
    inbox.publish_many([inbox.publication()] * 3)
    events, run = inbox.take(), {"denied_tools": ["Write"]}
    first, second, third = (event.id for event in events)
    inbox.settle(Ack(first, 1, run=run), Ack(second, 1, b"1" * 2**20, run=run), Ack(third, 1))
    saved = inbox.run(lambda session: load_runs(session, [first, second, third]))
    assert saved == [(first, 1, run)]


def test_repeated_ack_returns_the_first_result(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one()
    first = inbox.ack(event, b'{"r":1}')
    pass_time(inbox.database, 100)
    with unchanged(inbox.database):
        assert inbox.ack(event, b'{"another":2}') == first
    pass_time(inbox.database, days=31)
    assert inbox.retain() == 1
    assert inbox.row(event.id) is None
    with unchanged(inbox.database):
        assert inbox.ack(event) == first
    assert inbox.read(event.id)["result"] == {"r": 1}


def stale_ack(inbox: AgentInbox, event: Event, generation: int | None = None) -> tuple[str, int]:
    """Assert that an ack is stale and changes nothing; return its reason and generation."""
    order = Ack(event.id, event.generation if generation is None else generation)
    with unchanged(inbox.database), pytest.raises(StaleClaim) as stale:
        inbox.order(order)
    return stale.value.members["reason"], stale.value.members["current_generation"]


def test_stale_ack_reports_reason_and_current_generation(inbox: AgentInbox) -> None:
    inbox.publish(backoff=(0.0, 0.0), max_attempts=3)
    first = inbox.take_one(lease_seconds=10)
    assert stale_ack(inbox, first, 2) == ("never_claimed", 1)
    assert stale_ack(inbox, first, 0) == ("never_claimed", 1)
    pass_time(inbox.database, 10)
    assert stale_ack(inbox, first) == ("lease_expired", 1)
    inbox.run_due()
    assert inbox.state(first.id) is State.CLAIMABLE
    assert stale_ack(inbox, first) == ("lease_expired", 1)
    second = inbox.take_one()
    assert stale_ack(inbox, first) == ("reclaimed", 2)
    inbox.release(second)
    assert stale_ack(inbox, first) == ("reclaimed", 2)
    assert stale_ack(inbox, second) == ("released", 2)
    third = inbox.take_one()
    inbox.fail(third)
    assert stale_ack(inbox, third) == ("released", 3)
    fourth = inbox.take_one()
    inbox.reject(fourth)
    assert stale_ack(inbox, fourth) == stale_ack(inbox, first) == ("quarantined", 4)
    inbox.redrive(fourth.id)
    assert stale_ack(inbox, fourth) == ("released", 4)
    fifth = inbox.take_one()
    inbox.ack(fifth)
    assert stale_ack(inbox, fourth) == ("completed", 5)


def test_redrive_keeps_lease_expired_as_the_stale_reason(inbox: AgentInbox) -> None:
    inbox.publish(max_attempts=1)
    event = inbox.take_one(lease_seconds=5)
    pass_time(inbox.database, 6)
    inbox.run_due()
    assert inbox.state(event.id) is State.QUARANTINED
    inbox.redrive(event.id)
    assert stale_ack(inbox, event) == ("lease_expired", 1)


def test_ack_of_finished_or_scheduled_event_reports_its_state(inbox: AgentInbox) -> None:
    cancelled = inbox.publish().event_id
    inbox.cancel(cancelled)
    expired = inbox.publish(expires_in_seconds=1).event_id
    pass_time(inbox.database, 2)
    inbox.run_due()
    scheduled = inbox.publish(delay_seconds=90).event_id
    unscheduled = inbox.publish(delay_seconds=90).event_id
    inbox.cancel(unscheduled)
    reasons = [
        stale_ack(inbox, Event(e, 1, {})) for e in (cancelled, expired, scheduled, unscheduled)
    ]
    assert [r for r, _ in reasons] == ["cancelled", "expired", "never_claimed", "cancelled"]
    pass_time(inbox.database, days=31)
    inbox.retain()
    assert stale_ack(inbox, Event(cancelled, 1, {})) == ("cancelled", 0)
    assert stale_ack(inbox, Event(expired, 1, {})) == ("expired", 0)


def test_holder_can_ack_after_the_event_expires(inbox: AgentInbox) -> None:
    inbox.publish(expires_in_seconds=5)
    event = inbox.take_one(lease_seconds=60)
    pass_time(inbox.database, 30)
    assert inbox.ack(event)["status"] == "completed"


def test_ack_wins_over_a_requested_cancel(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one()
    assert inbox.cancel(event.id) == "cancel_requested"
    result = inbox.ack(event)
    assert (result["status"], result["cancel_requested"]) == ("completed", True)
    assert inbox.ack(event) == result


def test_ack_after_cursor_commit_is_stale(inbox: AgentInbox) -> None:
    event = inbox.publish().event_id
    inbox.run(lambda s: commit_through(s, inbox.agent, 1, None))
    for generation in (0, 1):
        assert stale_ack(inbox, Event(event, generation, {})) == ("completed", 0)


def test_ack_of_an_inaccessible_event_raises_not_found(inbox: AgentInbox, tenant: Tenant) -> None:
    """Other agents' events, unknown IDs and projects outside the token look the same."""
    other = tenant.agent()
    other.publish()
    theirs = other.take_one()
    inbox.publish(project="q")
    mine = inbox.take_one()
    theirs_scheduled = other.publish(delay_seconds=6_000_000).event_id
    mine_scheduled = inbox.publish(project="q", delay_seconds=6_000_000).event_id
    nowhere = Event(new_id(), 1, {})
    for holder, event in (
        (inbox, theirs),
        (inbox, nowhere),
        (inbox, Event(theirs_scheduled, 1, {})),
        (inbox.only("p"), mine),
        (inbox.only("p"), Event(mine_scheduled, 1, {})),
    ):
        with unchanged(inbox.database), pytest.raises(NotFound):
            holder.ack(event)
    inbox.ack(mine)
    other.ack(theirs)
    pass_time(inbox.database, days=31)
    assert inbox.retain() == other.retain() == 1
    for holder, event in ((inbox.only("p"), mine), (inbox, theirs)):
        with pytest.raises(NotFound):
            holder.ack(event)
    assert inbox.ack(mine)["status"] == "completed"


def test_only_an_ack_is_replayed_and_only_on_request(inbox: AgentInbox) -> None:
    inbox.publish()
    inbox.ack(event := inbox.take_one())
    repeated = inbox.run(lambda s: settle_many(s, inbox.agent, [Ack(event.id, 1)], replay=False))
    assert [type(o) for o in (*repeated, *inbox.settle(Release(event.id, 1)))] == [StaleClaim] * 2


def test_batch_keeps_only_the_payloads_of_accepted_acks(inbox: AgentInbox) -> None:
    inbox.tenant.projects["p"] = replace(inbox.tenant.projects["p"], keep_payload_seconds=60)
    recipient = inbox.tenant.agent()
    ids = [recipient.publish().event_id for _ in range(3)]
    recipient.take()
    set_rules(recipient.database, max_payload_bytes=3)
    outcomes = recipient.settle(Ack(ids[0], 1), Ack(ids[1], 1, b"1234"), Release(ids[2], 1))
    assert isinstance(outcomes[1], PayloadTooLarge)
    assert recipient.run(lambda s: [load_kept_payload(s, id_) for id_ in ids]) == [
        PAYLOAD,
        None,
        None,
    ]
