"""Divide the data that counts as `stored_bytes` into segments, and measure them.

Listing reads only indexes and counters. Measuring reads a segment's rows, and `POLICIES` says what
each row costs. See `stats.usage`.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any, NamedTuple

from sqlalchemy import (
    Column,
    ColumnElement,
    LargeBinary,
    Select,
    Table,
    bindparam,
    func,
    literal,
    or_,
    select,
    true,
    union_all,
)

from restante.inbox.indexes import SCHEDULED_INDEX_HINT, select_in_states
from restante.lifecycle import PENDING_STATES, State
from restante.session import Session
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.numbering import Numbering
from restante.storage.tables import coordination as coordination_tables
from restante.storage.tables.accounts import tenant
from restante.storage.tables.inbox import (
    agent_inbox,
    archived_event,
    inbox,
    lease_entry,
    queue_entry,
    scheduled_event,
)
from restante.storage.tables.policies import POLICIES, Counted
from restante.storage.tables.quarantine import triage_job
from restante.storage.tables.schedules import schedule

SEGMENT_ROWS = 1_000
OWNERS_PER_BATCH = 200
_MEMORY_ROWS = 100
"""The assumed number of keys in a memory, because counting them would read them all."""
_TIME_PREFIX_BYTES = 4
"""The leading bytes that the ids of about one minute have in common."""


@dataclass(frozen=True, eq=False, slots=True)
class SegmentKind:
    """A way to divide the rows of some tables into segments.

    Attributes:
        owner: The name of the column that all rows of a segment have in common.
        position: The name of a number or an id that divides an owner's rows further, into ranges
            of `SEGMENT_ROWS` numbers or of one minute.
        condition: The rows that count.
    """

    tables: tuple[Table, ...]
    owner: str
    position: str | None = None
    condition: ColumnElement[bool] = true()  # noqa: RUF009 - It is a constant.


_EVENTS = SegmentKind((agent_inbox, archived_event), "recipient_id", "sequence_number")
_SCHEDULED = SegmentKind((scheduled_event,), "recipient_id")
_MEMORY = SegmentKind((coordination_tables.memory_entry,), "agent_id")
_POSTS = SegmentKind((coordination_tables.room_post,), "room_id", "number")
_BY_MINUTE = (
    SegmentKind((schedule,), "tenant_id", "schedule_id"),
    # The payload and the result of any other assignment are counted with its event.
    SegmentKind(
        (coordination_tables.assignment,),
        "tenant_id",
        "assignment_id",
        coordination_tables.assignment.c.state == "unroutable",
    ),
    # A job keeps its payload only while it runs or can be continued.
    SegmentKind((triage_job,), "tenant_id", "job_id", triage_job.c.due_at.is_not(None)),
    SegmentKind((triage_job,), "tenant_id", "job_id", triage_job.c.needs_attention == true()),
)
SEGMENT_KINDS = (_EVENTS, _SCHEDULED, _MEMORY, _POSTS, *_BY_MINUTE)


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
    """The measured size of a segment. `output` is the part of `bytes` that came with settlements."""

    bytes: int = 0
    output: int = 0
    rows: int = 0


Page = tuple[list[Segment], bytes | None]
"""Segments, and the id after which the next page starts, or None at the end."""


def _list_inboxes(session: Session, after: bytes) -> Page:
    inboxes, last = _load_owners(session, _INBOXES, after)
    if not inboxes:
        return [], None
    execute, values = session.connection().execute, {"owners": [row[0] for row in inboxes]}
    pending: Counter[tuple[bytes, int]] = Counter()
    activity: dict[tuple[bytes, int], list[object]] = defaultdict(list)
    for number, query in enumerate((*_PENDING_COUNTS, _QUARANTINED_COUNTS, _CLAIMED_COUNTS)):
        for owner, start, count, *lease_end in execute(query, values):
            activity[owner, start].append((number, count, lease_end))
            pending[owner, start] += count if query in _PENDING_COUNTS else 0
    scheduled: dict[bytes, int] = dict(execute(_SCHEDULED_COUNTS, values).all())
    segments = []
    for owner, tenant_id, head, skips, cursor, scheduled_total, erasures, *firsts in inboxes:
        first = min(filter(None, firsts), default=None)
        for start, rows in _divide(Numbering(head, skips), first).items():
            # Archiving and pruning move these numbers through the segment.
            removed = [min(max(n or 0, start - 1), start + SEGMENT_ROWS) for n in (cursor, *firsts)]
            version = (rows, activity.get((owner, start)), removed, erasures)
            key = SegmentKey(_EVENTS, owner, start)
            segments.append(Segment(key, tenant_id, version, rows, pending[owner, start]))
        if scheduled_total:
            waiting, key = scheduled.get(owner, 0), SegmentKey(_SCHEDULED, owner)
            rows = max(waiting, min(scheduled_total, SEGMENT_ROWS))
            segments.append(
                Segment(key, tenant_id, (scheduled_total, waiting, erasures), rows, waiting)
            )
    return segments, last


def _list_memories(session: Session, after: bytes) -> Page:
    memories, last = _load_owners(session, _MEMORIES, after)
    return [
        Segment(SegmentKey(_MEMORY, agent_id), tenant_id, revision, _MEMORY_ROWS)
        for agent_id, tenant_id, revision, first_revision in memories
        if first_revision is not None
    ], last


def _list_rooms(session: Session, after: bytes) -> Page:
    rooms, last = _load_owners(session, _ROOMS, after)
    return [
        Segment(SegmentKey(_POSTS, room_id, start), tenant_id, (rows, max(first, start)), rows)
        for room_id, tenant_id, last_number, skips, first in rooms
        for start, rows in _divide(Numbering(last_number, skips), first).items()
    ], last


def _list_minutes(session: Session, after: bytes) -> Page:
    tenants, last = _load_owners(session, select(tenant.c.tenant_id), after)
    segments = []
    for kind in _BY_MINUTE:
        (table,) = kind.tables
        (row_id,) = table.primary_key
        groups = (table.c.tenant_id, _start_of(row_id))
        query = select(*groups, func.count(), func.max(row_id)).group_by(*groups)
        query = query.where(table.c.tenant_id.in_([each for (each,) in tenants]), kind.condition)
        segments += [
            Segment(SegmentKey(kind, tenant_id, start), tenant_id, (rows, newest), rows)
            for tenant_id, start, rows, newest in session.execute(query)
        ]
    return segments, last


LISTINGS = (_list_inboxes, _list_memories, _list_rooms, _list_minutes)
"""The functions that together list all segments. Each returns the `Page` after an id."""


def measure_segments(session: Session, keys: Sequence[SegmentKey]) -> dict[SegmentKey, Size]:
    """Return the sizes of segments that all have the same kind."""
    kind = keys[0].kind
    sizes = dict.fromkeys(keys, Size())
    read = _read_event_sizes if kind is _EVENTS else _read_sizes
    for content, output, rows, *fields in read(session, keys):
        key = SegmentKey(kind, *fields)
        size = sizes[key]
        sizes[key] = Size(
            size.bytes + int(content + output), size.output + int(output), size.rows + rows
        )
    return sizes


def _read_sizes(session: Session, keys: Sequence[SegmentKey]) -> Iterable[Sequence[Any]]:
    """Return rows of content bytes, output bytes, a number of rows, an owner and a start."""
    kind = keys[0].kind
    (table,) = kind.tables
    groups: list[ColumnElement[Any]] = [table.c[kind.owner]]
    groups += [_start_of(table.c[kind.position])] if kind.position else []
    query = _select_sizes(table).add_columns(func.count(), *groups).group_by(*groups)
    return session.execute(
        query.where(kind.condition, or_(*(_is_in_segment(table, key) for key in keys)))
    )


def _read_event_sizes(session: Session, keys: Sequence[SegmentKey]) -> Iterable[Sequence[Any]]:
    """Do the same for events. One statement for each start spares the database a temporary table."""
    owners: dict[int, list[bytes]] = defaultdict(list)
    for key in keys:
        owners[key.start].append(key.owner_id)
    ranges = [{"owners": owners[n], "first": n, "last": n + SEGMENT_ROWS - 1} for n in owners]
    results = _EVENT_SIZES.rows_for_each(session, ranges)
    return [(*row, start) for start, rows in zip(owners, results, strict=True) for row in rows]


def _select_event_sizes() -> Iterator[Select[*tuple[Any, ...]]]:
    """Select the sizes of a range of events, separately for each table that holds their data."""
    for table, rule in _COUNTED.items():
        if not rule.with_event and table not in _EVENTS.tables:
            continue
        for events in (table,) if "sequence_number" in table.c else _EVENTS.tables:
            owner, number = events.c.recipient_id, events.c.sequence_number
            index = _ARCHIVE_INDEX if events is archived_event else "PRIMARY"
            query = (
                _select_sizes(table)
                .add_columns(literal(0) if rule.with_event else func.count(), owner)
                .with_hint(events, f"FORCE INDEX ({index})", "mysql")
                .where(owner.in_(_OWNERS), number.between(bindparam("first"), bindparam("last")))
                .group_by(owner)
            )
            if events is not table:
                # Few events have such a row, and those above the table's highest id need no lookup.
                # If the table is empty, the database does not even read the events.
                highest = select(func.max(table.alias().c.event_id)).scalar_subquery()
                # An outer join makes every database start from the events.
                query = query.outerjoin_from(events, table, table.c.event_id == events.c.event_id)
                query = query.where(highest.is_not(None), events.c.event_id <= highest)
            yield query


@cache
def _select_sizes(table: Table) -> Select[*tuple[Any, ...]]:
    """Select the content bytes and the output bytes of a table's rows."""
    return select(_sum(_COUNTED[table].content), _sum(_COUNTED[table].output))


