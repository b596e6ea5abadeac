"""Check the guarantees of a single inbox. The checks advance the database clock instead of waiting."""

from __future__ import annotations

import json
from datetime import timedelta
from typing import Any

from restante.errors import StaleClaim
from restante.inbox.events.failures import Failure
from restante.inbox.leasing.settle import Ack, Release
from restante.inbox.state import retention, timers
from restante.notifications.tailer import NotificationPruner
from restante.quarantine import redrive
from restante_server.jobs.base import Job
from restante_server.jobs.cleanup import delete_expired_rows
from restante_server.jobs.retention import apply_retention
from restante_server.leak_test.sandbox import Sandbox, SandboxEvent, SandboxInbox, expect

TEST_FAILURE = Failure("leak_test", "The leak test failed this event on purpose.")
DAYS_PAST_RETENTION = 40
_SINGLE_ATTEMPT: dict[str, Any] = {"max_attempts": 1, "backoff": (0.0, 0.0)}


def check_ordered_polling(sandbox: Sandbox) -> str:
    """Check that a cursor reader gets every event once and in order, even after acks."""
    inbox, rng = sandbox.create_inbox(), sandbox.rng
    ids = [
        inbox.publish(
            priority=rng.randint(-5, 5), ordering_key=rng.choice([None, "a", "b"])
        ).event_id
        for _ in range(30)
    ]
    for event in inbox.claim(limit=5):
        inbox.settle(Ack(event.id, event.generation))
    numbers: list[int] = []
    cursor = 0
    for _ in range(len(ids)):
        page = inbox.read_page(cursor, rng.randint(1, 7))
        numbers += [json.loads(text)["sequence_number"] for text in page.events]
        expect(
            not numbers or page.next_cursor >= numbers[-1],
            "next_cursor is lower than the last sequence number of its page",
        )
        cursor = page.next_cursor
        if not page.has_more:
            break
    expect(
        numbers == list(range(1, len(ids) + 1)),
        f"a reader expected sequence numbers 1 to {len(ids)}, but got {numbers}",
    )
    expect([row.event_id for row in inbox.rows()] == ids, "the events are not in commit order")
    return f"a reader got each of {len(ids)} events once, in order"


def check_stale_claims(sandbox: Sandbox) -> str:
    """Check that a consumer cannot settle an event after losing its lease."""
    inbox = sandbox.create_inbox()
    inbox.publish(backoff=(0.0, 0.0))
    stale = _claim_one(inbox)
    _advance_clock(sandbox, seconds=61)
    current = _claim_one(inbox)
    expect(
        current.generation == stale.generation + 1,
        "a second claim did not increase claim_generation by one",
    )
    before = inbox.rows()
    for settlement in (
        Ack(stale.id, stale.generation),
        Release(stale.id, stale.generation, error=TEST_FAILURE),
    ):
        name = type(settlement).__name__.lower()
        expect(_is_stale(inbox, settlement), f"a stale {name} was accepted")
        expect(inbox.rows() == before, f"a stale {name} changed the event")
    first = inbox.settle(Ack(current.id, current.generation))
    expect(
        inbox.settle(Ack(current.id, current.generation)) == first,
        "a repeated ack returned a different result",
    )
    expect(
        _is_stale(inbox, Ack(stale.id, stale.generation)),
        "a stale ack was accepted after the event was completed",
    )
    return "stale claims are rejected, and a repeated ack returns the same result"


def check_poison_threshold(sandbox: Sandbox) -> str:
    """Check that a failing event is quarantined at its attempt limit and blocks no others."""
    inbox, max_attempts = sandbox.create_inbox(), sandbox.rng.randint(2, 5)
    poison = _publish_poison(inbox, max_attempts=max_attempts)
    good = inbox.publish(priority=-1).event_id
    for number in range(1, max_attempts + 1):
        event = _claim_one(inbox)
        expect(event.id == poison, "a failed event was not delivered again")
        if number % 2:
            inbox.settle(Release(event.id, event.generation, 0.0, TEST_FAILURE))
        else:
            _advance_clock(sandbox, seconds=61)
            inbox.run(lambda session: timers.run_due(session, inbox.agent.id))
    fields = inbox.read(poison)
    expect(
        fields["status"] == "quarantined" and fields["attempts"] == max_attempts,
        f"the event is {fields['status']} after {fields['attempts']} failed attempts, with "
        f"max_attempts={max_attempts}",
    )
    expect(
        [e.id for e in inbox.claim(limit=10)] == [good],
        "a quarantined event was delivered, or it blocked the next event",
    )
    return f"an event was quarantined after {max_attempts} attempts, and the next one was delivered"


