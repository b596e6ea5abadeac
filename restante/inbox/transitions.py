"""Where an event goes when its claim, or its waiting, ends. On rows and keys that are locked."""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.context import context
from restante.inbox import failures, ordering, reports
from restante.inbox.envelope import Options
from restante.inbox.failures import Failure, Kind
from restante.inbox.ordering import Key, KeyName
from restante.inbox.rows import EndingEvent, LockedEvent, change, content_of
from restante.instrumentation import What, observe
from restante.lifecycle import ClaimEnd, Gate, backoff_ceiling
from restante.notifications.notify import ring
from restante.storage.mysql.statements import not_null
from restante.storage.tables.accounts import project
from restante.storage.tables.inbox import agent_inbox
from restante.storage.transaction import TransactionLocal, before_commit

# MERGED restante/inbox/ends
# Whom the end of a work assignment concerns: told in its transaction, before the commit.
#
# The inbox knows no assignments; who keeps them listens through `EngineContext.on_finished`.

_ENDS: TransactionLocal[list[Ended]] = TransactionLocal()


@dataclass(frozen=True, slots=True)
class Ended:
    """An event that is completed, cancelled, expired or in quarantine. `result`: JSON, of its ack."""

    event_id: bytes
    state: Gate
    result: bytes | None = None
    reason: str | None = None


def tell_end(
    session: Session,
    row: EndingEvent,
    state: Gate,
    *,
    result: bytes | None = None,
    reason: str | None = None,
) -> None:
    """Tell of the end of `row`'s event, if it is a work assignment."""
    if row.claim_only and context(session).on_finished is not None:
        _ENDS.setdefault(session, []).append(Ended(row.event_id, state, result, reason))
        before_commit(session, _tell)


def _tell(session: Session) -> None:
    if (listener := context(session).on_finished) is not None:
        listener(session, _ENDS.pop(session) or [])


# MERGED restante/inbox/ending

Keys = Mapping[KeyName, Key]


class Landed(NamedTuple):
    """Where an event is now."""

    state: Gate
    not_before: datetime | None = None


LOCKED = (
    agent_inbox.c.recipient_id,
    agent_inbox.c.sequence_number,
    agent_inbox.c.event_id,
    agent_inbox.c.project_id,
    agent_inbox.c.state,
    agent_inbox.c.attempts,
    agent_inbox.c.max_attempts,
    agent_inbox.c.releases,
    agent_inbox.c.claim_generation,
    agent_inbox.c.claim_expires_at,
    agent_inbox.c.claimed_at,
    agent_inbox.c.claim_ended_by,
    agent_inbox.c.consumer,
    agent_inbox.c.key_hash,
    agent_inbox.c.fence_base,
    agent_inbox.c.available_at,
    agent_inbox.c.first_claimed_at,
    agent_inbox.c.not_before,
    agent_inbox.c.expires_at,
    agent_inbox.c.due_at,
    agent_inbox.c.finished_at,
    agent_inbox.c.cancel_requested,
    agent_inbox.c.redriven,
    agent_inbox.c.claim_only,
)
"""The columns of a row that its end needs."""


def key_name(row: EndingEvent) -> KeyName:
    """The name of the ordering key of a row that has one."""
    return (row.recipient_id, row.project_id, not_null(row.key_hash))


def leave_key(session: Session, row: EndingEvent, keys: Keys) -> None:
    """The row no longer stands in its ordering key, if it has one."""
    if row.key_hash is None:
        return
    fence = None if row.fence_base is None else row.fence_base + row.claim_generation
    ordering.leave(session, keys[key_name(row)], row.sequence_number, fence=fence)


def finish(
    session: Session, row: LockedEvent, state: Gate, now: datetime, keys: Keys, *, reason: str
) -> Landed:
    """Cancelled or expired: final, reported where its producer asked for it."""
    _set(session, row, state=state, finished_at=now)
    leave_key(session, row, keys)
    reports.report(session, row, state, now, reason=reason)
    tell_end(session, row, state, reason=reason)
    return Landed(state)


