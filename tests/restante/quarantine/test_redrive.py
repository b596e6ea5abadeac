"""Test redriving and discarding single quarantined events."""

from __future__ import annotations

import pytest
from sqlalchemy import update

from restante.audit.entries import Actor, ActorKind
from restante.errors import InboxFull, NotFound
from restante.ids import new_id
from restante.inbox.events import failures
from restante.lifecycle import State
from restante.models.inbox import Inbox
from restante.quarantine.amend import amend
from restante.quarantine.redrive import (
    DEDUP_HORIZON,
    BeyondDedupHorizon,
    LaterSettled,
    NotQuarantined,
    Superseded,
    discard,
    redrive,
)
from tests.restante.snapshot import only_changing, unchanged
from tests.support.factories import AgentInbox, make_tenant, pass_time

pytestmark = pytest.mark.quick


def test_redrive_keeps_identity_and_resets_attempts(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    event = events_by_state["quarantined"]
    before = inbox.row(event)
    with only_changing(inbox.database, event):
        inbox.redrive(event, actor="opr_1", reason="the disk is larger now")
    row = inbox.row(event)
    assert (row.state, row.attempts, row.releases, row.redriven) == (State.CLAIMABLE, 0, 0, True)
    assert (row.sequence_number, row.claim_generation) == (
        before.sequence_number,
        before.claim_generation,
    )
    read = inbox.read(event)
    assert (read["redriven"], read["payload"]) == (True, {"a": 1, "b": "é"})
    entry = read["timeline"][-1]
    assert (entry["kind"], entry["actor"], entry["reason"]) == (
        "redriven",
        "opr_1",
        "the disk is larger now",
    )
    taken = [e for e in inbox.take("q") if e.id == event]
    assert taken[0].generation == before.claim_generation + 1
    assert taken[0].json["redriven"] is True


def test_a_discard_is_final_and_keeps_the_payload(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    event = events_by_state["quarantined"]
    with only_changing(inbox.database, event):
        inbox.discard(event, "a test of ours")
    read = inbox.read(event)
    assert (read["status"], read["payload"]) == ("cancelled", {"a": 1, "b": "é"})
    assert [e["kind"] for e in read["timeline"]][-1] == "discarded"


def test_event_must_be_in_quarantine(inbox: AgentInbox, events_by_state: dict[str, bytes]) -> None:
    for name, event in events_by_state.items():
        if name == "quarantined":
            continue
        for verb in (inbox.redrive, inbox.discard):
            with unchanged(inbox.database), pytest.raises(NotQuarantined):
                verb(event)


def test_other_tenants_event_is_not_found(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    foreign = make_tenant(inbox.database)
    for verb in (redrive, discard):
        for event in (events_by_state["quarantined"], new_id()):
            with unchanged(inbox.database), pytest.raises(NotFound):
                inbox.run(
                    lambda s, v=verb, e=event: v(s, foreign.id, e, actor="opr_x", reason="mine")
                )


def test_redrive_clears_past_expiry_and_keeps_future_expiry(inbox: AgentInbox) -> None:
    passed = inbox.publish(max_attempts=1, expires_in_seconds=5).event_id
    coming = inbox.publish(max_attempts=1, expires_in_seconds=500).event_id
    for event in inbox.take():
        inbox.fail(event)
    pass_time(inbox.database, 10)
    for event in (passed, coming):
        inbox.redrive(event)
    assert inbox.row(passed).expires_at is inbox.row(passed).due_at is None
    row = inbox.row(coming)
    assert row.due_at == row.expires_at is not None
    pass_time(inbox.database, 500)
    inbox.run_due()
    assert (inbox.state(passed), inbox.state(coming)) == (State.CLAIMABLE, State.EXPIRED)


def quarantine_head(inbox: AgentInbox) -> bytes:
    event = inbox.take_one()
    inbox.reject(event)
    return event.id


def test_a_redriven_event_of_a_key_joins_the_waiting_ones(inbox: AgentInbox) -> None:
    ids = [inbox.publish(ordering_key="k").event_id for _ in range(4)]
    assert quarantine_head(inbox) == ids[0]
    with only_changing(inbox.database, ids[0]):
        inbox.redrive(ids[0])
    assert [inbox.state(e) for e in ids] == [2, 1, 2, 2]
    inbox.ack(inbox.take_one())
    assert [inbox.state(e) for e in ids] == [1, 6, 2, 2]
    head = inbox.take_one()
    assert (head.id, head.json["redriven"], head.json["ordering_sequence"]) == (ids[0], True, 1)
    assert inbox.take() == []


def test_out_of_order_redrive_needs_force(inbox: AgentInbox) -> None:
    ids = [inbox.publish(ordering_key="k").event_id for _ in range(3)]
    quarantine_head(inbox)
    inbox.ack(inbox.take_one())
    with unchanged(inbox.database), pytest.raises(LaterSettled):
        inbox.redrive(ids[0])
    inbox.redrive(ids[0], force=True)
    assert [inbox.state(e) for e in ids] == [2, 6, 1]


def test_quarantined_successors_do_not_count_as_settled(inbox: AgentInbox) -> None:
    """A key's events that failed together are redriven in sequence order without force."""
    ids = [inbox.publish(ordering_key="k").event_id for _ in range(3)]
    for _ in ids:
        quarantine_head(inbox)
    for event in ids:
        inbox.redrive(event)
    assert [inbox.state(e) for e in ids] == [1, 2, 2]


def test_redriven_event_gets_a_higher_fence(inbox: AgentInbox) -> None:
    for _ in range(2):
        inbox.publish(ordering_key="k")
    fences = []
    first = inbox.take_one()
    fences.append(first.json["fence"])
    inbox.release(first)
    first = inbox.take_one()
    fences.append(first.json["fence"])
    inbox.reject(first)
    second = inbox.take_one()
    fences.append(second.json["fence"])
    inbox.redrive(first.id)
    inbox.ack(second)
    fences.append(inbox.take_one().json["fence"])
    assert fences == [1, 2, 3, 4]


def test_a_project_may_hold_the_key_until_the_head_is_redriven(database) -> None:
    inbox = make_tenant(database, "p", on_quarantine="hold").agent()
    ids = [inbox.publish(ordering_key="k").event_id for _ in range(2)]
    fences = []
    for _ in range(2):
        event = inbox.take_one()
        fences.append(event.json["fence"])
        inbox.release(event)
    event = inbox.take_one()
    fences.append(event.json["fence"])
    inbox.reject(event)
    assert (inbox.take(), inbox.state(ids[1])) == ([], State.WAITING)
    inbox.redrive(ids[0])
    again = inbox.take_one()
    fences.append(again.json["fence"])
    assert (again.id, inbox.state(ids[1])) == (ids[0], State.WAITING)
    inbox.ack(again)
    fences.append(inbox.take_one().json["fence"])
    assert fences == [1, 2, 3, 4, 5]


def test_a_held_key_goes_on_when_its_head_is_discarded(database) -> None:
    for end in ("discard", "cancel"):
        inbox = make_tenant(database, "p", on_quarantine="hold").agent()
        ids = [inbox.publish(ordering_key="k").event_id for _ in range(2)]
        quarantine_head(inbox)
        assert inbox.take() == []
        getattr(inbox, end)(ids[0])
        head = inbox.take_one()
        assert (head.id, head.json["fence"]) == (ids[1], 2)


def test_quarantined_events_count_as_pending_again_once_redriven(inbox: AgentInbox) -> None:
    inbox.set_limits(max_pending=4)
    inbox.publish_many(inbox.publication(max_attempts=1) for _ in range(3))
    poisoned = inbox.take()
    for event in poisoned:
        inbox.fail(event)
    for _ in range(2):
        inbox.publish()
    for event in poisoned:
        inbox.redrive(event.id)
    with pytest.raises(InboxFull):
        inbox.publish()


def test_redrive_beyond_dedup_horizon_needs_force(inbox: AgentInbox) -> None:
    event = inbox.publish().event_id
    quarantine_head(inbox)
    far = update(Inbox).where(Inbox.recipient_id == inbox.id)
    inbox.run(lambda s: s.execute(far.values(head=DEDUP_HORIZON + 2)))
    with unchanged(inbox.database), pytest.raises(BeyondDedupHorizon):
        inbox.redrive(event)
    inbox.redrive(event, force=True)
    assert inbox.state(event) is State.CLAIMABLE


def test_redrive_within_dedup_horizon_needs_no_force(inbox: AgentInbox) -> None:
    event = inbox.publish().event_id
    quarantine_head(inbox)
    near = update(Inbox).where(Inbox.recipient_id == inbox.id)
    inbox.run(lambda s: s.execute(near.values(head=DEDUP_HORIZON + 1)))
    inbox.redrive(event)
    assert inbox.state(event) is State.CLAIMABLE


def test_superseded_event_is_not_redriven(inbox: AgentInbox) -> None:
    event = inbox.publish().event_id
    quarantine_head(inbox)
    inbox.run(lambda s: failures.mark_superseded(s, event, new_id()))
    for force in (False, True):
        with unchanged(inbox.database), pytest.raises(Superseded):
            inbox.redrive(event, force=force)
    by = Actor(ActorKind.SERVICE, inbox.tenant.service.public_id)
    with unchanged(inbox.database), pytest.raises(Superseded):
        inbox.run(lambda s: amend(s, inbox.tenant.id, event, b"{}", by=by, reason="it was wrong"))
    inbox.discard(event)
