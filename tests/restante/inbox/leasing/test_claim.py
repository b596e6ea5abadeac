from __future__ import annotations

import random
import secrets
from collections.abc import Sequence
from datetime import datetime, timedelta

import orjson
import pytest

from restante.context import PAGE_BYTES
from restante.errors import CursorGone, NotFound
from restante.inbox.leasing.in_flight import InFlightEstimator
from restante.inbox.state import timers
from restante.lifecycle import State
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import database_now
from tests.restante.snapshot import only_changing, unchanged
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, Tenant, make_tenant, pass_time, set_rules

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("stopped_clock")]


def test_claim_leases_the_event(inbox: AgentInbox, events_by_state: dict[str, bytes]) -> None:
    event = inbox.publish().event_id
    before = inbox.run(database_now)
    with only_changing(inbox.database, event):
        taken = inbox.take_one("p", lease_seconds=90, consumer="laptop")
    row, body = inbox.row(event), taken.json
    assert (row.state, row.consumer, row.claim_generation, row.attempts) == (4, "laptop", 1, 1)
    assert row.claim_expires_at == row.due_at == row.claimed_at + timedelta(seconds=90)
    assert row.first_claimed_at == row.claimed_at >= before
    assert (body["status"], body["claim_generation"], body["attempts"]) == ("claimed", 1, 1)
    assert body["fence"] is None
    assert 89_000 <= body["lease_remaining_ms"] <= 90_000
    ends = datetime.fromisoformat(body["claim_expires_at"]).replace(tzinfo=None)
    assert ends == row.claim_expires_at


def test_claimed_event_is_not_claimed_again(inbox: AgentInbox) -> None:
    published = [inbox.publish().event_id for _ in range(5)]
    first, second, third = inbox.take(limit=2), inbox.take(limit=2), inbox.take(limit=10)
    assert [e.id for e in first + second + third] == published
    with unchanged(inbox.database):
        assert inbox.take() == []


def test_claim_orders_by_priority_then_sequence(inbox: AgentInbox) -> None:
    priorities = [0, 5, -100, 5, 100, 0]
    ids = [inbox.publish(priority=p).event_id for p in priorities]
    order = sorted(range(len(ids)), key=lambda i: (-priorities[i], i))
    assert [e.id for e in inbox.take()] == [ids[i] for i in order]


def test_claim_merges_projects_and_applies_the_project_filter(inbox: AgentInbox) -> None:
    low, high = inbox.publish(project="p"), inbox.publish(project="q", priority=9)
    assert [e.id for e in inbox.take()] == [high.event_id, low.event_id]
    inbox.publish(project="p")
    wanted = inbox.publish(project="q")
    assert [e.id for e in inbox.take("q")] == [wanted.event_id]


@pytest.mark.slow
@pytest.mark.parametrize("limit", [1, 7, 1000])
@pytest.mark.parametrize("priorities", [(0,), (0, 0, 0, 0, 5, -3), range(-100, 101)])
def test_order_across_projects_is_priority_then_sequence(
    database: TestDatabase, limit: int, priorities: Sequence[int]
) -> None:
    inbox = make_tenant(database, *"abcde").agent()
    draw = random.Random(limit)
    drawn = [
        (draw.choice("aaaabbcde"), draw.choice(priorities)) for _ in range(min(30 * limit, 900))
    ]
    published = inbox.publish_many(inbox.publication(project=p, priority=n) for p, n in drawn)
    expected = [
        published[i].event_id for i in sorted(range(len(drawn)), key=lambda i: -drawn[i][1])
    ]
    for start in range(0, len(expected), limit):
        assert [e.id for e in inbox.take(limit=limit)] == expected[start : start + limit]


def test_claim_is_limited_to_the_token_projects(inbox: AgentInbox, tenant: Tenant) -> None:
    inbox.publish(project="q")
    with unchanged(inbox.database):
        claimed = inbox.only("p").claim()
    assert (claimed.events, claimed.claimable) == ([], 0)
    assert len(inbox.only("q").take()) == 1