def cancel(session: Session, row: LockedEvent, now: datetime, keys: Keys) -> Landed:
    """The claim of an event whose cancel was asked for has ended otherwise than by ack."""
    return finish(session, row, Gate.CANCELLED, now, keys, reason="cancel_requested")


def quarantine(
    session: Session, row: LockedEvent, failure: Failure, now: datetime, keys: Keys, *, reason: str
) -> Landed:
    """Set the event aside, with why. Its key goes on, unless its project holds it."""
    observe(session, What.QUARANTINED, reason, recipient_id=row.recipient_id)
    _set(session, row, state=Gate.QUARANTINED, claim_ended_by=_ended_by(failure))
    failures.record(session, row, failure, now, quarantine_reason=reason)
    failures.note(
        session,
        row.event_id,
        Kind.QUARANTINED,
        now,
        generation=row.claim_generation,
        consumer=row.consumer,
        reason=reason,
    )
    if row.key_hash is not None and not _holds(session, row.project_id):
        leave_key(session, row, keys)
    reports.report(session, row, Gate.QUARANTINED, now, reason=reason)
    tell_end(session, row, Gate.QUARANTINED, reason=reason)
    return Landed(Gate.QUARANTINED)


def fail(
    session: Session,
    row: LockedEvent,
    failure: Failure,
    now: datetime,
    keys: Keys,
    *,
    delay: timedelta | None = None,
    since: datetime | None = None,
) -> Landed:
    """An attempt has failed → where the event is now. The wait counts from `since`, or now."""
    cause = "lease_expired" if failure is failures.LEASE_OVER else "released"
    observe(session, What.ATTEMPT_FAILED, cause)
    if row.cancel_requested:
        return cancel(session, row, now, keys)
    if row.attempts >= row.max_attempts:
        return quarantine(session, row, failure, now, keys, reason="attempts_exhausted")
    failures.record(session, row, failure, now)
    if row.expires_at is not None and row.expires_at <= now:
        return finish(session, row, Gate.EXPIRED, now, keys, reason="expires_at")
    if delay is None:
        options = Options.load(content_of(session, row).options)
        most = backoff_ceiling(row.attempts, options.backoff_base, options.backoff_max)
        delay = most * random.random()  # noqa: S311 - jitter, not a secret
    return wait(
        session,
        row,
        now,
        until=(since or now) + delay,
        releases=0,
        claim_ended_by=_ended_by(failure),
    )


def wait(
    session: Session, row: LockedEvent, now: datetime, *, until: datetime | None, **columns: Any
) -> Landed:
    """Pending again: at once, or delayed `until` then. A delayed head keeps its key."""
    delayed = until is not None and until > now
    state = Gate.DELAYED if delayed else Gate.CLAIMABLE
    timers = [t for t in (until if delayed else None, row.expires_at) if t is not None]
    _set(
        session,
        row,
        state=state,
        not_before=until if delayed else None,
        due_at=min(timers, default=None),
        **columns,
    )
    if state is Gate.CLAIMABLE:
        ring(session, row.recipient_id, row.project_id)
    return Landed(state, until if delayed else None)


def _ended_by(failure: Failure) -> ClaimEnd:
    return ClaimEnd.LEASE_OVER if failure is failures.LEASE_OVER else ClaimEnd.GIVEN_BACK


def _set(session: Session, row: LockedEvent, **columns: Any) -> None:
    """Write a row that has left its claim."""
    values = {"claim_expires_at": None, "consumer": None, "due_at": None, **columns}
    change(session, row, values)


def _holds(session: Session, project_id: bytes) -> bool:
    found = session.connection().execute(
        select(project.c.on_quarantine).where(project.c.project_id == project_id)
    )
    return found.scalar() == "hold"
