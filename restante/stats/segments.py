"""Divide the data that counts as `stored_bytes` into segments, and measure them.

Listing reads only indexes and counters. Measuring reads a segment's rows. See `stats.usage`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from enum import Enum, auto
from typing import Any, NamedTuple

from sqlalchemy import (
    ColumnElement,
    LargeBinary,
    Select,
    Table,
    bindparam,
    case,
    func,
    or_,
    select,
)
from sqlalchemy.orm import Session

from restante.inbox.indexes import select_in_states
from restante.lifecycle import PENDING_STATES, State
from restante.storage.tables.a2a import a2a_message, a2a_task
from restante.storage.tables.accounts import tenant
from restante.storage.tables.coordination import (
    agent_memory,
    assignment,
    memory_entry,
    room,
    room_post,
)
from restante.storage.tables.inbox import (
    agent_inbox,
    archived_event,
    event_content,
    inbox,
    kept_payload,
    lease_entry,
    queue_entry,
    scheduled_event,
)

SEGMENT_ROWS = 1_000
OWNERS_PER_BATCH = 200
_TIME_PREFIX_BYTES = 4
"""The leading bytes that the ids of about one minute have in common."""


class SegmentKind(Enum):
    """The data in a segment."""

    EVENTS = auto()  # Consecutive events of an inbox, whether or not they are archived.
    SCHEDULED = auto()  # The scheduled events of an inbox.
    CANCELLED = auto()  # The events of an inbox that were cancelled while they were scheduled.
    MEMORY = auto()  # The memory of an agent.
    POSTS = auto()  # Consecutive posts in a room.
    ASSIGNMENTS = auto()  # One minute of a tenant's assignments that no agent has.


class SegmentKey(NamedTuple):
    """A segment's kind, the id of its inbox, agent, room or tenant, and its first number or id."""

    kind: SegmentKind
    owner_id: bytes
    start: Any = 0


class Segment(NamedTuple):
    """A segment as it was listed.

    Attributes:
        version: Differs from the last one if the segment has grown, one of its events has finished,
            or its data was pruned or erased.
        rows: About how many rows a measurement reads.
        pending: The number of its pending or scheduled events.
    """

    key: SegmentKey
    tenant_id: bytes
    version: object
    rows: int
    pending: int = 0


class Size(NamedTuple):
    """The measured size of a segment."""

    bytes: int
    rows: int


Page = tuple[list[Segment], bytes | None]
"""Segments, and the id after which the next page starts, or None at the end."""


def _list_inboxes(session: Session, after: bytes) -> Page:
    inboxes, last = _load_owners(session, _INBOXES, after)
    if not inboxes:
        return [], None
    execute, values = session.connection().execute, {"owners": [row[0] for row in inboxes]}
    pending: Counter[tuple[bytes, int]] = Counter()
    unfinished: Counter[tuple[bytes, int]] = Counter()
    for query in (*_PENDING_COUNTS, _QUARANTINED_COUNTS, _CLAIMED_COUNTS):
        counts = {(owner, int(start)): count for owner, start, count in execute(query, values)}
        unfinished.update(counts)
        if query in _PENDING_COUNTS:
            pending.update(counts)
    scheduled: dict[bytes, int] = dict(execute(_SCHEDULED_COUNTS, values).all())
    segments = []
    for inbox_id, tenant_id, head, oldest_cursor, scheduled_total, erasures, first in inboxes:
        for start, rows in _divide(head):
            archived = _count_below(oldest_cursor + 1, start, rows)
            pruned = _count_below(first or oldest_cursor + 1, start, rows)
            version = (rows, unfinished[inbox_id, start], archived, pruned, erasures)
            key = SegmentKey(SegmentKind.EVENTS, inbox_id, start)
            segments.append(Segment(key, tenant_id, version, rows, pending[inbox_id, start]))
        if scheduled_total:
            waiting = scheduled.get(inbox_id, 0)
            for kind, count in ((SegmentKind.SCHEDULED, waiting), (SegmentKind.CANCELLED, 0)):
                rows = count or min(scheduled_total, SEGMENT_ROWS)
                key = SegmentKey(kind, inbox_id)
                segments.append(
                    Segment(key, tenant_id, (scheduled_total, waiting, erasures), rows, count)
                )
    return segments, last


def _list_memories(session: Session, after: bytes) -> Page:
    memories, last = _load_owners(session, _MEMORIES, after)
    return [
        Segment(
            SegmentKey(SegmentKind.MEMORY, agent), tenant_id, revision, min(revision, SEGMENT_ROWS)
        )
        for agent, tenant_id, revision in memories
    ], last


def _list_rooms(session: Session, after: bytes) -> Page:
    rooms, last = _load_owners(session, _ROOMS, after)
    return [
        Segment(
            SegmentKey(SegmentKind.POSTS, room_id, start),
            tenant_id,
            (rows, _count_below(first or last_number + 1, start, rows)),
            rows,
        )
        for room_id, tenant_id, last_number, first in rooms
        for start, rows in _divide(last_number)
    ], last


