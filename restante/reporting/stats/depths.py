"""Measure the depth and oldest pending event of each inbox and project."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import cache, cached_property
from typing import Any, NamedTuple

from sqlalchemy import (
    ColumnElement,
    FromClause,
    Integer,
    SQLColumnExpression,
    Table,
    bindparam,
    case,
    cast,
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
from restante.lifecycle import PENDING_STATES, State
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


@dataclass(frozen=True)
class InboxDepth:
    """An inbox's depth in each project in which it has open events, by project id."""

    recipient_id: bytes
    tenant_id: bytes
    projects: Mapping[bytes, Depth]

    @cached_property
    def total(self) -> Depth:
        """The depth in all projects."""
        return sum_depths(self.projects.values()) if self.projects else EMPTY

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
    projects = _load_depths(session, _IS_LISTED, recipients=ids)
    result = [InboxDepth(id_, tenant_id, projects[id_]) for id_, tenant_id in inboxes]
    return result, ids[-1] if len(ids) == INBOXES_PER_BATCH else None


def list_sampled_tenants(session: Session) -> set[bytes]:
    """Return the ids of the tenants that have an inbox."""
    return set(session.scalars(_TENANTS))


def measure_tenant(session: Session, tenant_id: bytes) -> list[InboxDepth]:
    """Measure those inboxes of a tenant that have unfinished events."""
    found = _load_depths(session, _IN_TENANT, tenant=tenant_id)
    return [InboxDepth(id_, tenant_id, projects) for id_, projects in found.items()]


def select_depths(inboxes: ColumnElement[bool], dialect: str) -> AnySelect:
    """Select the fields of `Depth` for each `recipient_id` and `project_id` with unfinished events.

    `inboxes` is a condition on the table `inbox`. The query reads one index entry for each
    unfinished event. On SQLite, it also passes those of cancelled and expired events.
    """
    others = (part.where(inboxes) for part in _PARTS)
    queued = _select_queued_in_order(inboxes) if dialect == "sqlite" else _select_queued(inboxes)
    parts = union_all(queued, *others).subquery("parts")
    key = parts.c["recipient_id", "project_id"]
    counts = (cast(func.sum(parts.c[name]), Integer).label(name) for name in _STATUSES)
    return (
        select(*key, *counts, func.min(InboxEvent.available_at).label("oldest_at"))
        .outerjoin_from(parts, InboxEvent, is_event_of(parts))
        .group_by(*key)
    )


def _load_depths(session: Session, inboxes: Any, **values: Any) -> dict[bytes, dict[bytes, Depth]]:
    projects: defaultdict[bytes, dict[bytes, Depth]] = defaultdict(dict)
    for row in session.execute(_get_query(inboxes, session.connection().dialect.name), values):
        projects[row.recipient_id][row.project_id] = Depth.from_row(row)
    return projects


def _select_queued_in_order(condition: ColumnElement[bool]) -> AnySelect:
    """Count pending and quarantined events without a join, after which SQLite would sort them all."""
    entries, state = QueueEntry.__table__, QueueEntry.state
    is_pending = state.in_([each.value for each in PENDING_STATES])
    is_quarantined = state == State.QUARANTINED.value
    counts = _select_counts(
        entries,
        entries,
        pending=case((is_pending, func.count()), else_=0),
        quarantined=case((is_quarantined, func.count()), else_=0),
        sequence_number=case((is_pending, func.min(QueueEntry.sequence_number))),
    ).where(QueueEntry.recipient_id.in_(select(Inbox.recipient_id).where(condition)))
    return counts.group_by(state).having(is_pending | is_quarantined)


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
    return (
        _select_counts(
            inboxes,
            QueueEntry.__table__,
            pending=func.count(_PENDING_NUMBER),
            quarantined=func.count() - func.count(_PENDING_NUMBER),
            sequence_number=func.min(_PENDING_NUMBER),
        )
        .with_hint(QueueEntry, "FORCE INDEX (PRIMARY)", "mysql")
        .join(Project, Project.tenant_id == inboxes.c.tenant_id)
        .where(Project.project_id.between(inboxes.c.first_id, inboxes.c.last_id))
        .join(_STATES, true())
        .outerjoin(
            QueueEntry,
            (entry.recipient_id == inboxes.c.recipient_id)
            & (entry.project_id == Project.project_id)
            & (entry.state == _STATES.c.state),
        )
        .having(func.count(entry.state) > 0)
    )


def _select_counts(
    inboxes: FromClause, entries: Table, **values: SQLColumnExpression[Any]
) -> AnySelect:
    """Select counts from a table that the caller joins to `inboxes`. Other statuses count as 0.

    The value `sequence_number` is that of the first pending event.
    """
    key = (inboxes.c.recipient_id, entries.c.project_id)
    columns = {**dict.fromkeys(_STATUSES, literal(0)), "sequence_number": null(), **values}
    return (
        select(*key, *(value.label(name) for name, value in columns.items()))
        # Otherwise MySQL may start from the entries and read them all.
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .select_from(inboxes)
        .group_by(*key)
    )


_STATUSES = ("pending", "scheduled", "claimed", "quarantined")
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
    *(select(literal(state.value).label("state")) for state in (*PENDING_STATES, State.QUARANTINED))
).subquery("states")
_PENDING_NUMBER = case((QueueEntry.state != State.QUARANTINED.value, QueueEntry.sequence_number))
_PARTS = (
    _select_counts(Inbox.__table__, LeaseEntry.__table__, claimed=func.count())
    .with_hint(LeaseEntry, "FORCE INDEX (PRIMARY)", "mysql")
    .join(LeaseEntry, LeaseEntry.recipient_id == Inbox.recipient_id),
    _select_counts(Inbox.__table__, ScheduledEvent.__table__, scheduled=func.count())
    .with_hint(ScheduledEvent, SCHEDULED_INDEX_HINT, "mysql")
    .join(ScheduledEvent, ScheduledEvent.recipient_id == Inbox.recipient_id)
    .where(ScheduledEvent.due_at.is_not(None)),
)
_IS_LISTED = Inbox.recipient_id.in_(bindparam("recipients", expanding=True))
_IN_TENANT = Inbox.tenant_id == bindparam("tenant")
_get_query = cache(select_depths)
