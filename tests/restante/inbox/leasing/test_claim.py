from __future__ import annotations

import random
import secrets
from collections.abc import Sequence
from datetime import datetime, timedelta

import orjson
import pytest

from restante.context import PAGE_BYTES
from restante.errors import CursorGone, NotFound
from restante.inbox import timers
from restante.inbox.leasing.in_flight import InFlightEstimator
from restante.lifecycle import State
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import database_now
from testkit.factories import Mailbox, Tenant, make_tenant, pass_time, set_rules
from tests.restante.snapshot import only_changing, unchanged
from tests.support.databases import TestDatabase


def test_claim_leases_the_event(mail: Mailbox, gallery: dict[str, bytes]) -> None:
    event = mail.publish().event_id
    before = mail.run(database_now)
    with only_changing(mail.database, event):
        taken = mail.take_one("p", lease_seconds=90, consumer="laptop")
    row, body = mail.row(event), taken.told
    assert (row.state, row.consumer, row.claim_generation, row.attempts) == (4, "laptop", 1, 1)
    assert row.claim_expires_at == row.due_at == row.claimed_at + timedelta(seconds=90)
    assert row.first_claimed_at == row.claimed_at >= before
    assert (body["status"], body["claim_generation"], body["attempts"]) == ("claimed", 1, 1)
    assert body["fence"] is None
    assert 89_000 <= body["lease_remaining_ms"] <= 90_000
    ends = datetime.fromisoformat(body["claim_expires_at"]).replace(tzinfo=None)
    assert ends == row.claim_expires_at


def test_claimed_event_is_not_claimed_again(mail: Mailbox) -> None:
    published = [mail.publish().event_id for _ in range(5)]
    first, second, third = mail.take(limit=2), mail.take(limit=2), mail.take(limit=10)
    assert [e.id for e in first + second + third] == published
    with unchanged(mail.database):
        assert mail.take() == []


def test_claim_orders_by_priority_then_sequence(mail: Mailbox) -> None:
    priorities = [0, 5, -100, 5, 100, 0]
    ids = [mail.publish(priority=p).event_id for p in priorities]
    order = sorted(range(len(ids)), key=lambda i: (-priorities[i], i))
    assert [e.id for e in mail.take()] == [ids[i] for i in order]


def test_claim_merges_projects_and_applies_the_project_filter(mail: Mailbox) -> None:
    low, high = mail.publish(project="p"), mail.publish(project="q", priority=9)
    assert [e.id for e in mail.take()] == [high.event_id, low.event_id]
    mail.publish(project="p")
    wanted = mail.publish(project="q")
    assert [e.id for e in mail.take("q")] == [wanted.event_id]


@pytest.mark.slow
@pytest.mark.parametrize("limit", [1, 7, 1000])
@pytest.mark.parametrize("priorities", [(0,), (0, 0, 0, 0, 5, -3), range(-100, 101)])
def test_order_across_projects_is_priority_then_sequence(
    database: TestDatabase, limit: int, priorities: Sequence[int]
) -> None:
    mail = make_tenant(database, *"abcde").agent()
    draw = random.Random(limit)
    drawn = [
        (draw.choice("aaaabbcde"), draw.choice(priorities)) for _ in range(min(30 * limit, 900))
    ]
    published = mail.publish_many(mail.publication(project=p, priority=n) for p, n in drawn)
    expected = [
        published[i].event_id for i in sorted(range(len(drawn)), key=lambda i: -drawn[i][1])
    ]
    for start in range(0, len(expected), limit):
        assert [e.id for e in mail.take(limit=limit)] == expected[start : start + limit]


def test_claim_is_limited_to_the_token_projects(mail: Mailbox, tenant: Tenant) -> None:
    mail.publish(project="q")
    with unchanged(mail.database):
        claimed = mail.only("p").claim()
    assert (claimed.events, claimed.claimable) == ([], 0)
    assert len(mail.only("q").take()) == 1


def test_empty_claim_changes_nothing(mail: Mailbox, gallery: dict[str, bytes]) -> None:
    with unchanged(mail.database):
        claimed = mail.claim("p", claim_id=secrets.token_hex(16))
    assert (claimed.events, claimed.claimable, claimed.reason) == ([], 0, None)


def test_attempts_and_generations_count_every_claim(mail: Mailbox) -> None:
    mail.publish(max_attempts=9)
    for number in (1, 2, 3):
        event = mail.take_one()
        assert (event.generation, event.told["attempts"]) == (number, number)
        mail.fail(event)


def test_event_is_claimable_again_after_lease_expiry(mail: Mailbox) -> None:
    mail.publish(backoff=(0.0, 0.0))
    first = mail.take_one(lease_seconds=10)
    pass_time(mail.database, 9)
    assert mail.take() == []
    pass_time(mail.database, 1)
    (second,) = mail.take()
    assert (second.id, second.generation) == (first.id, 2)


def test_claimable_count_is_capped_at_100(mail: Mailbox) -> None:
    mail.publish_many(mail.publication() for _ in range(130))
    assert mail.claim(limit=10).claimable == 100
    assert mail.claim(limit=30).claimable == 90
    claimed = mail.claim(limit=89)
    assert (claimed.claimable, claimed.reason) == (1, None)
    assert 800 <= claimed.next_poll_ms <= 1200


