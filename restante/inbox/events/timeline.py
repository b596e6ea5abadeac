"""Keep an event's timeline: its last 50 departures from the normal path of publish, claim and ack."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime
from enum import StrEnum
from typing import Any, NamedTuple

from sqlalchemy import bindparam, case, func, select
from sqlalchemy.orm import Session

from restante.ids import Prefix, new_id, parse_id
from restante.models.inbox import EventFailure, EventHistory
from restante.storage.clock import format_timestamp
from restante.storage.loading import count_rows
from restante.storage.statements import BulkDelete, BulkInsert, CompiledStatement

MAX_TIMELINE_ENTRIES = 50


class TimelineKind(StrEnum):
    """The kind of a timeline entry."""

    CLAIMED = "claimed"  # Only for a traced claim. The reason is its traceparent.
    LEASE_EXPIRED = "lease_expired"
    RESUMED = "resumed"
    ATTEMPT_RETURNED = "attempt_returned"  # The holder came back, but got no new lease.
    RELEASED = "released"
    ASKED = "asked"  # The reason is the question's public id. Erasure needs all of these entries.
    OUTAGE = "outage"  # A release during an outage. See `outages` for the handler's reason.
    LEASE_RELEASED = "lease_released"  # By a member.
    DELIVERED_EARLY = "delivered_early"
    REJECTED = "rejected"
    QUARANTINED = "quarantined"
    REDRIVEN = "redriven"
    DISCARDED = "discarded"
    CANCEL_REQUESTED = "cancel_requested"
    CANCELLED = "cancelled"
    EXPIRED = "expired"
    REPUBLISHED = "republished"
    ERASED = "erased"


class TimelineEntry(NamedTuple):
    """A new entry. `generation` is the event's `claim_generation` at that time."""

    event_id: bytes
    kind: TimelineKind
    generation: int
    consumer: str | None = None
    reason: str | None = None
    actor: str | None = None
    outcome: str | None = None
    reference: str | None = None


def add_entries(session: Session, entries: Sequence[TimelineEntry], now: datetime) -> None:
    """Add entries to their events' timelines, and delete the oldest entries of full timelines."""
    _INSERT.defer(session, [(*entry, new_id(), now) for entry in entries])
    repeatable = sorted({entry.event_id for entry in entries if entry.kind not in _NOT_TRIMMED})
    if repeatable and (overfull := _OVERFULL.rows(session, {"events": repeatable})):
        _trim(session, [event_id for (event_id,) in overfull])


def _trim(session: Session, event_ids: Sequence[bytes]) -> None:
    """Delete all but the newest entries of these events. Their questions stay."""
    entry = EventHistory
    age = func.row_number().over(partition_by=entry.event_id, order_by=entry.entry_id.desc())
    ranked = (
        select(entry.event_id, entry.entry_id, entry.kind, age.label("age"))
        .where(entry.event_id.in_(event_ids))
        .subquery()
    )
    too_old = select(ranked.c.event_id, ranked.c.entry_id).where(
        ranked.c.age > MAX_TIMELINE_ENTRIES, ranked.c.kind != TimelineKind.ASKED
    )
    _DELETE.defer(session, [tuple(row) for row in session.execute(too_old)])


def delete_release(session: Session, event_id: bytes, generation: int) -> None:
    """Delete the entry of a release that has been undone."""
    query = select(EventHistory.event_id, EventHistory.entry_id).filter_by(
        event_id=event_id, generation=generation, kind=TimelineKind.RELEASED
    )
    _DELETE.defer(session, [tuple(row) for row in session.execute(query)])


def load_timeline(session: Session, event_id: bytes) -> list[dict[str, Any]]:
    """Return an event's last timeline entries as JSON objects, oldest first."""
    rows = session.execute(
        select(EventHistory.__table__)
        .filter_by(event_id=event_id)
        .order_by(EventHistory.entry_id.desc())
        .limit(MAX_TIMELINE_ENTRIES)
    )
    return [
        {
            "at": format_timestamp(row.at),
            "kind": row.kind,
            "generation": row.generation,
            "consumer": row.consumer,
            "reason": row.reason,
            **{name: value for name in _OPTIONAL_FIELDS if (value := getattr(row, name))},
        }
        for row in reversed(rows.all())
    ]


def is_erased(session: Session, event_id: bytes) -> bool:
    """Return whether an event was erased. Nothing is added to its timeline after that."""
    return bool(list_erased(session, [event_id]))


def list_erased(session: Session, event_ids: Sequence[bytes]) -> set[bytes]:
    """Return those of the events that were erased."""
    query = select(EventHistory.event_id).filter_by(kind=TimelineKind.ERASED)
    return set(session.scalars(query.where(EventHistory.event_id.in_(event_ids))))