def _list_assignments(session: Session, after: bytes) -> Page:
    tenants, last = _load_owners(session, _TENANTS, after)
    counts = session.connection().execute(_ASSIGNMENT_COUNTS, {"owners": [t for (t,) in tenants]})
    return [
        Segment(SegmentKey(SegmentKind.ASSIGNMENTS, tenant_id, prefix), tenant_id, rows, rows)
        for tenant_id, prefix, rows in counts
    ], last


LISTINGS = (_list_inboxes, _list_memories, _list_rooms, _list_assignments)
"""The functions that together list all segments. Each returns the `Page` after an id."""


def measure_segments(session: Session, keys: Sequence[SegmentKey]) -> dict[SegmentKey, Size]:
    """Return the sizes of segments that all have the same kind."""
    kind = keys[0].kind
    sizes = dict.fromkeys(keys, Size(0, 0))
    for query in _select_sizes(kind, keys):
        for *fields, size, rows in session.connection().execute(query):
            key = SegmentKey(kind, *fields)
            sizes[key] = Size(sizes[key].bytes + int(size), sizes[key].rows + rows)
    return sizes


def _select_sizes(kind: SegmentKind, keys: Sequence[SegmentKey]) -> Iterator[Select[Any]]:
    """Yield the queries whose rows are an owner, a start if the kind has one, bytes and a count."""
    owners = [key.owner_id for key in keys]
    match kind:
        case SegmentKind.EVENTS:
            yield from _select_event_sizes(keys)
        case SegmentKind.SCHEDULED:
            row = scheduled_event.c
            query = _sum(row.payload_bytes, row.recipient_id)
            yield query.where(row.recipient_id.in_(owners), row.due_at.is_not(None))
        case SegmentKind.CANCELLED:
            row = scheduled_event.c
            query = _sum(_length(row.payload), row.recipient_id)
            yield query.where(row.recipient_id.in_(owners), row.due_at.is_(None))
        case SegmentKind.MEMORY:
            row = memory_entry.c
            yield _sum(row.value_bytes, row.agent_id).where(row.agent_id.in_(owners))
        case SegmentKind.POSTS:
            row = room_post.c
            yield _sum_ranges(_length(row.content), row.room_id, row.number, keys)
        case SegmentKind.ASSIGNMENTS:
            row = assignment.c
            ranges = (
                (row.tenant_id == key.owner_id)
                & _IS_UNROUTABLE
                & row.assignment_id.between(
                    key.start.ljust(16, b"\0"), key.start.ljust(16, b"\xff")
                )
                for key in keys
            )
            yield _sum(_length(row.payload), row.tenant_id, _TIME_PREFIX).where(or_(*ranges))


