"""Complete a delivery report without a claim, because its agent has learned the outcome otherwise."""

from __future__ import annotations

from typing import Any

import orjson
from sqlalchemy import bindparam

from restante.inbox import indexes, locks, reports, rows
from restante.inbox.leasing.commit import complete_unclaimed
from restante.lifecycle import State
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.session import Session
from restante.storage.tables.inbox import event_content, queue_entry

SEARCH_LIMITS = (10, 1_000)
"""No index leads from an event to its report, so this many of the newest events are searched."""


def dismiss_report(
    session: Session, agent: Principal, *, project: str, event_id: str, status: str
) -> None:
    """Complete the agent's report that an event has reached `status`, if it was never claimed.

    A report that is not found stays in the inbox, so the outcome may arrive twice but is not lost.

    Raises:
        InsufficientScope: The agent may not claim in the project.
    """
    values = {"recipient": agent.id, "project": agent.require(ScopeAction.CLAIM, project).id}
    for limit in SEARCH_LIMITS:
        newest = session.execute(_NEWEST, values | {"max_rows": limit}).all()
        for row in newest:
            if _is_report(session, row, event_id, status):
                complete_unclaimed(session, agent, [row])
                return
        if len(newest) < limit:
            return


def _is_report(session: Session, row: Any, event_id: str, status: str) -> bool:
    envelope = orjson.loads(row.envelope)
    if (envelope["type"], envelope["causation_id"]) != (reports.EVENT_TYPE, event_id):
        return False
    payload = rows.find_event(session, row.event_id).row.payload  # None if just acknowledged.
    return payload is not None and orjson.loads(payload).get("status") == status


_NEWEST = (
    rows.join_content(
        indexes.select_events(queue_entry, *locks.LOCATION_COLUMNS, event_content.c.envelope)
    )
    .with_hint(queue_entry, "FORCE INDEX (PRIMARY)", "mysql")
    .where(
        queue_entry.c.recipient_id == bindparam("recipient"),
        queue_entry.c.project_id == bindparam("project"),
        queue_entry.c.state == State.CLAIMABLE.value,
        queue_entry.c.rank == 0,
    )
    .order_by(queue_entry.c.sequence_number.desc())
    .limit(bindparam("max_rows"))
)
