"""A group of settle-and-claim requests shares one transaction, and each keeps its own outcome."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import pytest

from restante.errors import CursorGone, NotFound, StaleClaim
from restante.inbox.events.lookup import (
    RowWithPayload,
    get_event,
)
from restante.inbox.leasing.exchange import settle_and_claim
from restante.inbox.leasing.settle import Ack, Release
from restante.inbox.state.timers import MAX_IN_GROUP
from restante.lifecycle import State
from restante.storage.group_commit import GroupCommitter, RunSeparately
from tests.restante.snapshot import unchanged
from tests.support.factories import AgentInbox, Event, Tenant, make_tenant, pass_time
from tests.support.groups import exchange_request, run_group

pytestmark = pytest.mark.quick

CLAIM_ID = "0123456789abcdef"


def events_of(outcome: Any) -> list[Event]:
    return [Event.of(text) for text in outcome.claimed.events]


def ids_of(outcomes: list[Any]) -> list[list[bytes]]:
    return [[event.id for event in events_of(outcome)] for outcome in outcomes]


def ack(event: Event, result: bytes | None = None) -> Ack:
    return Ack(event.id, event.generation, result)


def test_claims_on_one_inbox_divide_its_events_in_order(inbox: AgentInbox) -> None:
    a, b, c, d = (inbox.publish().event_id for _ in range(4))
    group = [exchange_request(inbox, limit=limit) for limit in (1, 2, 5, 1)]
    assert ids_of(run_group(inbox, settle_and_claim, *group)) == [[a], [b, c], [d], []]


def test_claims_on_overlapping_projects_get_different_events(inbox: AgentInbox) -> None:
    both = make_tenant(inbox.database, "p", "q").agent("p", "q")
    a, b, c = (both.publish(project=slug).event_id for slug in "ppq")
    group = [exchange_request(both.only("p")), exchange_request(both, limit=5)]
    assert ids_of(run_group(inbox, settle_and_claim, *group)) == [[a], [b, c]]


def test_each_claim_keeps_its_consumer_lease_and_claim_id(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    other = tenant.agent()
    claims = [(inbox, "one", 10), (inbox, "it's 100%", 20), (other, "one", 30)]
    for recipient, _, _ in claims:
        recipient.publish()
    group = [
        exchange_request(recipient, consumer=consumer, lease_seconds=seconds, claim_id=CLAIM_ID)
        for recipient, consumer, seconds in claims
    ]
    outcomes = run_group(inbox, settle_and_claim, *group)
    for (recipient, consumer, seconds), outcome in zip(claims, outcomes, strict=True):
        (event,) = events_of(outcome)
        assert [e.id for e in recipient.take(consumer=consumer, claim_id=CLAIM_ID)] == [event.id]
        row = recipient.row(event.id)
        assert row.consumer == consumer
        assert (row.claim_expires_at - row.claimed_at).total_seconds() == seconds
        shown = datetime.fromisoformat(event.json["claim_expires_at"]).replace(tzinfo=None)
        assert abs((shown - row.claim_expires_at).total_seconds()) < 0.001


def test_each_ack_keeps_its_own_result(inbox: AgentInbox, tenant: Tenant) -> None:
    inboxes, results = [inbox, tenant.agent(), inbox], [b'"a"', b'{"b":1}', None]
    for recipient in inboxes:
        recipient.publish()
    held = [recipient.take_one() for recipient in inboxes]
    cases = list(zip(inboxes, held, results, strict=True))
    run_group(inbox, settle_and_claim, *(exchange_request(i, ack(e, r)) for i, e, r in cases))
    for recipient, event, result in cases:
        stored = recipient.run(
            lambda session, event=event: get_event(session, event.id, RowWithPayload)
        )
        assert (stored.state, stored.row.result, stored.row.payload) == (
            State.COMPLETED,
            result,
            None,
        )


def test_agent_cannot_settle_the_event_of_another_agent_in_its_group(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    other = tenant.agent()
    inbox.publish()
    inbox.publish()
    first, second = inbox.take()
    group = [exchange_request(inbox, ack(first), limit=0), exchange_request(other, ack(second))]
    own, foreign = run_group(inbox, settle_and_claim, *group)
    assert (own.settled[0]["status"], type(foreign.settled[0])) == ("completed", NotFound)
    assert inbox.state(second.id) is State.CLAIMED


def test_requests_that_settle_the_same_event_are_separated(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one()
    release = Release(event.id, event.generation)
    with unchanged(inbox.database), pytest.raises(RunSeparately):
        run_group(
            inbox,
            settle_and_claim,
            exchange_request(inbox, ack(event)),
            exchange_request(inbox, release),
        )


def test_claim_gets_the_next_event_of_the_key_that_was_just_acked(inbox: AgentInbox) -> None:
    _, second = (inbox.publish(ordering_key="k").event_id for _ in range(2))
    request = exchange_request(inbox, ack(inbox.take_one()))
    assert ids_of(run_group(inbox, settle_and_claim, request)) == [[second]]


def test_acks_make_room_and_claims_share_the_in_flight_limit(inbox: AgentInbox) -> None:
    inbox.set_limits(max_in_flight=2)
    for _ in range(5):
        inbox.publish()
    first, _ = inbox.take()
    group = [exchange_request(inbox, ack(first), limit=3), exchange_request(inbox)]
    one, two = run_group(inbox, settle_and_claim, *group)
    assert (len(one.claimed.events), one.claimed.reason) == (1, None)
    assert (two.claimed.events, two.claimed.reason) == ([], "in_flight")


def test_settlements_stand_although_their_claim_fails(inbox: AgentInbox, tenant: Tenant) -> None:
    other = tenant.agent()
    inbox.publish()
    waiting = other.publish().event_id
    event = inbox.take_one()
    group = [exchange_request(inbox, ack(event), after_cursor=99), exchange_request(other)]
    gone, served = run_group(inbox, settle_and_claim, *group)
    assert (type(gone.claimed.error), inbox.state(event.id)) == (CursorGone, State.COMPLETED)
    assert ids_of([served]) == [[waiting]]


def test_due_timers_run_in_every_inbox_of_the_group(inbox: AgentInbox, tenant: Tenant) -> None:
    inboxes = [inbox, tenant.agent(), tenant.agent()]
    published = [[recipient.publish(delay_seconds=5).event_id] for recipient in inboxes]
    pass_time(inbox.database, 6)
    assert ids_of(run_group(inbox, settle_and_claim, *map(exchange_request, inboxes))) == published


def test_repeat_replays_its_acks_and_claims_nothing_new(inbox: AgentInbox) -> None:
    for _ in range(4):
        inbox.publish()
    done, returned = inbox.take(limit=2)
    release = Release(returned.id, returned.generation)
    request = exchange_request(inbox, ack(done), release, claim_id=CLAIM_ID)
    committer = GroupCommitter(inbox.database)
    first: Any = committer.run(settle_and_claim, request)
    with unchanged(inbox.database):
        repeat: Any = committer.run(settle_and_claim, request)
    assert ids_of([first, repeat]) == [[returned.id]] * 2
    assert (repeat.settled[0], type(repeat.settled[1])) == (first.settled[0], StaleClaim)


@pytest.mark.parametrize("timers", ["leases", "scheduled"])
def test_inbox_with_many_due_timers_runs_them_outside_the_group(
    inbox: AgentInbox, timers: str
) -> None:
    delay = 5 if timers == "scheduled" else None
    inbox.publish_many(
        [inbox.publication(delay_seconds=delay, backoff=(0, 0))] * (MAX_IN_GROUP + 1)
    )
    inbox.take(lease_seconds=5)
    pass_time(inbox.database, 6)
    with unchanged(inbox.database), pytest.raises(RunSeparately):
        run_group(inbox, settle_and_claim, exchange_request(inbox))
    outcome = GroupCommitter(inbox.database).run(settle_and_claim, exchange_request(inbox, limit=9))
    assert len(events_of(outcome)) == MAX_IN_GROUP + 1


def test_claims_with_the_same_claim_id_are_separated(inbox: AgentInbox) -> None:
    request = exchange_request(inbox, claim_id=CLAIM_ID)
    with pytest.raises(RunSeparately):
        run_group(inbox, settle_and_claim, request, request)
