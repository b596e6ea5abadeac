"""Record an event's last failure, with a signature that groups failures with the same cause."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any, NamedTuple

import orjson
from sqlalchemy import bindparam, case, delete, select, update
from sqlalchemy.orm import Session

from restante.ids import Prefix, encode_id
from restante.inbox.events.error_masks import mask_ids, mask_variables
from restante.inbox.events.error_text import clean_error, parse_error, shorten_error
from restante.inbox.events.publication import NewEvent
from restante.inbox.events.timeline import (
    MAY_HAVE_HAD_EFFECT,
    TimelineEntry,
    TimelineKind,
    add_entries,
)
from restante.instrumentation import EngineMetric, MetricSource, record_metric
from restante.lifecycle import FINAL_STATES, RELEASE_LOOP, LockedEvent, State
from restante.models.inbox import EventFailure
from restante.storage.clock import format_timestamp
from restante.storage.lookups import load_tenant_ids
from restante.storage.statements import BulkInsert, BulkUpdate

LOOP_REASON = "loop"
MAX_MESSAGE_LENGTH = 2_000
MAX_CODE_LENGTH = 128
MAX_TRACE_BYTES = 16 * 1024
_COMPARED_LENGTH = 300


class FailureOutcome(StrEnum):
    """What the consumer knows about the side effects of a failed attempt."""

    NONE = "none"
    UNKNOWN = "unknown"
    FAILED = "failed"


@dataclass(slots=True)
class Failure:
    """Why an attempt failed. The event's sender cannot read `trace` and `reference`.

    Creating a failure parses its text, which can take milliseconds. Do that before the transaction.

    Attributes:
        reference: Another system's ID for what the attempt may have done.
        short_message: The message as it is stored.
        cause: The code, and the normalized message and trace.
    """

    code: str
    message: str
    outcome: FailureOutcome = FailureOutcome.UNKNOWN
    trace: str | None = field(default=None, repr=False)
    reference: str | None = None
    short_message: str = field(init=False, repr=False)
    cause: str = field(init=False, repr=False)

    def __post_init__(self) -> None:
        self.short_message = shorten_error(self.message, MAX_MESSAGE_LENGTH)
        self.cause = f"{self.code}\0{normalize_message(self.message)}"
        # A program's log differs on each run, so only a stack trace or a single line counts.
        if self.trace and ("\n" not in self.trace.strip() or parse_error(self.trace).is_trace):
            self.cause += "\0" + normalize_message(self.trace)


def describe_release_loop(releases: int) -> Failure:
    """Return the failure of an event that was released too often."""
    message = f"The event was released {releases} times in a row."
    return Failure(RELEASE_LOOP, message, FailureOutcome.NONE)


def is_loop_rejection(code: str | None, message: str | None) -> bool:
    """Return whether an agent rejected an event because the loop limit stopped its own question."""
    return code == "rejected" and (message or "").partition(":")[0] == LOOP_REASON


def normalize_message(message: str) -> str:
    """Reduce a message to the text that failures with the same cause share.

    For a stack trace, that is its exceptions and the place that raised the last of them. The other
    frames, and any output around the trace, do not count.
    """
    parsed = parse_error(message)
    others = parsed.related if parsed.is_trace else [clean_error(message)]
    masked = map(mask_variables, dict.fromkeys((parsed.summary, *others)))
    # The middle of a long message may have been cut out, at a different place each time.
    parts = [text[:_COMPARED_LENGTH] + text[-_COMPARED_LENGTH:] for text in masked]
    # Quoted text in a line of source code is not a variable.
    return "\0".join((*dict.fromkeys(parts), mask_ids(parsed.origin)))


def compute_signature(event_type: str, failure: Failure) -> str:
    """Hash the event type and the failure's cause to 32 hex digits."""
    return hashlib.sha256(f"{event_type}\0{failure.cause}".encode()).hexdigest()[:32]


LEASE_EXPIRED = Failure("lease_expired", "The lease expired before the event was settled.")
NO_RESPONSE = Failure(
    "callback_no_response",
    "The callback endpoint sent no valid response, or its proxy stopped waiting for one.",
)
CONSUMER_LOST_CODE = "consumer_lost"
"""The code with which a restarted worker fails the events that it held when it crashed."""
ABANDONED_BY = "callback:unanswered"
"""The consumer of a lease that a callback has given up. It expires with `NO_RESPONSE`."""


class FailedEvent(NamedTuple):
    """An event and its failure.

    Attributes:
        quarantine_reason: Set if the failure puts the event in quarantine.
        may_be_undone: The failure does not replace an earlier one, unless it quarantines the event.
    """

    event: LockedEvent | NewEvent
    failure: Failure
    attempt: int
    quarantine_reason: str | None
    may_be_undone: bool = False


def save_failures(session: Session, failed: Sequence[FailedEvent], now: datetime) -> None:
    """Save the last failures of locked or new events, and count those that enter quarantine."""
    if not failed:
        return
    saved = []
    event_ids = [item.event.event_id for item in failed if item.attempt]
    found = session.execute(_FIND_FAILURES, {"events": event_ids}) if event_ids else ()
    known = {row.event_id: row.superseded_by for row in found}
    recipient_ids = list({item.event.recipient_id for item in failed})
    tenant_ids = load_tenant_ids(session, recipient_ids)
    for event, failure, attempt, quarantine_reason, may_be_undone in failed:
        if may_be_undone and not quarantine_reason and event.event_id in known:
            continue
        values = {
            "event_id": event.event_id,
            "tenant_id": tenant_ids[event.recipient_id],
            "recipient_id": event.recipient_id,
            "project_id": event.project_id,
            **_build_columns(event, failure, now),
            "attempt": attempt,
            "quarantined_at": now if quarantine_reason else None,
            "quarantine_reason": quarantine_reason,
            "superseded_by": known.get(event.event_id),
        }
        saved.append(tuple(values[name] for name in _COLUMN_NAMES))
        if quarantine_reason:
            source = MetricSource(event.recipient_id, event.project_id, now)
            record_metric(session, EngineMetric.QUARANTINED, quarantine_reason, source=source)
    _SAVE.defer(session, saved)


