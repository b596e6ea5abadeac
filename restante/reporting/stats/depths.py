"""Measure the depth and oldest pending event of each inbox and project."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import cache
from typing import Any, NamedTuple

from sqlalchemy import (
    ColumnElement,
    FromClause,
    SQLColumnExpression,
    Table,
    bindparam,
    case,
    desc,
    func,
    literal,
    null,
    select,
    true,
    union_all,
)
from sqlalchemy.orm import Session

from restante.ids import not_self_test
from restante.inbox.events.indexes import SCHEDULED_INDEX_HINT, is_event_of
from restante.inbox.events.rows import AWAITS_ANSWER, HAS_FAILED, select_by_pk
from restante.lifecycle import PENDING_STATES, STATUS_BY_STATE, State
from restante.models.accounts import Project, Tenant
from restante.models.inbox import Inbox, InboxEvent, LeaseEntry, QueueEntry, ScheduledEvent
from restante.models.types import AnySelect

INBOXES_PER_BATCH = 200


class Depth(NamedTuple):
    """The open events by status. `oldest_at` is when the first pending event became available."""

    pending: int = 0
    scheduled: int = 0
    claimed: int = 0
    quarantined: int = 0
    oldest_at: datetime | None = None

    @classmethod
    def from_row(cls, row: Any) -> Depth:
        """Read a depth from a row that has columns with the same names."""
        return cls(row.pending, row.scheduled, row.claimed, row.quarantined, row.oldest_at)

    @property
    def backlog(self) -> int:
        """The number of events that consumers still have to finish."""
        return self.pending + self.claimed


EMPTY = Depth()


def sum_depths(depths: Iterable[Depth]) -> Depth:
    """Return the total of several depths, with the earliest `oldest_at`."""
    pending, scheduled, claimed, quarantined, oldest = zip(EMPTY, *depths, strict=True)
    earliest = min(filter(None, oldest), default=None)
    return Depth(sum(pending), sum(scheduled), sum(claimed), sum(quarantined), earliest)


class PendingGroup(NamedTuple):
    """The pending events of an inbox that have the same project and state.

    Attributes:
        first_id: The id of the event with the lowest sequence number.
        oldest_at: When that event became available.
        first_failures: The attempts that it has used, if it waits for a retry, and otherwise 0.
        first_waits_since: Its `waiting_since`.
        first_awaits_answer: It has asked a question that has not ended.
    """

    project_id: bytes
    state: int
    events: int
    first_id: bytes
    oldest_at: datetime
    first_failures: int
    first_waits_since: datetime | None
    first_awaits_answer: bool


FIRST_EVENT_COLUMNS = (
    InboxEvent.event_id,
    InboxEvent.available_at,
    case((HAS_FAILED, InboxEvent.attempts), else_=0).label("failures"),
    InboxEvent.waiting_since,
    AWAITS_ANSWER.label("awaits_answer"),
)
"""The columns for the last five fields of `PendingGroup`."""


@dataclass(slots=True)
class InboxDepth:
    """An inbox's depth in each project in which it has open events, by project id."""

    recipient_id: bytes
    tenant_id: bytes
    projects: Mapping[bytes, Depth]
    pending_groups: Sequence[PendingGroup] = ()
    total: Depth = field(init=False)
    """The depth in all projects."""

    def __post_init__(self) -> None:
        depths = self.projects.values()
        self.total = sum_depths(depths) if len(depths) > 1 else next(iter(depths), EMPTY)

    @property
    def unsettled(self) -> int:
        """The largest count that `max_pending` limits: one project's pending or scheduled events."""
        return max((max(d.pending, d.scheduled) for d in self.projects.values()), default=0)


def measure_depths(
    session: Session, after: bytes, only: Sequence[bytes] | None = None
) -> tuple[list[InboxDepth], bytes | None]:
    """Measure the next 200 inboxes after an id. `only` limits them to some ids.

    Returns:
        The depths, and the id to continue after, or None if there are no more inboxes.
    """
    query = _NEXT_INBOXES if only is None else _NEXT_INBOXES.where(Inbox.recipient_id.in_(only))
    inboxes = session.execute(query, {"after": after}).all()
    if not inboxes:
        return [], None
    ids = [row.recipient_id for row in inboxes]
    counts = _load_counts(session, _IS_LISTED, recipients=ids)
    result = [_build_depth(id_, tenant_id, counts[id_]) for id_, tenant_id in inboxes]
    return result, ids[-1] if len(ids) == INBOXES_PER_BATCH else None


