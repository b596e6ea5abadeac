"""Keep a record of each lapsed (expired) lease, so that its holder can get the attempt back.

When a lease lapses, the server cannot tell a worker that sleeps from one that has died. It can
afterwards, because only a living process still knows the claim's ID (see `leasing.resume`).

A lapse on the last attempt quarantines the event. If the claim was `resumable`, the sender learns
of that only once the quarantine has lasted: after `REPORT_DELAY`, at the event's expiry time, or
when it is known that the worker will not resume.

A failure that reports a crash is recorded as a lapse too, which nobody can resume. So the lapses say
whether an event has ever lost a lease (see `leasing.lost_leases`).

Lock an event before you change its lapses.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple

from sqlalchemy import delete, func, select, update
from sqlalchemy.orm import Session

from restante.context import MAX_CLAIM_SECONDS
from restante.inbox.events.failures import CONSUMER_LOST_CODE, NO_RESPONSE
from restante.inbox.events.timeline import TimelineKind
from restante.lifecycle import EventRow
from restante.models.inbox import EventHistory, LeaseLapse
from restante.models.types import not_null
from restante.storage.loading import change_rows, insert_many

REPORT_DELAY = timedelta(days=1)
BATCH_SIZE = 200
MAX_RETURNED_ATTEMPTS = 1_000
"""How often an event's run may start over at no cost.

Two closed laptops that each wake every half hour take an event from each other 672 times a week.
"""
CRASH_CODES = (CONSUMER_LOST_CODE, NO_RESPONSE.code, "callback_502")
"""The errors of a restarted worker, a callback's lost connection, and a proxy in front of that."""
_NO_CLAIM = bytes(16)


class Lapse(NamedTuple):
    """A row of `lease_lapse`, which describes the fields."""

    event_id: bytes
    generation: int
    recipient_id: bytes
    claim_ref: bytes
    expired_at: datetime
    recorded_at: datetime
    report_at: datetime | None
    returned: bool = False


def can_resume(row: EventRow) -> bool:
    """Return whether a claimed event's holder may undo its lapse. A claim that hangs must end."""
    leased = not_null(row.due_at) - not_null(row.claimed_at)
    return row.claim_ref is not None and leased.total_seconds() < MAX_CLAIM_SECONDS


def add_lapses(session: Session, events: Iterable[tuple[EventRow, bool]], now: datetime) -> None:
    """Record the lapses of claimed events, each with whether its quarantine is reported later."""
    latest = now + REPORT_DELAY
    values = [
        Lapse(
            row.event_id,
            row.claim_generation,
            row.recipient_id,
            not_null(row.claim_ref),
            expired_at=not_null(row.due_at),
            recorded_at=now,
            report_at=min(latest, row.expires_at or latest) if is_reported_later else None,
        )._asdict()
        for row, is_reported_later in events
        if can_resume(row)
    ]
    insert_many(session, LeaseLapse, values)


def add_crashes(session: Session, events: Iterable[EventRow], now: datetime) -> None:
    """Record that claimed events have failed with one of the `CRASH_CODES`."""
    values = [
        Lapse(row.event_id, row.claim_generation, row.recipient_id, _NO_CLAIM, now, now, None)
        for row in events
    ]
    insert_many(session, LeaseLapse, [lapse._asdict() for lapse in values])


def list_lapses(session: Session, recipient_id: bytes, claim_ref: bytes) -> list[Lapse]:
    """Return the lapses of one claim whose attempts have not been returned."""
    query = select(LeaseLapse.__table__).filter_by(recipient_id=recipient_id, claim_ref=claim_ref)
    return sorted(Lapse(*row) for row in session.execute(query.filter_by(returned=False)))


def count_returned(session: Session, event_id: bytes) -> int:
    """Return how many attempts an event has got back without a new lease since its last redrive."""
    query = select(func.count()).select_from(LeaseLapse)
    return session.scalar(query.filter_by(event_id=event_id, returned=True)) or 0


def close_lapse(session: Session, lapse: Lapse, *, is_counted: bool = False) -> None:
    """Delete a lapse whose holder has come back, or keep it for `count_returned`."""
    statement = update(LeaseLapse).values(returned=True) if is_counted else delete(LeaseLapse)
    session.execute(statement.filter_by(event_id=lapse.event_id, generation=lapse.generation))


def delete_lapses(session: Session, event_ids: Collection[bytes]) -> None:
    """Delete all lapses of these events."""
    if event_ids:
        session.execute(delete(LeaseLapse).where(LeaseLapse.event_id.in_(sorted(event_ids))))


def is_unreported(session: Session, event_id: bytes) -> bool:
    """Return whether an event is in a quarantine that its sender has not been told about."""
    return session.execute(_UNREPORTED.filter_by(event_id=event_id)).first() is not None


def mark_reported(session: Session, event_id: bytes) -> bool:
    """Record that an event's quarantine is being reported. Return False if it already was."""
    statement = update(LeaseLapse).filter_by(event_id=event_id).where(_IS_UNREPORTED)
    return bool(change_rows(session, statement.values(report_at=None)))


def list_overdue(session: Session, now: datetime) -> Sequence[bytes]:
    """Return the ids of one batch of events whose quarantine is due to be reported."""
    query = _UNREPORTED.where(LeaseLapse.report_at <= now).order_by(LeaseLapse.report_at)
    return session.scalars(query).all()


def list_unreported(
    session: Session, recipient_id: bytes, consumer: str | None = None
) -> Sequence[bytes]:
    """Return the ids of one batch of events in an unreported quarantine, of any or one consumer."""
    query = _UNREPORTED.filter_by(recipient_id=recipient_id)
    if consumer is None:
        return session.scalars(query).all()
    entry = select(EventHistory.__table__).filter_by(
        event_id=LeaseLapse.event_id,
        generation=LeaseLapse.generation,
        kind=TimelineKind.LEASE_EXPIRED,
        consumer=consumer,
    )
    return session.scalars(query.where(entry.exists())).all()


_IS_UNREPORTED = LeaseLapse.report_at.is_not(None)
_UNREPORTED = select(LeaseLapse.event_id).where(_IS_UNREPORTED).limit(BATCH_SIZE)
