"""Complete a delivery report without a claim, because its agent has learned the outcome otherwise."""

from __future__ import annotations

import orjson
from sqlalchemy import bindparam
from sqlalchemy.orm import Session

from restante.inbox.events import indexes, lookup, rows
from restante.inbox.events.lookup import RowWithPayload
from restante.inbox.leasing.cursor_commit import complete_unclaimed
from restante.inbox.state import locks, reports
from restante.lifecycle import State
from restante.models.inbox import EventContent, QueueEntry
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction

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
            if _is_report(session, row.event_id, row.envelope, event_id, status):
                complete_unclaimed(session, agent, [row])
                return
        if len(newest) < limit:
            return


def _is_report(
    session: Session, report_id: bytes, stored_envelope: bytes, event_id: str, status: str
) -> bool:
    envelope = orjson.loads(stored_envelope)
    if (envelope["type"], envelope["causation_id"]) != (reports.EVENT_TYPE, event_id):
        return False
    # The payload is None if the report has just been acknowledged.
    payload = lookup.get_event(session, report_id, RowWithPayload).row.payload
    return payload is not None and orjson.loads(payload).get("status") == status


_NEWEST = (
    rows.join_content(
        indexes.select_events(QueueEntry.__table__, *locks.LOCATION_COLUMNS, EventContent.envelope)
    )
    .with_hint(QueueEntry, "FORCE INDEX (PRIMARY)", "mysql")
    .where(
        QueueEntry.recipient_id == bindparam("recipient"),
        QueueEntry.project_id == bindparam("project"),
        QueueEntry.state == State.CLAIMABLE.value,
        QueueEntry.rank == 0,
    )
    .order_by(QueueEntry.sequence_number.desc())
    .limit(bindparam("max_rows"))
)