def _select_event_sizes(keys: Sequence[SegmentKey]) -> Iterator[Select[Any]]:
    """Yield the queries for unfinished, finished and archived events, each with their A2A tasks."""
    live, content, archived, kept = agent_inbox.c, event_content.c, archived_event.c, kept_payload.c

    def sum_events(table: Table, size: ColumnElement[int]) -> Select[Any]:
        # A task's size is divided among the events that carry its messages.
        task_share = func.coalesce(a2a_task.c.stored_bytes // a2a_task.c.message_count, 0)
        return (
            _sum_ranges(size + task_share, table.c.recipient_id, table.c.sequence_number, keys)
            .prefix_with("STRAIGHT_JOIN", dialect="mysql")
            .select_from(table)
            .outerjoin(a2a_message, a2a_message.c.event_id == table.c.event_id)
            .outerjoin(a2a_task, a2a_task.c.task_id == a2a_message.c.task_id)
        )

    # The payload of an unfinished event, and a kept payload, need not be read to know its size.
    is_final = live.state >= State.COMPLETED.value
    yield sum_events(agent_inbox, live.payload_bytes).where(~is_final)
    size = _length(content.payload, content.result, content.progress)
    size += case((kept.event_id.is_not(None), live.payload_bytes), else_=0)
    yield (
        sum_events(agent_inbox, size)
        .outerjoin(
            event_content,
            (content.recipient_id == live.recipient_id)
            & (content.sequence_number == live.sequence_number),
        )
        .outerjoin(kept_payload, kept.event_id == live.event_id)
        .where(is_final)
    )
    size = _length(archived.payload, archived.result, archived.progress, kept.payload)
    yield sum_events(archived_event, size).outerjoin(
        kept_payload, kept.event_id == archived.event_id
    )


def _divide(last_number: int) -> Iterator[tuple[int, int]]:
    """Yield the first number and the length of each segment of the numbers from 1 to `last_number`."""
    for start in range(1, last_number + 1, SEGMENT_ROWS):
        yield start, min(SEGMENT_ROWS, last_number - start + 1)


def _count_below(number: int, start: int, rows: int) -> int:
    """Return how many of a segment's numbers are less than `number`."""
    return max(0, min(number - start, rows))


def _load_owners(
    session: Session, query: Select[Any], after: bytes
) -> tuple[Sequence[Sequence[Any]], bytes | None]:
    """Return a page of a query whose first column is an id, and the last id if the page is full."""
    owner = query.selected_columns[0]
    page = query.where(owner > after).order_by(owner).limit(OWNERS_PER_BATCH)
    rows = session.connection().execute(page).all()
    return rows, rows[-1][0] if len(rows) == OWNERS_PER_BATCH else None


def _length(*values: ColumnElement[Any]) -> ColumnElement[int]:
    first, *others = (func.coalesce(func.length(value), 0) for value in values)
    return sum(others, first)


def _start_of(number: ColumnElement[int]) -> ColumnElement[int]:
    return (number - (number - 1) % SEGMENT_ROWS).label("segment_start")


def _sum(size: ColumnElement[int], *groups: ColumnElement[Any]) -> Select[Any]:
    return select(*groups, func.sum(size), func.count()).group_by(*groups)


def _sum_ranges(
    size: ColumnElement[int],
    owner: ColumnElement[bytes],
    number: ColumnElement[int],
    keys: Sequence[SegmentKey],
) -> Select[Any]:
    ranges = (
        (owner == key.owner_id) & number.between(key.start, key.start + SEGMENT_ROWS - 1)
        for key in keys
    )
    return _sum(size, owner, _start_of(number)).where(or_(*ranges))


def _count_queued(state: State) -> Select[Any]:
    """Select the events by segment. With several states, MySQL would read finished events too."""
    groups = (inbox.c.recipient_id, _start_of(queue_entry.c.sequence_number))
    return (
        select_in_states(state)
        .with_only_columns(*groups, func.count())
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .where(inbox.c.recipient_id.in_(_OWNERS))
        .group_by(*groups)
    )


_OWNERS = bindparam("owners", expanding=True)  # type: ignore[var-annotated]
# The archived event that is pruned next. One that never entered the inbox has no number.
_FIRST_ARCHIVED = (
    select(func.coalesce(archived_event.c.sequence_number, 1))
    .with_hint(
        archived_event, "FORCE INDEX (ix_restante_archived_event_recipient_id_archived_at)", "mysql"
    )
    .where(archived_event.c.recipient_id == inbox.c.recipient_id)
    .order_by(archived_event.c.recipient_id, archived_event.c.archived_at)
    .limit(1)
    .scalar_subquery()
)
_FIRST_POST = (
    select(room_post.c.number)
    .with_hint(room_post, "FORCE INDEX (PRIMARY)", "mysql")
    .where(room_post.c.room_id == room.c.room_id)
    .order_by(room_post.c.room_id, room_post.c.number)
    .limit(1)
    .scalar_subquery()
)
_INBOXES = select(
    inbox.c.recipient_id,
    inbox.c.tenant_id,
    inbox.c.head,
    inbox.c.oldest_cursor,
    inbox.c.scheduled_total,
    inbox.c.erasures,
    _FIRST_ARCHIVED,
).where(inbox.c.head + inbox.c.scheduled_total > 0)
_MEMORIES = select(
    agent_memory.c.agent_id, agent_memory.c.tenant_id, agent_memory.c.memory_revision
)
_ROOMS = select(room.c.room_id, room.c.tenant_id, room.c.last_number, _FIRST_POST)
_TENANTS = select(tenant.c.tenant_id)

_PENDING_COUNTS = tuple(map(_count_queued, PENDING_STATES))
_QUARANTINED_COUNTS = _count_queued(State.QUARANTINED)
_LEASE_GROUPS = (lease_entry.c.recipient_id, _start_of(lease_entry.c.sequence_number))
_CLAIMED_COUNTS = (
    select(*_LEASE_GROUPS, func.count())
    .where(lease_entry.c.recipient_id.in_(_OWNERS))
    .group_by(*_LEASE_GROUPS)
)
_SCHEDULED_COUNTS = (
    select(scheduled_event.c.recipient_id, func.count())
    .with_hint(
        scheduled_event,
        "FORCE INDEX (ix_restante_scheduled_event_recipient_id_due_at_event_id)",
        "mysql",
    )
    .where(scheduled_event.c.recipient_id.in_(_OWNERS), scheduled_event.c.due_at.is_not(None))
    .group_by(scheduled_event.c.recipient_id)
)

# The payload of any other assignment is counted with its event.
_IS_UNROUTABLE = assignment.c.state == "unroutable"
_TIME_PREFIX = func.substr(
    assignment.c.assignment_id, 1, _TIME_PREFIX_BYTES, type_=LargeBinary
).label("time_prefix")
_ASSIGNMENT_COUNTS = (
    select(assignment.c.tenant_id, _TIME_PREFIX, func.count())
    .with_hint(
        assignment, "FORCE INDEX (ix_restante_assignment_tenant_id_state_assignment_id)", "mysql"
    )
    .where(assignment.c.tenant_id.in_(_OWNERS), _IS_UNROUTABLE)
    .group_by(assignment.c.tenant_id, _TIME_PREFIX)
)