def _sum(sizes: Sequence[ColumnElement[int]]) -> ColumnElement[int]:
    return sum((func.coalesce(func.sum(size), 0) for size in sizes), literal(0))


def _is_in_segment(table: Table, key: SegmentKey) -> ColumnElement[bool]:
    is_owned = table.c[key.kind.owner] == key.owner_id
    if key.kind.position is None:
        return is_owned
    position, start = table.c[key.kind.position], key.start
    if isinstance(start, bytes):
        return is_owned & position.between(start.ljust(16, b"\0"), start.ljust(16, b"\xff"))
    return is_owned & position.between(start, start + SEGMENT_ROWS - 1)


def _start_of(position: ColumnElement[Any]) -> ColumnElement[Any]:
    if position.type.python_type is bytes:
        return func.substr(position, 1, _TIME_PREFIX_BYTES, type_=LargeBinary).label(
            "segment_start"
        )
    return (position - (position - 1) % SEGMENT_ROWS).label("segment_start")


def _divide(numbering: Numbering, first: int | None) -> Counter[int]:
    """Count the rows of each segment, by its start. `first` is the number of the first row, if any."""
    rows: Counter[int] = Counter()
    for used in numbering.list_ranges(after=first - 1) if first else ():
        for start in range(used.start - (used.start - 1) % SEGMENT_ROWS, used.stop, SEGMENT_ROWS):
            rows[start] += min(used.stop, start + SEGMENT_ROWS) - max(used.start, start)
    return rows