def test_empty_claim_changes_nothing(inbox: AgentInbox, events_by_state: dict[str, bytes]) -> None:
    with unchanged(inbox.database):
        claimed = inbox.claim("p", claim_id=secrets.token_hex(16))
    assert (claimed.events, claimed.claimable, claimed.reason) == ([], 0, None)


def test_attempts_and_generations_count_every_claim(inbox: AgentInbox) -> None:
    inbox.publish(max_attempts=9)
    for number in (1, 2, 3):
        event = inbox.take_one()
        assert (event.generation, event.json["attempts"]) == (number, number)
        inbox.fail(event)


def test_event_is_claimable_again_after_lease_expiry(inbox: AgentInbox) -> None:
    inbox.publish(backoff=(0.0, 0.0))
    first = inbox.take_one(lease_seconds=10)
    pass_time(inbox.database, 9)
    assert inbox.take() == []
    pass_time(inbox.database, 1)
    (second,) = inbox.take()
    assert (second.id, second.generation) == (first.id, 2)


def test_claimable_count_is_capped_at_100(inbox: AgentInbox) -> None:
    inbox.publish_many(inbox.publication() for _ in range(130))
    assert inbox.claim(limit=10).claimable == 100
    assert inbox.claim(limit=30).claimable == 90
    claimed = inbox.claim(limit=89)
    assert (claimed.claimable, claimed.reason) == (1, None)
    assert 800 <= claimed.next_poll_ms <= 1200


