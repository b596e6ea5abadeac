"""Measure the depth and oldest pending event of each inbox, in batches."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import bindparam, case, func, literal, select, true, union_all
from sqlalchemy.orm import Session

from restante.lifecycle import PENDING_STATES, State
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


@dataclass(frozen=True, slots=True)
class InboxDepth:
    """An inbox's event counts. `oldest_at` is when its first pending event became available."""

    recipient_id: bytes
    tenant_id: bytes
    head: int
    pending: int
    scheduled: int
    claimed: int
    quarantined: int
    oldest_at: datetime | None


def measure_depths(session: Session, after: bytes) -> tuple[list[InboxDepth], bytes | None]:
    """Measure the next 200 inboxes after an id.

    The query reads one index range per inbox, project and state, and only unfinished events.

    Returns:
        The depths, and the id to continue after, or None if there are no more inboxes.
    """
    connection = session.connection()
    inboxes = connection.execute(_NEXT_INBOXES, {"after": after}).all()
    if not inboxes:
        return [], None
    ids = [row.recipient_id for row in inboxes]
    counts_by_inbox = {
        row.recipient_id: row
        for row in connection.execute(_COUNTS_WITH_OLDEST, {"recipients": ids})
    }
    scheduled = {
        row.recipient_id: row.number
        for row in connection.execute(_SCHEDULED_COUNTS, {"recipients": ids})
    }
    claimed = {
        row.recipient_id: row.number
        for row in connection.execute(_CLAIMED_COUNTS, {"recipients": ids})
    }
    result = []
    for row in inboxes:
        counts = counts_by_inbox.get(row.recipient_id)
        result.append(
            InboxDepth(
                recipient_id=row.recipient_id,
                tenant_id=row.tenant_id,
                head=row.head,
                pending=0 if counts is None else int(counts.pending),
                scheduled=scheduled.get(row.recipient_id, 0),
                claimed=claimed.get(row.recipient_id, 0),
                quarantined=0 if counts is None else int(counts.quarantined),
                oldest_at=None if counts is None else counts.available_at,
            )
        )
    return result, ids[-1] if len(ids) == INBOXES_PER_BATCH else None


_NEXT_INBOXES = (
    select(inbox.c.recipient_id, inbox.c.tenant_id, inbox.c.head)
    .where(inbox.c.recipient_id > bindparam("after"), not_self_test(inbox.c.recipient_id))
    .order_by(inbox.c.recipient_id)
    .limit(INBOXES_PER_BATCH)
)
_KINDS = dict.fromkeys(PENDING_STATES, "pending") | {State.QUARANTINED: "quarantined"}
# Join on one state at a time. With `IN`, the database would also read the entries of an inbox's
# cancelled and expired events.
_STATES = union_all(
    *(
        select(literal(state.value).label("state"), literal(kind).label("kind"))
        for state, kind in _KINDS.items()
    )
).subquery("states")
_COUNTS = (
    select(
        inbox.c.recipient_id,
        *(
            func.sum(case((_STATES.c.kind == kind, 1), else_=0)).label(kind)
            for kind in ("pending", "quarantined")
        ),
        func.min(case((_STATES.c.kind == "pending", queue_entry.c.sequence_number))).label(
            "lowest"
        ),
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
    .group_by(inbox.c.recipient_id)
    .subquery("counted")
)
_COUNTS_WITH_OLDEST = select(_COUNTS, agent_inbox.c.available_at).outerjoin(
    agent_inbox,
    (agent_inbox.c.recipient_id == _COUNTS.c.recipient_id)
    & (agent_inbox.c.sequence_number == _COUNTS.c.lowest),
)
_CLAIMED_COUNTS = (
    select(lease_entry.c.recipient_id, func.count().label("number"))
    .where(lease_entry.c.recipient_id.in_(bindparam("recipients", expanding=True)))
    .group_by(lease_entry.c.recipient_id)
)
_SCHEDULED_COUNTS = (
    select(scheduled_event.c.recipient_id, func.count().label("number"))
    .with_hint(
        scheduled_event,
        "FORCE INDEX (ix_restante_scheduled_event_recipient_id_due_at_event_id)",
        "mysql",
    )
    .where(
        scheduled_event.c.recipient_id.in_(bindparam("recipients", expanding=True)),
        scheduled_event.c.due_at.is_not(None),
    )
    .group_by(scheduled_event.c.recipient_id)
)
