"""Record an event's last failure and its timeline.

Each failure has a signature, which groups failures with the same cause. The timeline holds an
event's last 50 entries. It leaves out the normal path of publish, claim and ack.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any, NamedTuple

import orjson
from sqlalchemy import bindparam, delete, insert, select, update
from sqlalchemy.orm import Session

from restante.inbox.error_text import clean_error, parse_error, shorten_error
from restante.inbox.leasing.claim_order import ClaimRow
from restante.inbox.publishing.publication import NewEvent
from restante.inbox.rows import LockedEvent, load_envelope
from restante.instrumentation import EngineMetric, MetricSource, record_metric
from restante.storage.clock import format_timestamp
from restante.storage.ids import Prefix, encode_id, new_id
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.tables.quarantine import event_failure, event_history

MAX_MESSAGE_LENGTH = 2_000
MAX_CODE_LENGTH = 128
_COMPARED_LENGTH = 300


MAX_TIMELINE_ENTRIES = 50


class FailureOutcome(StrEnum):
    """What the consumer knows about the side effects of a failed attempt."""

    NONE = "none"
    UNKNOWN = "unknown"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Failure:
    """Why an attempt failed."""

    code: str
    message: str
    outcome: FailureOutcome = FailureOutcome.UNKNOWN


LEASE_EXPIRED = Failure("lease_expired", "The lease expired before the event was settled.")

_QUOTED = re.compile(r"(?<!\w)'[^']*'(?!\w)|\"[^\"]*\"")  # An apostrophe is not a quote.
_VARIABLE = re.compile(r"\b(?:0x)?[0-9a-fA-F]{8,}\b|\b[0-9a-fA-F-]{32,}\b|\d+(?:\.\d+)*")


def mask_variables(message: str) -> str:
    """Replace the numbers and ids in a message with `#`, and its quoted values with `'…'`."""
    return _VARIABLE.sub("#", _QUOTED.sub("'…'", message))


def normalize_message(message: str) -> str:
    """Reduce a message to the text that failures with the same cause share.

    For a stack trace, that is its exceptions and the place that raised the last of them. The other
    frames, and any output around the trace, do not count.
    """
    parsed, text = parse_error(message), clean_error(message)
    if parsed.is_trace:
        parts = [_normalize(line)[:_COMPARED_LENGTH] for line in (parsed.summary, *parsed.related)]
        # Quoted text in a line of source code is not a variable.
        return "\0".join((*dict.fromkeys(parts), _VARIABLE.sub("#", parsed.origin)))
    whole = _normalize(text)
    if "\n" not in text:
        return whole[:_COMPARED_LENGTH]
    summary = _normalize(parsed.summary)[:_COMPARED_LENGTH]
    return "\0".join((whole[:_COMPARED_LENGTH], summary, whole[-_COMPARED_LENGTH:]))


def _normalize(text: str) -> str:
    return " ".join(mask_variables(text).split()).lower()


def compute_signature(event_type: str, failure: Failure) -> str:
    """Hash the event type, error code and normalised message to 32 hex digits."""
    kind = "\0".join((event_type, failure.code, normalize_message(failure.message)))
    return hashlib.sha256(kind.encode()).hexdigest()[:32]


def record_failure(
    session: Session,
    row: LockedEvent,
    failure: Failure,
    now: datetime,
    *,
    quarantine_reason: str | None = None,
) -> None:
    """Save an event's last failure. Pass `quarantine_reason` if it puts the event in quarantine."""
    connection = session.connection()
    content = load_envelope(session, row)
    values = _build_failure_values(content.envelope, failure, row.attempts, now, quarantine_reason)
    changed = connection.execute(_UPDATE_FAILURE, {"event": row.event_id, **values})
    if changed.rowcount == 0:
        connection.execute(
            _INSERT_FAILURE,
            {
                "event_id": row.event_id,
                "tenant_id": content.tenant_id,
                "recipient_id": row.recipient_id,
                "project_id": row.project_id,
                **values,
            },
        )


def record_quarantined(
    session: Session,
    tenant_id: bytes,
    events: Sequence[tuple[NewEvent, Failure]],
    now: datetime,
    reason: str,
) -> None:
    """Save the failures and first timeline entries of new events that start in quarantine."""
    failure_rows, entries = [], []
    for event, failure in events:
        source = MetricSource(event.recipient_id, event.project_id, now)
        record_metric(session, EngineMetric.QUARANTINED, reason, source=source)
        failure_rows.append(
            {
                "event_id": event.event_id,
                "tenant_id": tenant_id,
                "recipient_id": event.recipient_id,
                "project_id": event.project_id,
                **_build_failure_values(event.envelope, failure, 0, now, reason),
            }
        )
        entries.append(
            {
                "event_id": event.event_id,
                "entry_id": new_id(),
                "at": now,
                "kind": TimelineKind.QUARANTINED,
                "generation": 0,
                "reason": reason,
            }
        )
    session.connection().execute(_INSERT_FAILURE, failure_rows)
    session.connection().execute(_INSERT_ENTRY, entries)


def _build_failure_values(
    envelope: bytes, failure: Failure, attempt: int, now: datetime, quarantine_reason: str | None
) -> dict[str, Any]:
    return {
        "code": failure.code[:MAX_CODE_LENGTH],
        "message": shorten_error(failure.message, MAX_MESSAGE_LENGTH),
        "outcome": failure.outcome,
        "failed_at": now,
        "attempt": attempt,
        "failure_signature": compute_signature(orjson.loads(envelope)["type"], failure),
        "quarantined_at": now if quarantine_reason else None,
        "quarantine_reason": quarantine_reason,
    }


