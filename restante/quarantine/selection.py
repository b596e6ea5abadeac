"""Select the quarantined events for a bulk job, by filter or by id, in sequence order.

An event needs `force` if later events of its ordering key are settled, or if its agent may have
forgotten it and could process it twice. Events of removed agents are never run again.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any, NamedTuple

from sqlalchemy import ColumnElement, select
from sqlalchemy.orm import Session

from restante.errors import ValidationFailed
from restante.inbox.events.envelope import has_field
from restante.inbox.events.failures import OVERALL_OUTCOME
from restante.inbox.events.indexes import without_index
from restante.inbox.reading.event_filter import EventFilter
from restante.inbox.state.ordering import select_open_positions
from restante.lifecycle import State
from restante.models.accounts import Client
from restante.models.inbox import EventContent, EventFailure, Inbox, InboxEvent, OrderingKey
from restante.models.types import AnySelect, not_null
from restante.quarantine.redrive import DEDUP_HORIZON
from restante.storage.clock import CLOCK_TOLERANCE, database_now
from restante.storage.numbering import Numbering, count_positions
from restante.storage.text import equals_text

MAX_JOB_EVENTS = 10_000
"""The maximum number of events in one job. A larger selection is marked as `capped`.

One transaction stores them, and one query lists their ids. SQLite allows 32,766 parameters.
"""

_ABSENT = "is not in quarantine. It may already have been redriven or discarded."
_SUPERSEDED = (
    "was replaced by the event in `superseded_by` and cannot be redriven. Discard the replaced "
    "event instead."
)
_IS_REMOVED = "belongs to an agent that was removed. Discard the event instead."
_IS_ASSIGNED = (
    "belongs to an assignment and cannot be amended. Redrive the event or create a new assignment."
)
_INDEXES = {
    "recipient_id": "inbox",  # This index also contains the signature.
    "failure_signature": "signature",
    "project_id": "project",
    "quarantine_reason": "reason",
}
"""The name of the index for each field of a filter, the most selective first."""
_EVENT = InboxEvent.__table__.alias("failed_event")
EVENT_TYPE, EVENT_SENDER = (
    select(column)
    .filter_by(event_id=EventFailure.event_id)
    .correlate(EventFailure)
    .scalar_subquery()
    for column in _EVENT.c["type", "sender"]
)
"""The type and the sender of the event, in a query on `event_failure`."""
_EVENT_ENVELOPE = (
    select(EventContent.envelope)
    .where(
        _EVENT.c.event_id == EventFailure.event_id,
        EventContent.recipient_id == _EVENT.c.recipient_id,
        EventContent.sequence_number == _EVENT.c.sequence_number,
    )
    .correlate(EventFailure)
    .scalar_subquery()
)
_IS_EVENTS_KEY = [c == InboxEvent.__table__.c[c.name] for c in OrderingKey.__table__.primary_key]
_LAST_POSITION = select(OrderingKey.ordering_sequence).where(*_IS_EVENTS_KEY).scalar_subquery()


class SelectedEventRow(NamedTuple):
    """A quarantined event, with its inbox's head, its agent's status and its key's last position."""

    event_id: bytes
    recipient_id: bytes
    project_id: bytes
    sequence_number: int
    key_hash: bytes | None
    ordering_sequence: int | None
    is_assignment: bool
    superseded_by: bytes | None
    outcome: str
    head: int
    skips: str | None
    agent_status: str
    last_position: int | None


def choose_index_hint(filters: EventFilter) -> str:
    """Return the hint for the index that has the matching failures in time order."""
    name = next((name for field, name in _INDEXES.items() if getattr(filters, field)), "time")
    return f"FORCE INDEX (ix_restante_event_failure_by_{name})"


def split_filter(filters: EventFilter) -> tuple[EventFilter, EventFilter]:
    """Return the field of a filter that `choose_index_hint` chooses, and the other fields.

    Neither part has the time range.
    """
    fields = [field for field in _INDEXES if getattr(filters, field)][:1]
    indexed = EventFilter(**{field: getattr(filters, field) for field in fields})
    cleared: dict[str, Any] = dict.fromkeys([*fields, "since", "until"])
    return indexed, replace(filters, **cleared)