def list_sampled_tenants(session: Session) -> set[bytes]:
    """Return the ids of the tenants that have an inbox."""
    return set(session.scalars(_TENANTS))


def measure_tenant(session: Session, tenant_id: bytes) -> list[InboxDepth]:
    """Measure those inboxes of a tenant that have unfinished events."""
    counts = _load_counts(session, _IN_TENANT, tenant=tenant_id)
    return [_build_depth(id_, tenant_id, rows) for id_, rows in counts.items()]


def _load_counts(session: Session, inboxes: Any, **values: Any) -> dict[bytes, list[Any]]:
    """Return the rows of `_select_depths` by inbox id."""
    counts = defaultdict[bytes, list[Any]](list)
    connection = session.connection()
    for row in connection.execute(_select_depths(inboxes, connection.dialect.name), values).all():
        counts[row[0]].append(row[1:])
    return counts


def _build_depth(recipient_id: bytes, tenant_id: bytes, rows: Sequence[Any]) -> InboxDepth:
    """Add up an inbox's rows in lists, which takes half the time of `sum_depths`."""
    if len(rows) == 1 and rows[0][1] in PENDING_STATES:  # Most inboxes need no sums.
        group = PendingGroup._make(rows[0])
        depth = Depth(group.events, 0, 0, 0, group.oldest_at)
        return InboxDepth(recipient_id, tenant_id, {group.project_id: depth}, (group,))
    projects, groups = dict[bytes, list[Any]](), []
    for row in rows:
        project_id, state, events, _, oldest_at, _, _, _ = row
        values = projects.setdefault(project_id, [*EMPTY])
        values[_FIELD_BY_STATE[state]] += events
        if state in PENDING_STATES:
            groups.append(PendingGroup._make(row))
            values[-1] = min(oldest_at, values[-1] or oldest_at)
    depths = {project_id: Depth._make(values) for project_id, values in projects.items()}
    return InboxDepth(recipient_id, tenant_id, depths, tuple(groups))


@cache
def _select_depths(inboxes: ColumnElement[bool], dialect: str) -> AnySelect:
    """Count unfinished events by inbox, project and state, and find the first of those in a queue.

    `inboxes` is a condition on the table `inbox`. The query reads the index entries of the
    unfinished events. On SQLite, it also passes those of cancelled and expired events.
    """
    others = (part.where(inboxes) for part in _PARTS)
    queued = _select_queued_in_order(inboxes) if dialect == "sqlite" else _select_queued(inboxes)
    parts = union_all(queued, *others).subquery("parts")
    counts = parts.c["recipient_id", "project_id", "state", "events"]
    return select_by_pk(*counts, *FIRST_EVENT_COLUMNS).outerjoin_from(
        parts, InboxEvent, is_event_of(parts)
    )


def _select_queued_in_order(condition: ColumnElement[bool]) -> AnySelect:
    """Count pending and quarantined events without a join, after which SQLite would sort them all."""
    entries = QueueEntry.__table__
    return (
        _select_counts(entries, entries, QueueEntry.state, func.min(QueueEntry.sequence_number))
        .where(QueueEntry.recipient_id.in_(select(Inbox.recipient_id).where(condition)))
        .group_by(QueueEntry.state)
        .having(QueueEntry.state.in_([state.value for state in _QUEUED_STATES]))
    )


def _select_queued(condition: ColumnElement[bool]) -> AnySelect:
    """Count pending and quarantined events, in the range of projects that each inbox uses."""
    entry = QueueEntry
    used = select(entry.project_id).where(entry.recipient_id == Inbox.recipient_id).limit(1)
    used = used.with_hint(QueueEntry, "FORCE INDEX (PRIMARY)", "mysql")
    # Without the recipient in ORDER BY, MySQL would sort all entries of the inbox.
    first = used.order_by(entry.recipient_id, entry.project_id).label("first_id")
    last = used.order_by(entry.recipient_id.desc(), entry.project_id.desc()).label("last_id")
    ranges = select(Inbox.recipient_id, Inbox.tenant_id, first, last).where(condition)
    inboxes = ranges.distinct().subquery("inboxes")  # DISTINCT makes it find each range only once.
    key = (inboxes.c.recipient_id, Project.project_id, _STATES.c.state)
    queue, projects_and_states = _select_queue(*key), Project.__table__.join(_STATES, true())
    return (
        select(
            *key,
            queue.add_columns(func.count()).label("events"),
            _select_first_number(queue).label("sequence_number"),
        )
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .join_from(inboxes, projects_and_states, Project.tenant_id == inboxes.c.tenant_id)
        .where(Project.project_id.between(inboxes.c.first_id, inboxes.c.last_id))
        .where(queue.add_columns(entry.rank).limit(1).scalar_subquery().is_not(None))
    )