def test_claim_stops_at_the_byte_limit_but_returns_one_event(mail: Mailbox) -> None:
    big = b'{"x":"' + b"a" * (PAGE_BYTES // 3) + b'"}'
    for _ in range(4):
        mail.publish(payload=big)
    assert [len(mail.take()) for _ in range(2)] == [2, 2]
    mail.publish(payload=b'{"x":"' + b"a" * PAGE_BYTES + b'"}')
    assert len(mail.take()) == 1


def test_progress_counts_towards_the_size_of_a_claim(mail: Mailbox) -> None:
    for _ in range(2):
        mail.publish(payload=b'{"x":"' + b"a" * (PAGE_BYTES // 2 - 100) + b'"}')
    first, second = mail.take()
    mail.renew(first, progress=b'{"x":"' + b"a" * 1000 + b'"}')
    mail.release(first)
    mail.release(second)
    assert [len(mail.take()) for _ in range(2)] == [1, 1]


def test_paused_agent_claims_nothing(mail: Mailbox) -> None:
    mail.publish()
    mail.set_limits(paused=True)
    with unchanged(mail.database):
        claimed = mail.claim()
    assert (claimed.events, claimed.reason, claimed.claimable) == ([], "paused", 0)
    mail.set_limits(paused=False)
    assert len(mail.take()) == 1


def test_claim_respects_max_in_flight(mail: Mailbox) -> None:
    set_rules(mail.database, max_in_flight=4)
    mail.publish_many(mail.publication(project=p) for p in "ppppqqqq")
    held = mail.take(limit=3)
    assert len(mail.take()) == 1
    with unchanged(mail.database):
        claimed = mail.claim()
    assert (claimed.events, claimed.reason, claimed.claimable) == ([], "in_flight", 4)
    mail.ack(held[0])
    assert len(mail.take()) == 1
    mail.set_limits(max_in_flight=6)
    assert mail.take() == []  # An agent's limit cannot exceed the server's.
    set_rules(mail.database, max_in_flight=10)
    assert len(mail.take()) == 2


def test_lowering_max_in_flight_takes_effect_immediately(mail: Mailbox) -> None:
    """The new limit applies even if the process has a cached count."""
    mail.database.context.in_flight = InFlightEstimator(clock=lambda: 0.0)
    mail.publish_many(mail.publication() for _ in range(8))
    assert len(mail.take(limit=1)) == 1
    mail.set_limits(max_in_flight=2)
    assert len(mail.take(limit=5)) == 1
    assert mail.claim().reason == "in_flight"
    mail.set_limits(max_in_flight=4)
    assert len(mail.take(limit=5)) == 2


def test_cursor_does_not_filter_claims(mail: Mailbox) -> None:
    """A released event is claimable even if it is below the cursor."""
    event = mail.publish().event_id
    mail.release(mail.take_one())
    assert mail.take_one(after_cursor=1, epoch=mail.inbox_row().epoch.hex()).id == event


def test_claim_with_invalid_cursor_raises_cursor_gone(mail: Mailbox) -> None:
    mail.publish()
    for members in ({"after_cursor": 2}, {"epoch": "0" * 32, "after_cursor": 0}):
        with unchanged(mail.database), pytest.raises(CursorGone) as gone:
            mail.claim(**members)
        body = gone.value.members
        assert (body["reason"], body["lost"]) == ("epoch", None)
        assert (body["head"], body["oldest_cursor"]) == (1, 0)
        assert body["epoch"] == mail.inbox_row().epoch.hex()


def test_claim_skips_and_expires_an_overdue_event(mail: Mailbox) -> None:
    late = mail.publish(expires_in_seconds=10).event_id
    good = mail.publish(expires_in_seconds=30).event_id
    pass_time(mail.database, 10)
    with only_changing(mail.database, late, good):
        assert mail.take_one().id == good
    assert mail.state(late) is State.EXPIRED


def test_claim_skips_expired_event_before_its_timer_runs(
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The claim checks expiry under its own lock, because the timer may skip a locked row."""
    late = mail.publish(expires_in_seconds=10).event_id
    good = mail.publish(expires_in_seconds=30).event_id
    pass_time(mail.database, 10)
    monkeypatch.setattr(timers, "run_due", lambda *_, **__: 0)
    with only_changing(mail.database, good):
        assert [e.id for e in mail.take()] == [good]
    assert mail.state(late) is State.CLAIMABLE


def test_claim_does_not_touch_other_inboxes(mail: Mailbox, tenant: Tenant, database) -> None:
    for other in (tenant.agent(), make_tenant(database).agent()):
        theirs = other.publish().event_id
        with unchanged(database):
            assert mail.take() == []
        assert other.state(theirs) is State.CLAIMABLE


def test_claim_without_an_inbox_raises_not_found(tenant: Tenant) -> None:
    mail = tenant.agent()
    mail.agent = tenant.principal("service", mail.agent.scopes)
    with pytest.raises(NotFound):
        mail.claim()


def test_read_scope_does_not_allow_claims(tenant: Tenant) -> None:
    reader = tenant.agent("p", verbs=[ScopeAction.READ])
    assert reader.agent.allowed_projects(ScopeAction.CLAIM) == ()


def test_claim_returns_the_payload_unchanged(mail: Mailbox) -> None:
    mail.publish(payload=b'{"k":  1}')
    (text,) = mail.claim().events
    assert orjson.loads(text)["payload"] == {"k": 1}
    assert text.endswith(b'"payload":{"k":  1}}')