def check_redrive(sandbox: Sandbox) -> str:
    """Check that a redrive keeps an event's id, number, keys and payload, and advances its generation."""
    inbox = sandbox.create_inbox()
    key = f"key-{sandbox.rng.getrandbits(32):08x}"
    event_id = _publish_poison(inbox, max_attempts=1, ordering_key="k", idempotency_key=key)
    failed = _claim_one(inbox)
    inbox.settle(Release(failed.id, failed.generation, 0.0, TEST_FAILURE))
    before = inbox.read(event_id)
    expect(
        before["status"] == "quarantined",
        f"the event is {before['status']} after its only attempt, not quarantined",
    )
    inbox.run(
        lambda session: redrive.redrive(
            session, sandbox.tenant_id, event_id, actor="leak_test", reason="leak test"
        )
    )
    after = inbox.read(event_id)
    same = ("event_id", "sequence_number", "ordering_key", "ordering_sequence", "type")
    changed = [name for name in same if before[name] != after[name]]
    expect(not changed, f"a redrive changed {', '.join(changed)}")
    expect(
        (after["status"], after["redriven"], after["attempts"]) == ("pending", True, 0),
        "a redrive did not reset the event to pending with zero attempts",
    )
    reclaimed = _claim_one(inbox)
    expect(reclaimed.id == event_id, "a redriven event was not delivered")
    expect(reclaimed.fields["payload"] == {"poison": 1}, "a redrive changed the payload")
    expect(
        reclaimed.generation == failed.generation + 1,
        "claim_generation did not increase by one after a redrive",
    )
    expect(
        reclaimed.fields["fence"] > failed.fields["fence"],
        "the fence did not increase after a redrive",
    )
    expect(
        _is_stale(inbox, Ack(failed.id, failed.generation)),
        "a claim from before the redrive could acknowledge the event",
    )
    inbox.settle(Ack(reclaimed.id, reclaimed.generation))
    repeated = inbox.publish(
        payload=b'{"poison":1}', ordering_key="k", idempotency_key=key, **_SINGLE_ATTEMPT
    )
    expect(repeated.event_id == event_id, "the idempotency key no longer matched after a redrive")
    return "a redrive keeps the ID, sequence number, keys and payload, and invalidates old claims"


def check_quarantine_is_kept(sandbox: Sandbox) -> str:
    """Check that retention and cleanup leave quarantined events unchanged."""
    inbox = sandbox.create_inbox()
    inbox.publish(priority=1)
    poison = _publish_poison(inbox, max_attempts=1)
    for event in inbox.claim(limit=2):
        if event.id == poison:
            inbox.settle(Release(event.id, event.generation, 0.0, TEST_FAILURE))
        else:
            inbox.settle(Ack(event.id, event.generation))
    before = inbox.read(poison)
    _advance_clock(sandbox, days=DAYS_PAST_RETENTION)
    for _ in range(3):
        inbox.run(lambda session: retention.advance_oldest_cursor(session, inbox.agent.id))
        inbox.run(lambda session: retention.archive(session, inbox.agent.id))
    job = Job(sandbox.database, "leak_test", 0)
    apply_retention(job)
    delete_expired_rows(job, NotificationPruner())
    rows = inbox.rows()
    expect(
        [row.event_id for row in rows] == [poison],
        "retention did not keep exactly the quarantined event",
    )
    expect(inbox.read(poison) == before, "retention changed a quarantined event")
    return (
        f"after {DAYS_PAST_RETENTION} days, retention archived a completed event and kept a "
        "quarantined one"
    )


def _publish_poison(inbox: SandboxInbox, *, max_attempts: int, **overrides: Any) -> bytes:
    retry_options = {"max_attempts": max_attempts, "backoff": (0.0, 0.0)}
    return inbox.publish(payload=b'{"poison":1}', **retry_options, **overrides).event_id


def _claim_one(inbox: SandboxInbox) -> SandboxEvent:
    events = inbox.claim()
    expect(len(events) == 1, f"a claim for one event returned {len(events)}")
    return events[0]


def _is_stale(inbox: SandboxInbox, settlement: Ack | Release) -> bool:
    try:
        inbox.settle(settlement)
    except StaleClaim:
        return True
    return False


def _advance_clock(sandbox: Sandbox, **duration: float) -> None:
    sandbox.database.clock_offset += timedelta(**duration)
