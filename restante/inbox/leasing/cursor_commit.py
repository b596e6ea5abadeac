"""Commit a cursor: acknowledge events for an agent that reads by cursor and never claims.

A commit completes pending events in sequence order. It skips events that were ever claimed, work
assignments, and rows that a concurrent claim has locked.
"""

from __future__ import annotations

from collections.abc import Sequence

from sqlalchemy import bindparam
from sqlalchemy.orm import Session

from restante.errors import ValidationFailed
from restante.inbox.events import indexes
from restante.inbox.events.kept_payloads import keep_payloads
from restante.inbox.leasing.report_locks import lock_inboxes_first
from restante.inbox.reading.event_counts import iter_ranks
from restante.inbox.reading.summary import check_cursor, refresh_summary
from restante.inbox.state import locks, transitions
from restante.lifecycle import TRANSITIONS, Trigger
from restante.models.inbox import InboxEvent, QueueEntry
from restante.permissions.principal import CachedProject, Principal
from restante.permissions.scopes import ScopeAction

MAX_EVENTS = 1_000


def commit_through(
    session: Session, agent: Principal, through_cursor: int, epoch: str | None
) -> tuple[int, bool]:
    """Complete up to `MAX_EVENTS` pending events at or below a cursor.

    Returns:
        The number of completed events, and whether more remain at or below the cursor.

    Raises:
        CursorGone: `epoch` is not the inbox's epoch.
        ValidationFailed: The cursor is beyond the head.
    """
    projects = agent.require_any(ScopeAction.CLAIM)
    summary = refresh_summary(session, agent, projects)
    check_cursor(session, agent.id, summary, None, epoch)
    if through_cursor > summary.head:
        raise ValidationFailed.at(
            "/through_cursor",
            f"is {through_cursor}, but the inbox's last sequence number (head) is {summary.head}. "
            "Use a cursor that the server returned when you read the inbox.",
        )
    found = _list_candidates(session, agent.id, projects, through_cursor)
    return complete_unclaimed(session, agent, found[:MAX_EVENTS]), len(found) > MAX_EVENTS


def complete_unclaimed(
    session: Session, agent: Principal, candidates: Sequence[locks.EventLocation]
) -> int:
    """Complete those candidates that are pending, unlocked and were never claimed. Return the count.

    The candidates must be in the agent's inbox.
    """
    lock_inboxes_first(session, [agent.id], [row.event_id for row in candidates])
    locked = locks.lock_events(session, candidates, skip_locked=True)
    decided = [transitions.decide(row, Trigger.COMMIT, locked.now) for row in locked.rows.values()]
    changes = [change for change in decided if change and change.trigger is Trigger.COMMIT]
    keep_payloads(session, agent, [change.row for change in changes], locked.now)
    transitions.change_states(session, changes, locked.keys, locked.now)
    return len(changes)


def _list_candidates(
    session: Session, recipient_id: bytes, projects: Sequence[CachedProject], through: int
) -> list[locks.EventLocation]:
    """Find the events to complete in sequence order, without locks. Reads one index range per rank."""
    found: list[locks.EventLocation] = []
    for project in projects:
        for state in TRANSITIONS[Trigger.COMMIT].sources:
            params = {"recipient": recipient_id, "project": project.id, "state_is": state.value}
            for rank, _ in iter_ranks(session, recipient_id, project.id, state):
                found += session.execute(
                    _PENDING_ROWS, {**params, "rank_is": rank, "through": through}
                )
    return sorted(found, key=lambda row: row.sequence_number)


_PENDING_ROWS = (
    indexes.select_events(QueueEntry.__table__, *locks.LOCATION_COLUMNS)
    .where(
        QueueEntry.recipient_id == bindparam("recipient"),
        QueueEntry.project_id == bindparam("project"),
        QueueEntry.state == bindparam("state_is"),
        QueueEntry.rank == bindparam("rank_is"),
        QueueEntry.sequence_number <= bindparam("through"),
        InboxEvent.first_claimed_at.is_(None),
        InboxEvent.is_assignment.is_(False),
    )
    .order_by(QueueEntry.sequence_number)
    .limit(MAX_EVENTS + 1)
)