def save_late_failure(
    session: Session, event: LockedEvent, failure: Failure, now: datetime
) -> None:
    """Save the failure of a run that had lost its lease. In quarantine, it replaces only a lapse."""
    if event.state == State.QUARANTINED:
        lapse = update(EventFailure).filter_by(event_id=event.event_id, code=LEASE_EXPIRED.code)
        session.execute(lapse.values(_build_columns(event, failure, now)))
    elif event.state not in FINAL_STATES:
        attempt = event.attempts - 1 if event.state == State.CLAIMED else event.attempts
        save_failures(session, [FailedEvent(event, failure, attempt, None)], now)


def _build_columns(
    event: LockedEvent | NewEvent, failure: Failure, now: datetime
) -> dict[str, Any]:
    return {
        "code": failure.code[:MAX_CODE_LENGTH],
        "message": failure.short_message,
        "outcome": failure.outcome,
        "trace": failure.trace or None,
        "failed_at": now,
        "failure_signature": compute_signature(orjson.loads(event.envelope)["type"], failure),
    }


def record_quarantined(
    session: Session, events: Sequence[tuple[NewEvent, Failure]], now: datetime, reason: str
) -> None:
    """Save the failures and first timeline entries of new events that start in quarantine."""
    save_failures(session, [FailedEvent(event, why, 0, reason) for event, why in events], now)
    kind = TimelineKind.QUARANTINED
    add_entries(
        session, [TimelineEntry(e.event_id, kind, 0, reason=reason) for e, _ in events], now
    )


def leave_quarantine(session: Session, event_ids: Iterable[bytes]) -> None:
    """Mark events as no longer quarantined, and keep their failure records."""
    _LEAVE_QUARANTINE.defer(session, [((event_id,), ()) for event_id in event_ids])


def delete_lapse_failure(session: Session, event_id: bytes, failed_at: datetime) -> None:
    """Delete an event's last failure if it is the lapse of that time.

    The row stays if it also records that the event is in quarantine or has been replaced.
    """
    session.execute(
        delete(EventFailure).filter_by(
            event_id=event_id,
            code=LEASE_EXPIRED.code,
            failed_at=failed_at,
            quarantined_at=None,
            superseded_by=None,
        )
    )


def mark_superseded(session: Session, event_id: bytes, replacement_id: bytes) -> None:
    """Record the event that replaces a quarantined one."""
    session.execute(
        update(EventFailure).filter_by(event_id=event_id).values(superseded_by=replacement_id)
    )


def find_superseded_by(session: Session, event_id: bytes) -> bytes | None:
    """Return the id of the event that replaced this one, or None."""
    query = select(EventFailure.superseded_by).filter_by(event_id=event_id)
    return session.scalar(query)


@dataclass(frozen=True, slots=True)
class LastFailure:
    """An event's last error as a JSON object, its signature, and the id of any replacement event."""

    error: dict[str, Any] | None = None
    signature: str | None = None
    superseded_by: str | None = None


def load_last_failure(session: Session, event_id: bytes) -> LastFailure:
    """Load an event's last failure. All fields are None if it never failed."""
    return load_last_failures(session, [event_id]).get(event_id, LastFailure())


def load_last_failures(session: Session, event_ids: Sequence[bytes]) -> dict[bytes, LastFailure]:
    """Load the last failures of those events that have failed, by event id."""
    found = session.execute(_LAST_FAILURES, {"events": event_ids})
    return {row.event_id: _build_last_failure(_FailureRow(*row)) for row in found}


class _FailureRow(NamedTuple):
    event_id: bytes
    code: str
    message: str
    outcome: str
    failed_at: datetime
    attempt: int
    quarantine_reason: str | None
    failure_signature: str
    superseded_by: bytes | None


def _build_last_failure(row: _FailureRow) -> LastFailure:
    error = {
        "code": row.code,
        "message": row.message,
        "outcome": row.outcome,
        "at": format_timestamp(row.failed_at),
        "attempt": row.attempt,
        "quarantine_reason": row.quarantine_reason,
    }
    replacement_id = (
        None if row.superseded_by is None else encode_id(Prefix.EVENT, row.superseded_by)
    )
    return LastFailure(error, row.failure_signature, replacement_id)


OVERALL_OUTCOME = case(
    (EventFailure.outcome != FailureOutcome.NONE.value, EventFailure.outcome),
    (MAY_HAVE_HAD_EFFECT, "earlier"),
    else_=EventFailure.outcome,
)
"""The last failure's outcome, or `earlier` if only an earlier attempt may have had an effect."""

_IS_LISTED = EventFailure.event_id.in_(bindparam("events", expanding=True))
_LAST_FAILURES = select(*EventFailure.__table__.c[_FailureRow._fields]).where(_IS_LISTED)
_FIND_FAILURES = select(EventFailure.event_id, EventFailure.superseded_by).where(_IS_LISTED)
_COLUMN_NAMES = EventFailure.__table__.c.keys()
_SAVE = BulkInsert(EventFailure, *_COLUMN_NAMES, replace=True)
_LEAVE_QUARANTINE = BulkUpdate(EventFailure, quarantined_at=None)
