"""Measure the depth and oldest pending event of each inbox and project, in batches."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, NamedTuple

from sqlalchemy import bindparam, case, func, literal, select, true, union_all

from restante.inbox.indexes import SCHEDULED_INDEX_HINT
from restante.lifecycle import PENDING_STATES, State
from restante.session import Session
from restante.storage.ids import not_self_test
from restante.storage.tables.accounts import project
from restante.storage.tables.inbox import (
    agent_inbox,
    inbox,
    lease_entry,
    queue_entry,
    scheduled_event,
)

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


@dataclass(frozen=True, slots=True)
class InboxDepth:
    """An inbox's depth in each project in which it has open events, by project id."""

    recipient_id: bytes
    tenant_id: bytes
    projects: Mapping[bytes, Depth]

    @property
    def total(self) -> Depth:
        """The depth in all projects."""
        return sum_depths(self.projects.values()) if self.projects else EMPTY

    @property
    def unsettled(self) -> int:
        """The largest count that `max_pending` limits: one project's pending or scheduled events."""
        return max((max(d.pending, d.scheduled) for d in self.projects.values()), default=0)


def measure_depths(session: Session, after: bytes) -> tuple[list[InboxDepth], bytes | None]:
    """Measure the next 200 inboxes after an id.

    The query reads one index range per inbox, project and state, and only unfinished events.

    Returns:
        The depths, and the id to continue after, or None if there are no more inboxes.
    """
    inboxes = session.execute(_NEXT_INBOXES, {"after": after}).all()
    if not inboxes:
        return [], None
    ids = [row.recipient_id for row in inboxes]
    projects: defaultdict[bytes, dict[bytes, Depth]] = defaultdict(dict)
    for row in session.execute(_COUNTS_WITH_OLDEST, {"recipients": ids}):
        projects[row.recipient_id][row.project_id] = Depth(
            pending=row.pending, quarantined=row.queued - row.pending, oldest_at=row.available_at
        )
    for status, query in (("scheduled", _SCHEDULED_COUNTS), ("claimed", _CLAIMED_COUNTS)):
        for recipient_id, project_id, number in session.execute(query, {"recipients": ids}):
            depth = projects[recipient_id].get(project_id, EMPTY)
            projects[recipient_id][project_id] = depth._replace(**{status: number})
    result = [
        InboxDepth(row.recipient_id, row.tenant_id, projects[row.recipient_id]) for row in inboxes
    ]
    return result, ids[-1] if len(ids) == INBOXES_PER_BATCH else None


_NEXT_INBOXES = (
    select(inbox.c.recipient_id, inbox.c.tenant_id)
    .where(inbox.c.recipient_id > bindparam("after"), not_self_test(inbox.c.recipient_id))
    .order_by(inbox.c.recipient_id)
    .limit(INBOXES_PER_BATCH)
)
# Join on one state at a time. With `IN`, the database would also read the entries of an inbox's
# cancelled and expired events.
_STATES = union_all(
    *(select(literal(state.value).label("state")) for state in (*PENDING_STATES, State.QUARANTINED))
).subquery("states")
_PENDING_NUMBER = case(
    (queue_entry.c.state != State.QUARANTINED.value, queue_entry.c.sequence_number)
)
_COUNTS = (
    select(
        inbox.c.recipient_id,
        project.c.project_id,
        func.count().label("queued"),
        func.count(_PENDING_NUMBER).label("pending"),
        func.min(_PENDING_NUMBER).label("lowest"),
    )
    .with_hint(queue_entry, "FORCE INDEX (PRIMARY)", "mysql")
    # Otherwise MySQL joins the states last and reads the whole inbox.
    .prefix_with("STRAIGHT_JOIN", dialect="mysql")
    .select_from(inbox)
    .join(project, project.c.tenant_id == inbox.c.tenant_id)
    .join(_STATES, true())
    .join(
        queue_entry,
        (queue_entry.c.recipient_id == inbox.c.recipient_id)
        & (queue_entry.c.project_id == project.c.project_id)
        & (queue_entry.c.state == _STATES.c.state),
    )
    .where(inbox.c.recipient_id.in_(bindparam("recipients", expanding=True)))
    .group_by(inbox.c.recipient_id, project.c.project_id)
    .subquery("counted")
)
_COUNTS_WITH_OLDEST = select(_COUNTS, agent_inbox.c.available_at).outerjoin(
    agent_inbox,
    (agent_inbox.c.recipient_id == _COUNTS.c.recipient_id)
    & (agent_inbox.c.sequence_number == _COUNTS.c.lowest),
)
_CLAIMED_COUNTS = (
    select(lease_entry.c.recipient_id, lease_entry.c.project_id, func.count())
    .where(lease_entry.c.recipient_id.in_(bindparam("recipients", expanding=True)))
    .group_by(lease_entry.c.recipient_id, lease_entry.c.project_id)
)
_SCHEDULED_COUNTS = (
    select(scheduled_event.c.recipient_id, scheduled_event.c.project_id, func.count())
    .with_hint(scheduled_event, SCHEDULED_INDEX_HINT, "mysql")
    .where(
        scheduled_event.c.recipient_id.in_(bindparam("recipients", expanding=True)),
        scheduled_event.c.due_at.is_not(None),
    )
    .group_by(scheduled_event.c.recipient_id, scheduled_event.c.project_id)
)