def leave_quarantine(session: Session, event_id: bytes) -> None:
    """Mark an event as no longer quarantined, and keep its failure record."""
    session.connection().execute(_UPDATE_FAILURE, {"event": event_id, "quarantined_at": None})


def mark_superseded(session: Session, event_id: bytes, replacement_id: bytes) -> None:
    """Record the event that replaces a quarantined one."""
    session.connection().execute(
        _UPDATE_FAILURE, {"event": event_id, "superseded_by": replacement_id}
    )


def get_superseded_by(session: Session, event_id: bytes) -> bytes | None:
    """Return the id of the event that replaced this one, or None."""
    query = select(event_failure.c.superseded_by).where(event_failure.c.event_id == event_id)
    replacement_id: bytes | None = session.connection().execute(query).scalar()
    return replacement_id


@dataclass(frozen=True, slots=True)
class LastFailure:
    """An event's last error as a JSON object, its signature, and the id of any replacement event."""

    error: dict[str, Any] | None = None
    signature: str | None = None
    superseded_by: str | None = None


def load_last_failure(session: Session, event_id: bytes) -> LastFailure:
    """Load an event's last failure. All fields are None if it never failed."""
    row = (
        session.connection()
        .execute(select(event_failure).where(event_failure.c.event_id == event_id))
        .first()
    )
    if row is None:
        return LastFailure()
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


_INSERT_FAILURE = insert(event_failure)
_UPDATE_FAILURE = update(event_failure).where(event_failure.c.event_id == bindparam("event"))


class HistoryEntryIdRow(NamedTuple):
    """The id of an entry in an event's history."""

    entry_id: bytes


class TimelineKind(StrEnum):
    """The kind of a timeline entry."""

    CLAIMED = "claimed"  # Only for a traced claim. The reason is its traceparent.
    LEASE_EXPIRED = "lease_expired"
    RELEASED = "released"
    LEASE_RELEASED = "lease_released"  # By an operator.
    DELIVERED_EARLY = "delivered_early"
    REJECTED = "rejected"
    QUARANTINED = "quarantined"
    REDRIVEN = "redriven"
    DISCARDED = "discarded"
    CANCEL_REQUESTED = "cancel_requested"
    CANCELLED = "cancelled"
    EXPIRED = "expired"
    REPUBLISHED = "republished"
    DELIVERY_FAILED = "delivery_failed"
    ERASED = "erased"


def add_timeline_entry(
    session: Session,
    event_id: bytes,
    kind: TimelineKind,
    now: datetime,
    *,
    generation: int,
    consumer: str | None = None,
    reason: str | None = None,
    actor: str | None = None,
) -> None:
    """Add an entry to an event's timeline."""
    connection = session.connection()
    connection.execute(
        _INSERT_ENTRY,
        {
            "event_id": event_id,
            "entry_id": new_id(),
            "at": now,
            "kind": kind,
            "generation": generation,
            "consumer": consumer or None,
            "reason": reason,
            "actor": actor,
        },
    )
    too_old = _NEWEST_EXCESS_ENTRY.first(session, {"event": event_id})
    if too_old is not None:
        connection.execute(
            delete(event_history).where(
                event_history.c.event_id == event_id, event_history.c.entry_id <= too_old.entry_id
            )
        )


def add_claim_entries(
    session: Session,
    rows: Iterable[ClaimRow],
    now: datetime,
    *,
    consumer: str | None,
    traceparent: str,
) -> None:
    """Record a claim's trace in the timeline of each of its events."""
    session.connection().execute(
        _INSERT_ENTRY,
        [
            {
                "event_id": row.event_id,
                "entry_id": new_id(),
                "at": now,
                "kind": TimelineKind.CLAIMED,
                "generation": row.claim_generation + 1,
                "consumer": consumer,
                "reason": traceparent,
                "actor": None,
            }
            for row in rows
        ],
    )


def load_timeline(session: Session, event_id: bytes) -> list[dict[str, Any]]:
    """Return an event's last timeline entries as JSON objects, oldest first."""
    rows = session.connection().execute(
        select(event_history)
        .where(event_history.c.event_id == event_id)
        .order_by(event_history.c.entry_id.desc())
        .limit(MAX_TIMELINE_ENTRIES)
    )
    return [
        {
            "at": format_timestamp(row.at),
            "kind": row.kind,
            "generation": row.generation,
            "consumer": row.consumer,
            "reason": row.reason,
            **({"actor": row.actor} if row.actor else {}),
        }
        for row in reversed(rows.all())
    ]


def is_erased(session: Session, event_id: bytes) -> bool:
    """Return whether an event was erased. Nothing is added to its timeline after that."""
    query = select(event_history.c.entry_id).filter_by(event_id=event_id, kind=TimelineKind.ERASED)
    return session.connection().execute(query).first() is not None


def load_cancel_reason(session: Session, event_id: bytes) -> str | None:
    """Return why a cancelled event was cancelled, superseded or discarded, if its timeline says."""
    kinds = (TimelineKind.CANCELLED, TimelineKind.CANCEL_REQUESTED, TimelineKind.DISCARDED)
    entries = reversed(load_timeline(session, event_id))
    return next((entry["reason"] for entry in entries if entry["kind"] in kinds), None)


_INSERT_ENTRY = insert(event_history)
_NEWEST_EXCESS_ENTRY = CompiledStatement(
    select(event_history.c.entry_id)
    .where(event_history.c.event_id == bindparam("event"))
    .order_by(event_history.c.entry_id.desc())
    .limit(1)
    .offset(MAX_TIMELINE_ENTRIES),
    HistoryEntryIdRow,
)