def build_failure_conditions(filters: EventFilter) -> list[ColumnElement[bool]]:
    """Return the `QUARANTINE_FILTERS` as SQL conditions on `event_failure`."""
    failure = EventFailure
    keys = (
        (failure.failure_signature, filters.failure_signature),
        (failure.recipient_id, filters.recipient_id),
        (failure.project_id, filters.project_id),
        (failure.quarantine_reason, filters.quarantine_reason),
    )
    texts = (
        (failure.code, filters.code),
        (EVENT_TYPE, filters.type),
        (EVENT_SENDER, filters.sender),
    )
    conditions = [column == value for column, value in keys if value is not None]
    conditions += [equals_text(column, text) for column, text in texts if text is not None]
    if filters.sender_id is not None:
        conditions.append(has_field(_EVENT_ENVELOPE, "id", filters.sender_id))
    if filters.since is not None:
        conditions.append(failure.quarantined_at >= filters.since)
    if filters.until is not None:
        conditions.append(failure.quarantined_at < filters.until)
    return conditions


@dataclass(frozen=True, slots=True)
class BulkSelection:
    """The events selected for a job. `late`, `forgotten` and `assigned` exclude `removed`.

    Attributes:
        events: All ids, in processing order.
        late: Events whose ordering key has later settled events. They need `force`.
        forgotten: Events beyond the deduplication horizon. They need `force`.
        recipients: The recipient id of each event.
        assigned: Events that belong to assignments.
        removed: Events that would run again, but whose agent was removed.
        outcomes: The number of events for each `OVERALL_OUTCOME`.
    """

    events: list[bytes]
    late: frozenset[bytes]
    forgotten: frozenset[bytes]
    capped: bool = False
    recipients: Mapping[bytes, bytes] = field(default_factory=dict)
    assigned: frozenset[bytes] = frozenset()
    removed: frozenset[bytes] = frozenset()
    outcomes: Mapping[str, int] = field(default_factory=dict)

    def eligible_ids(self, *, force: bool) -> list[bytes]:
        """Return the ids of the events that the job can process, in order."""
        excluded = self.removed
        if not force:
            excluded |= self.late | self.forgotten
        return [e for e in self.events if e not in excluded]

    def check_amendable(self) -> None:
        """Raise ValidationFailed if the single selected event cannot be amended."""
        if self.removed or self.assigned:
            detail = _IS_REMOVED if self.removed else _IS_ASSIGNED
            raise ValidationFailed.at("/event_ids/0", detail)


def select_by_filter(
    session: Session, tenant_id: bytes, filters: EventFilter, *, to_run: bool
) -> BulkSelection:
    """Select up to MAX_JOB_EVENTS of the tenant's quarantined events that match the filter.

    If `to_run` is true, the events will run again, so superseded events are excluded.
    """
    query = _select_quarantined(
        EventFailure.tenant_id == tenant_id, *build_failure_conditions(filters)
    )
    if to_run:
        query = query.where(EventFailure.superseded_by.is_(None))
    rows = _load_rows(session, query.limit(MAX_JOB_EVENTS + 1))
    if not rows:
        filters.check_sender()
    return _build_selection(
        session, rows[:MAX_JOB_EVENTS], to_run=to_run, capped=len(rows) > MAX_JOB_EVENTS
    )


def select_by_ids(
    session: Session, tenant_id: bytes, ids: Sequence[bytes | None], *, to_run: bool
) -> BulkSelection:
    """Select exactly these events.

    Raises:
        ValidationFailed: An event is not in the tenant's quarantine, or is superseded and `to_run`
            is true.
    """
    unique_ids = sorted({event_id for event_id in ids if event_id is not None})
    is_named = EventFailure.event_id.in_(unique_ids)
    in_tenant = without_index(EventFailure.tenant_id) == tenant_id
    rows = _load_rows(session, _select_quarantined(in_tenant, is_named))
    problems: dict[bytes | None, str | None] = dict.fromkeys(ids, _ABSENT)
    for row in rows:
        problems[row.event_id] = _SUPERSEDED if to_run and row.superseded_by is not None else None
    errors = [
        {"pointer": f"/event_ids/{index}", "detail": detail}
        for index, event_id in enumerate(ids)
        if (detail := problems[event_id]) is not None
    ]
    if errors:
        raise ValidationFailed(errors=errors[:100])
    return _build_selection(session, rows, to_run=to_run)