def _load_owners(
    session: Session, query: Select[Any], after: bytes
) -> tuple[Sequence[Sequence[Any]], bytes | None]:
    """Return a page of a query whose first column is an id, and the last id if the page is full."""
    owner = query.selected_columns[0]
    page = query.where(owner > after).order_by(owner).limit(OWNERS_PER_BATCH)
    rows = session.execute(page).all()
    return rows, rows[-1][0] if len(rows) == OWNERS_PER_BATCH else None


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


def _select_first(
    number: Column[int], owner: Column[bytes], index: str = "PRIMARY"
) -> ColumnElement[int]:
    """Select an owner's lowest number. An event that never entered its inbox counts as number 1."""
    same_owner = number.table.c[owner.name]
    return (
        select(func.coalesce(number, 1))
        .with_hint(number.table, f"FORCE INDEX ({index})", "mysql")
        .where(same_owner == owner)
        .order_by(same_owner, number)
        .limit(1)
        .scalar_subquery()
    )


_OWNERS = bindparam("owners", expanding=True)  # type: ignore[var-annotated]
_ARCHIVE_INDEX = "ix_restante_archived_event_recipient_id_sequence_number"
_COUNTED = {
    t: policy.storage for t, policy in POLICIES.items() if isinstance(policy.storage, Counted)
}
_EVENT_SIZES = CompiledStatement(union_all(*_select_event_sizes()))
_INBOXES = select(
    *inbox.c[
        "recipient_id", "tenant_id", "head", "skips", "oldest_cursor", "scheduled_total", "erasures"
    ],
    _select_first(agent_inbox.c.sequence_number, inbox.c.recipient_id),
    _select_first(archived_event.c.sequence_number, inbox.c.recipient_id, _ARCHIVE_INDEX),
).where(inbox.c.head + inbox.c.scheduled_total > 0)
_MEMORIES = select(
    *coordination_tables.agent_memory.c["agent_id", "tenant_id", "memory_revision"],
    _select_first(
        coordination_tables.memory_entry.c.revision,
        coordination_tables.agent_memory.c.agent_id,
        "ix_restante_memory_entry_agent_id_revision",
    ),
)
_ROOMS = select(
    *coordination_tables.room.c["room_id", "tenant_id", "last_number", "skips"],
    _select_first(coordination_tables.room_post.c.number, coordination_tables.room.c.room_id),
)

_PENDING_COUNTS = tuple(map(_count_queued, PENDING_STATES))
_QUARANTINED_COUNTS = _count_queued(State.QUARANTINED)
_LEASE_GROUPS = (lease_entry.c.recipient_id, _start_of(lease_entry.c.sequence_number))
# A renewal, which can store progress, moves the end of its lease.
_CLAIMED_COUNTS = (
    select(*_LEASE_GROUPS, func.count(), func.max(lease_entry.c.due_at))
    .where(lease_entry.c.recipient_id.in_(_OWNERS))
    .group_by(*_LEASE_GROUPS)
)
_SCHEDULED_COUNTS = (
    select(scheduled_event.c.recipient_id, func.count())
    .with_hint(scheduled_event, SCHEDULED_INDEX_HINT, "mysql")
    .where(scheduled_event.c.recipient_id.in_(_OWNERS), scheduled_event.c.due_at.is_not(None))
    .group_by(scheduled_event.c.recipient_id)
)
