"""Tests for counting hops, and for the quarantine of events beyond `max_hops`."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from sqlalchemy.orm import Session

from restante.coordination.turn import Turn, take_turn
from restante.inbox.events.publication import Published
from restante.inbox.leasing.settle import Ack, Reject, Release
from restante.inbox.publishing.publish import publish
from restante.lifecycle import State
from restante.notifications.notify import NO_PROJECT, InboxSignal
from restante.storage.transaction import Database
from tests.restante.inbox.statement_names import record_statements
from tests.support.factories import AgentInbox, Tenant, make_tenant, pass_time

MAX_HOPS = 3


@pytest.fixture
def tenant(database: Database) -> Tenant:
    tenant = make_tenant(database, on_quarantine="hold")
    tenant.projects["p"] = replace(tenant.projects["p"], max_hops=MAX_HOPS)
    return tenant


@pytest.fixture
def sender(tenant: Tenant) -> AgentInbox:
    return tenant.agent()


def reach(inbox: AgentInbox, hops: int, **fields: Any) -> Published:
    """Put an event with this many hops into an inbox. Its ancestors are in the project `q`."""
    cause = None
    for _ in range(hops):
        cause = inbox.publish(producer=inbox.agent, project="q", causation_id=cause).public_id
    return inbox.publish(producer=inbox.agent, causation_id=cause, **fields)


def send_loop(sender: AgentInbox, inbox: AgentInbox, **fields: Any) -> Published:
    cause = reach(sender, MAX_HOPS).public_id
    return inbox.publish(producer=sender.agent, causation_id=cause, **fields)


def get_hops(inbox: AgentInbox, event: Published) -> int:
    return int(inbox.read(event.event_id)["hops"])


def test_only_an_event_in_the_publishers_own_inbox_is_a_parent(
    inbox: AgentInbox, sender: AgentInbox
) -> None:
    own, foreign = reach(sender, 1).public_id, reach(inbox, 1).public_id
    causes = [own, None, foreign, "request-7", "evt_" + "0" * 32, own]
    batch = [inbox.publication(causation_id=cause) for cause in causes]
    events = inbox.publish_many(batch, producer=sender.agent)
    assert [get_hops(inbox, event) for event in events] == [2, 0, 0, 0, 0, 2]
    assert get_hops(inbox, inbox.publish(causation_id=own)) == 0  # A service has no inbox.


def test_scheduled_completed_and_archived_events_are_parents(
    inbox: AgentInbox, sender: AgentInbox
) -> None:
    parent = reach(sender, 1, delay_seconds=60)

    def reply() -> int:
        return get_hops(inbox, inbox.publish(producer=sender.agent, causation_id=parent.public_id))

    assert reply() == 2
    pass_time(inbox.database, 61)
    event = sender.take_one("p")
    assert event.json["hops"] == 1
    sender.ack(event)
    assert reply() == 2
    pass_time(inbox.database, days=100)
    sender.retain()
    assert sender.row(parent.event_id) is None
    assert reply() == 2


def test_event_of_the_same_transaction_is_a_parent(inbox: AgentInbox) -> None:
    def publish_two(session: Session) -> Published:
        (first,) = publish(session, inbox.agent, [inbox.publication()])
        return publish(session, inbox.agent, [inbox.publication(causation_id=first.public_id)])[0]

    assert get_hops(inbox, inbox.run(publish_two)) == 1


def test_only_a_possible_parent_costs_statements(inbox: AgentInbox, sender: AgentInbox) -> None:
    def count(cause: str | None) -> int:
        return len(
            record_statements(
                inbox.database, lambda: inbox.publish(producer=sender.agent, causation_id=cause)
            )
        )

    parent = sender.publish().public_id
    # One statement finds the parent, and one adds the event to its conversation.
    assert count(None) == count("request-7") == count(parent) - 2


@pytest.mark.parametrize("part", ["ack", "release", "reject"])
def test_turn_counts_from_the_highest_parent(
    inbox: AgentInbox, sender: AgentInbox, part: str
) -> None:
    reach(sender, 0)
    reach(sender, 1)
    low, high = sender.take("p")
    higher = reach(sender, 2).public_id
    parts: dict[str, list[Any]] = {"ack": [Ack(low.id, 1)], "release": [], "reject": []}
    parts[part].append(
        {
            "ack": Ack(high.id, 1),
            "release": Release(high.id, 1),
            "reject": Reject(high.id, 1, "no"),
        }[part]
    )
    causes = [None, low.json["event_id"], higher]
    turn = Turn(**parts, publish=[inbox.publication(causation_id=cause) for cause in causes])
    result = sender.run(lambda session: take_turn(session, sender.agent, turn))
    assert [get_hops(inbox, event) for event in result.publish] == [2, 2, 3]


def test_event_beyond_the_limit_starts_in_quarantine_and_wakes_nobody(
    inbox: AgentInbox, sender: AgentInbox
) -> None:
    cause = reach(sender, MAX_HOPS)
    assert cause.state is State.CLAIMABLE
    before = sender.inbox_row().head
    notifications: list[InboxSignal] = []
    inbox.database.context.on_notify = notifications.extend
    event = inbox.publish(
        producer=sender.agent,
        causation_id=cause.public_id,
        report=frozenset({"quarantined"}),
        delay_seconds=3600,
        expires_in_seconds=60,
    )
    assert (event.state, event.sequence_number) == (State.QUARANTINED, 1)
    assert notifications == [InboxSignal(inbox.id, NO_PROJECT, 1)]
    assert sender.inbox_row().head == before
    detail = inbox.read(event.event_id)
    assert (detail["hops"], detail["last_error"]["quarantine_reason"]) == (4, "loop")
    assert [(entry["kind"], entry["reason"]) for entry in detail["timeline"]] == [
        ("quarantined", "loop")
    ]
    pass_time(inbox.database, 7200)
    assert inbox.take() == []
    assert inbox.state(event.event_id) is State.QUARANTINED


def test_redrive_resets_the_hops(inbox: AgentInbox, sender: AgentInbox) -> None:
    event = send_loop(sender, inbox, payload=b'{"n": 7}')
    inbox.redrive(event.event_id)
    claimed = inbox.take_one()
    assert (claimed.json["hops"], claimed.json["payload"]) == (0, {"n": 7})
    reply = sender.publish(producer=inbox.agent, causation_id=event.public_id)
    assert get_hops(sender, reply) == 1


@pytest.mark.parametrize("has_head", [False, True])
def test_loop_does_not_block_its_ordering_key(
    inbox: AgentInbox, sender: AgentInbox, *, has_head: bool
) -> None:
    earlier = [inbox.publish(ordering_key="k")] if has_head else []
    discarded, looped = (send_loop(sender, inbox, ordering_key="k") for _ in range(2))
    later = inbox.publish(ordering_key="k")
    inbox.discard(discarded.event_id)
    fences = []
    for expected in [*earlier, later, looped]:
        (event,) = inbox.take()
        assert event.id == expected.event_id
        fences.append(event.json["fence"])
        if expected is later:
            inbox.redrive(looped.event_id)
        inbox.ack(event)
    assert fences == sorted(set(fences))


def test_loop_supersedes_nothing(inbox: AgentInbox, sender: AgentInbox) -> None:
    cause = reach(sender, MAX_HOPS).public_id
    plain, loop = (inbox.publication(supersedes_key="k", causation_id=c) for c in (None, cause))
    events = inbox.publish_many([plain, loop], producer=sender.agent)
    events += inbox.publish_many([loop], producer=sender.agent)
    expected = [State.CLAIMABLE, State.QUARANTINED, State.QUARANTINED]
    assert [inbox.state(event.event_id) for event in events] == expected
    assert [event.state for event in events] == expected


def test_full_inbox_still_stores_a_loop(inbox: AgentInbox, sender: AgentInbox) -> None:
    inbox.set_limits(max_pending=1)
    inbox.publish()
    assert send_loop(sender, inbox).state is State.QUARANTINED


def test_repeat_with_another_cause_returns_the_first_event(
    inbox: AgentInbox, sender: AgentInbox
) -> None:
    first = send_loop(sender, inbox, idempotency_key="k")
    repeat = inbox.publish(producer=sender.agent, idempotency_key="k")
    assert repeat == replace(first, existing=True)


@pytest.mark.parametrize("status", ["quarantined", "completed"])
def test_report_copies_the_hops(inbox: AgentInbox, sender: AgentInbox, status: str) -> None:
    cause = reach(sender, 1, project="q").public_id
    inbox.publish(producer=sender.agent, causation_id=cause, report=frozenset({status}))
    (inbox.ack if status == "completed" else inbox.reject)(inbox.take_one())
    report = sender.take_one("p").json
    assert (report["type"], report["hops"]) == ("delivery_report", 2)