def _load_rows(session: Session, query: AnySelect) -> list[SelectedEventRow]:
    # The fields of a named tuple are many times faster to read than those of SQLAlchemy's rows.
    return list(map(SelectedEventRow._make, session.execute(query).all()))


def _select_quarantined(*conditions: ColumnElement[bool]) -> AnySelect:
    return (
        select(
            EventFailure.event_id,
            InboxEvent.recipient_id,
            InboxEvent.project_id,
            InboxEvent.sequence_number,
            InboxEvent.key_hash,
            InboxEvent.ordering_sequence,
            InboxEvent.is_assignment,
            EventFailure.superseded_by,
            OVERALL_OUTCOME,
            Inbox.head,
            Inbox.skips,
            Client.status.label("agent_status"),
            _LAST_POSITION,
        )
        .join(InboxEvent, InboxEvent.event_id == EventFailure.event_id)
        .join(Inbox, Inbox.recipient_id == InboxEvent.recipient_id)
        .join(Client, Client.principal_id == InboxEvent.recipient_id)
        .where(
            *conditions,
            EventFailure.quarantined_at.is_not(None),
            InboxEvent.state == State.QUARANTINED,
        )
        .order_by(InboxEvent.recipient_id, InboxEvent.sequence_number)
    )


def _build_selection(
    session: Session, rows: Sequence[SelectedEventRow], *, to_run: bool, capped: bool = False
) -> BulkSelection:
    removed = frozenset(r.event_id for r in rows if to_run and r.agent_status == "removed")
    by_project: dict[tuple[bytes, bytes], list[SelectedEventRow]] = defaultdict(list)
    for row in rows:
        by_project[row.recipient_id, row.project_id].append(row)
    late: set[bytes] = set()
    forgotten: set[bytes] = set()
    for events in by_project.values():
        horizon = Numbering(events[0].head, events[0].skips).step_back(DEDUP_HORIZON)
        forgotten.update([row.event_id for row in events if row.sequence_number < horizon])
        late |= _load_late_events(session, events)
    return BulkSelection(
        [r.event_id for r in rows],
        frozenset(late) - removed,
        frozenset(forgotten) - removed,
        capped,
        {r.event_id: r.recipient_id for r in rows},
        frozenset(r.event_id for r in rows if r.is_assignment) - removed,
        removed,
        Counter(r.outcome for r in rows),
    )


def _load_late_events(session: Session, events: Sequence[SelectedEventRow]) -> set[bytes]:
    """Return those events of one inbox and project that have later settled events."""
    followed = [row for row in events if row.last_position not in (None, row.ordering_sequence)]
    hashes = sorted({not_null(row.key_hash) for row in followed})
    unsettled: dict[bytes | None, list[int]] = defaultdict(list)
    if hashes:
        query = select(select_open_positions(events[0].recipient_id, events[0].project_id, hashes))
        for key_hash, position in sorted(map(tuple, session.execute(query))):
            unsettled[key_hash].append(position)
    late: set[bytes] = set()
    for row in followed:
        own, positions = not_null(row.ordering_sequence), unsettled[row.key_hash]
        last = not_null(row.last_position)
        still_open = bisect_right(positions, last) - bisect_right(positions, own)
        if count_positions(own, last) > still_open:
            late.add(row.event_id)
    return late


def was_quarantined_by(moment: datetime, now: datetime) -> ColumnElement[bool]:
    """Build the condition that an event has not been quarantined again since `moment`.

    A time in the future comes from a clock that was ahead, and not from a new failure.
    """
    at = EventFailure.quarantined_at
    return (at <= moment) | (at > now + CLOCK_TOLERANCE)


def has_newer_quarantine(session: Session, event_ids: Sequence[bytes], moment: datetime) -> bool:
    """Return whether any of these quarantined events moved to quarantine after `moment`."""
    is_newer = ~was_quarantined_by(moment, database_now(session))
    query = select(EventFailure.event_id).where(EventFailure.event_id.in_(event_ids), is_newer)
    return session.scalar(query.limit(1)) is not None