def count_outages(session: Session, event_id: bytes, *, reason: str | None = None) -> int:
    """Return how often an event was released during an outage, as far as its timeline reaches.

    With `reason`, only the entries that have this reason count.
    """
    query = select(EventHistory.entry_id).filter_by(event_id=event_id, kind=TimelineKind.OUTAGE)
    return count_rows(session, query if reason is None else query.filter_by(reason=reason))


def load_error_codes(
    session: Session, event_ids: Collection[bytes]
) -> dict[tuple[bytes, int], str | None]:
    """Return the codes of these events' failed attempts, by event id and claim generation."""
    if not event_ids:
        return {}
    entry = EventHistory
    code = case((entry.kind == TimelineKind.REJECTED, "rejected"), else_=entry.reason)
    query = select(entry.event_id, entry.generation, code).where(
        entry.event_id.in_(sorted(event_ids)),
        entry.kind.in_((TimelineKind.RELEASED, TimelineKind.REJECTED)),
    )
    return {(event_id, generation): text for event_id, generation, text in session.execute(query)}


def find_question(session: Session, event_id: bytes, generation: int) -> str | None:
    """Return the public id of the question with which a claim ended, if any."""
    query = select(EventHistory.reason).filter_by(event_id=event_id, generation=generation)
    return session.scalar(query.filter_by(kind=TimelineKind.ASKED))


def load_questions(session: Session, event_id: bytes) -> dict[int, bytes]:
    """Return the ids of an event's questions by the generation that asked each, oldest first."""
    query = select(EventHistory.generation, EventHistory.reason).order_by(EventHistory.generation)
    found = session.execute(query.filter_by(event_id=event_id, kind=TimelineKind.ASKED))
    return {row.generation: parse_id(Prefix.EVENT, row.reason) for row in found if row.reason}


def list_resumed(session: Session, event_id: bytes) -> set[int]:
    """Return the generations that an event got by a resumption, as far as its timeline reaches."""
    query = select(EventHistory.generation).filter_by(event_id=event_id, kind=TimelineKind.RESUMED)
    return set(session.scalars(query))


def list_questions(session: Session, event_ids: Collection[bytes]) -> set[bytes]:
    """Return the ids of all questions that these events have waited for."""
    query = select(EventHistory.reason).filter_by(kind=TimelineKind.ASKED)
    found = session.scalars(query.where(EventHistory.event_id.in_(sorted(event_ids))))
    return {parse_id(Prefix.EVENT, public_id) for public_id in found if public_id}


def load_cancel_reason(session: Session, event_id: bytes) -> str | None:
    """Return why a cancelled event was cancelled, superseded or discarded, if its timeline says."""
    kinds = (TimelineKind.CANCELLED, TimelineKind.CANCEL_REQUESTED, TimelineKind.DISCARDED)
    entries = reversed(load_timeline(session, event_id))
    return next((entry["reason"] for entry in entries if entry["kind"] in kinds), None)


_OPTIONAL_FIELDS = ("actor", "outcome", "reference")
_INTERRUPTIONS = (TimelineKind.LEASE_EXPIRED, TimelineKind.LEASE_RELEASED, TimelineKind.REJECTED)
_IS_UNSAFE = EventHistory.kind.in_(_INTERRUPTIONS) | (
    (EventHistory.kind == TimelineKind.RELEASED)
    & EventHistory.reason.is_not(None)
    & EventHistory.outcome.is_distinct_from("none")
)
MAY_HAVE_HAD_EFFECT = (
    select((func.count(case((_IS_UNSAFE, 1))) > 0) | (func.count() >= MAX_TIMELINE_ENTRIES))
    .where(EventHistory.event_id == EventFailure.event_id)
    .scalar_subquery()
)
"""Whether any attempt of a failed event may have had an effect. A full timeline may have lost one."""

# These repeat only together with other kinds, so claims and publishes need not count entries.
_NOT_TRIMMED = (TimelineKind.CLAIMED, TimelineKind.CANCELLED, TimelineKind.QUARANTINED)
_INSERT = BulkInsert(EventHistory, *TimelineEntry._fields, "entry_id", "at")
_DELETE = BulkDelete(EventHistory)
_OVERFULL = CompiledStatement(
    select(EventHistory.event_id)
    .where(EventHistory.event_id.in_(bindparam("events", expanding=True)))
    .group_by(EventHistory.event_id)
    .having(func.count() > MAX_TIMELINE_ENTRIES)
)