def test_claim_stops_at_the_byte_limit_but_returns_one_event(inbox: AgentInbox) -> None:
    big = b'{"x":"' + b"a" * (PAGE_BYTES // 3) + b'"}'
    for _ in range(4):
        inbox.publish(payload=big)
    assert [len(inbox.take()) for _ in range(2)] == [2, 2]
    inbox.publish(payload=b'{"x":"' + b"a" * PAGE_BYTES + b'"}')
    assert len(inbox.take()) == 1


def test_progress_counts_towards_the_size_of_a_claim(inbox: AgentInbox) -> None:
    for _ in range(2):
        inbox.publish(payload=b'{"x":"' + b"a" * (PAGE_BYTES // 2 - 100) + b'"}')
    first, second = inbox.take()
    inbox.renew(first, progress=b'{"x":"' + b"a" * 1000 + b'"}')
    inbox.release(first)
    inbox.release(second)
    assert [len(inbox.take()) for _ in range(2)] == [1, 1]


def test_paused_agent_claims_nothing(inbox: AgentInbox) -> None:
    inbox.publish()
    inbox.set_limits(paused=True)
    with unchanged(inbox.database):
        claimed = inbox.claim()
    assert (claimed.events, claimed.reason, claimed.claimable) == ([], "paused", 0)
    inbox.set_limits(paused=False)
    assert len(inbox.take()) == 1


def test_claim_respects_max_in_flight(inbox: AgentInbox) -> None:
    set_rules(inbox.database, max_in_flight=4)
    inbox.publish_many(inbox.publication(project=p) for p in "ppppqqqq")
    held = inbox.take(limit=3)
    assert len(inbox.take()) == 1
    with unchanged(inbox.database):
        claimed = inbox.claim()
    assert (claimed.events, claimed.reason, claimed.claimable) == ([], "in_flight", 4)
    inbox.ack(held[0])
    assert len(inbox.take()) == 1
    inbox.set_limits(max_in_flight=6)
    assert inbox.take() == []  # An agent's limit cannot exceed the server's.
    set_rules(inbox.database, max_in_flight=10)
    assert len(inbox.take()) == 2


def test_lowering_max_in_flight_takes_effect_immediately(inbox: AgentInbox) -> None:
    """The new limit applies even if the process has a cached count."""
    inbox.database.context.in_flight = InFlightEstimator(clock=lambda: 0.0)
    inbox.publish_many(inbox.publication() for _ in range(8))
    assert len(inbox.take(limit=1)) == 1
    inbox.set_limits(max_in_flight=2)
    assert len(inbox.take(limit=5)) == 1
    assert inbox.claim().reason == "in_flight"
    inbox.set_limits(max_in_flight=4)
    assert len(inbox.take(limit=5)) == 2


def test_cursor_does_not_filter_claims(inbox: AgentInbox) -> None:
    """A released event is claimable even if it is below the cursor."""
    event = inbox.publish().event_id
    inbox.release(inbox.take_one())
    assert inbox.take_one(after_cursor=1, epoch=inbox.inbox_row().epoch.hex()).id == event


def test_claim_with_invalid_cursor_raises_cursor_gone(inbox: AgentInbox) -> None:
    inbox.publish()
    for members in ({"after_cursor": 2}, {"epoch": "0" * 32, "after_cursor": 0}):
        with unchanged(inbox.database), pytest.raises(CursorGone) as gone:
            inbox.claim(**members)
        body = gone.value.members
        assert (body["reason"], body["lost"]) == ("epoch", None)
        assert (body["head"], body["oldest_cursor"]) == (1, 0)
        assert body["epoch"] == inbox.inbox_row().epoch.hex()


def test_claim_skips_and_expires_an_overdue_event(inbox: AgentInbox) -> None:
    late = inbox.publish(expires_in_seconds=10).event_id
    good = inbox.publish(expires_in_seconds=30).event_id
    pass_time(inbox.database, 10)
    with only_changing(inbox.database, late, good):
        assert inbox.take_one().id == good
    assert inbox.state(late) is State.EXPIRED


def test_claim_skips_expired_event_before_its_timer_runs(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The claim checks expiry under its own lock, because the timer may skip a locked row."""
    late = inbox.publish(expires_in_seconds=10).event_id
    good = inbox.publish(expires_in_seconds=30).event_id
    pass_time(inbox.database, 10)
    monkeypatch.setattr(timers, "run_due", lambda *_, **__: 0)
    with only_changing(inbox.database, good):
        assert [e.id for e in inbox.take()] == [good]
    assert inbox.state(late) is State.CLAIMABLE


def test_claim_does_not_touch_other_inboxes(inbox: AgentInbox, tenant: Tenant, database) -> None:
    for other in (tenant.agent(), make_tenant(database).agent()):
        theirs = other.publish().event_id
        with unchanged(database):
            assert inbox.take() == []
        assert other.state(theirs) is State.CLAIMABLE


def test_claim_without_an_inbox_raises_not_found(tenant: Tenant) -> None:
    inbox = tenant.agent()
    inbox.agent = tenant.principal("service", inbox.agent.scopes)
    with pytest.raises(NotFound):
        inbox.claim()


def test_read_scope_does_not_allow_claims(tenant: Tenant) -> None:
    reader = tenant.agent("p", verbs=[ScopeAction.READ])
    assert reader.agent.allowed_projects(ScopeAction.CLAIM) == ()


def test_claim_returns_the_payload_unchanged(inbox: AgentInbox) -> None:
    inbox.publish(payload=b'{"k":  1}')
    (text,) = inbox.claim().events
    assert orjson.loads(text)["payload"] == {"k": 1}
    assert text.endswith(b'"payload":{"k":  1}}')


@pytest.mark.parametrize(("published", "expected"), [(2, 1), (6, 5)])
def test_probe_also_considers_the_last_events_of_a_long_queue(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch, published: int, expected: int
) -> None:
    monkeypatch.setattr("restante.inbox.leasing.claim.PROBE_CANDIDATES", 2)
    inbox.publish_many(inbox.publication() for _ in range(published))
    for event in inbox.take(limit=2):
        inbox.release(event, delay=0)
    assert inbox.take_one(probe=True).json["sequence_number"] == expected