def _select_queue(recipient_id: Any, project_id: Any, state: Any) -> AnySelect:
    """Start a subquery on one queue. A join with GROUP BY would update a temporary row for each entry."""
    return (
        select()
        .select_from(QueueEntry)
        .correlate_except(QueueEntry)
        .with_hint(QueueEntry, "FORCE INDEX (PRIMARY)", "mysql")
        .filter_by(recipient_id=recipient_id, project_id=project_id, state=state)
    )


def _select_first_number(queue: AnySelect) -> ColumnElement[int]:
    """Select a queue's lowest sequence number. It is in the first entry unless priorities differ."""
    number, key = QueueEntry.sequence_number, QueueEntry.__table__.primary_key
    last_rank = queue.add_columns(QueueEntry.rank).order_by(*map(desc, key)).limit(1)
    has_one_priority = QueueEntry.rank == last_rank.scalar_subquery()
    first = queue.add_columns(case((has_one_priority, number))).order_by(*key).limit(1)
    lowest = queue.add_columns(func.min(number))
    return func.coalesce(first.scalar_subquery(), lowest.scalar_subquery())


def _select_counts(
    inboxes: FromClause,
    entries: Table,
    state: SQLColumnExpression[int],
    first_number: SQLColumnExpression[Any],
) -> AnySelect:
    """Count the rows of a table that the caller joins to `inboxes`, by inbox and project."""
    key = (inboxes.c.recipient_id, entries.c.project_id)
    return (
        select(*key, state, func.count().label("events"), first_number.label("sequence_number"))
        # Otherwise MySQL may start from the entries and read them all.
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .select_from(inboxes)
        .group_by(*key)
    )


_QUEUED_STATES = (*PENDING_STATES, State.QUARANTINED)
_FIELD_BY_STATE = {
    state.value: Depth._fields.index(status)
    for state, status in STATUS_BY_STATE.items()
    if status in Depth._fields
}
_NEXT_INBOXES = (
    select(Inbox.recipient_id, Inbox.tenant_id)
    .where(Inbox.recipient_id > bindparam("after"), not_self_test(Inbox.recipient_id))
    .order_by(Inbox.recipient_id)
    .limit(INBOXES_PER_BATCH)
)
_TENANTS = select(Tenant.tenant_id).where(
    not_self_test(Tenant.tenant_id),
    # MySQL would turn EXISTS into a join that may read all inboxes.
    select(1).where(Inbox.tenant_id == Tenant.tenant_id).limit(1).scalar_subquery() == 1,
)
# Join on one state at a time. With `IN`, the database would also read the entries of an inbox's
# cancelled and expired events.
_STATES = union_all(
    *(select(literal(state.value).label("state")) for state in _QUEUED_STATES)
).subquery("states")
_PARTS = (
    _select_counts(Inbox.__table__, LeaseEntry.__table__, literal(State.CLAIMED.value), null())
    .with_hint(LeaseEntry, "FORCE INDEX (PRIMARY)", "mysql")
    .join(LeaseEntry, LeaseEntry.recipient_id == Inbox.recipient_id),
    _select_counts(
        Inbox.__table__, ScheduledEvent.__table__, literal(State.SCHEDULED.value), null()
    )
    .with_hint(ScheduledEvent, SCHEDULED_INDEX_HINT, "mysql")
    .join(ScheduledEvent, ScheduledEvent.recipient_id == Inbox.recipient_id)
    .where(ScheduledEvent.due_at.is_not(None)),
)
_IS_LISTED = Inbox.recipient_id.in_(bindparam("recipients", expanding=True))
_IN_TENANT = Inbox.tenant_id == bindparam("tenant")
