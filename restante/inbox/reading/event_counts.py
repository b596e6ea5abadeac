"""Count the events in an inbox. Counts are exact up to 10,000 and are marked `capped` beyond that."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any

from sqlalchemy import bindparam, case, func, literal, select, union_all
from sqlalchemy.orm import Session

from restante.inbox.events.indexes import SCHEDULED_INDEX_HINT
from restante.inbox.reading.summary import refresh_summary
from restante.lifecycle import PENDING_STATES, ClaimEnd, State
from restante.models.inbox import InboxEvent, LeaseEntry, Presence, QueueEntry, ScheduledEvent
from restante.models.notifications import Node, OpenStream
from restante.notifications.registry import NODE_TIMEOUT
from restante.permissions.principal import CachedProject, Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import format_timestamp
from restante.storage.numbering import load_numbering

_BELOW_MIN_RANK = -1_000


COUNT_CAP = 10_000

_COUNTED_STATES = (*PENDING_STATES, State.CLAIMED, State.QUARANTINED)


def iter_ranks(
    session: Session, recipient_id: bytes, project_id: bytes, state: State
) -> Iterator[tuple[int, int]]:
    """Yield each rank in a project and state with its lowest sequence number, in claim order.

    A rank is a negated priority. Each one costs a single index lookup. A GROUP BY would give the
    same result, but MySQL scans all the rows for it.
    """
    params = {"recipient": recipient_id, "project": project_id, "state_is": state.value}
    rank = _BELOW_MIN_RANK
    while (row := session.execute(_NEXT_RANK, {**params, "above": rank}).first()) is not None:
        rank = row.rank
        yield rank, row.sequence_number


def load_stats(
    session: Session,
    agent: Principal,
    projects: Sequence[CachedProject] | None = None,
    *,
    last_claim: bool = False,
) -> dict[str, Any]:
    """Count the inbox's events in `projects` (default: all that the agent may read)."""
    projects = projects or agent.require_any(ScopeAction.READ)
    summary = refresh_summary(session, agent, projects)
    counts = _count_by_state(session, agent.id, projects)
    result: dict[str, Any] = {}
    for name, states in (
        ("pending", PENDING_STATES),
        ("claimable", () if summary.throttled_until else (State.CLAIMABLE,)),
        ("scheduled", (State.SCHEDULED,)),
        ("claimed", (State.CLAIMED,)),
        ("quarantined", (State.QUARANTINED,)),
    ):
        total = sum(counts.get(state, 0) for state in states)
        result[name] = min(total, COUNT_CAP)
        if total > COUNT_CAP:
            result["capped"] = True
    if summary.throttled_until is not None:
        result["throttled_until"] = format_timestamp(summary.throttled_until)
    if last_claim:
        claimed_at = load_last_claim(session, agent.id, projects)
        result["last_claimed_at"] = format_timestamp(claimed_at)
    oldest = oldest_pending_at(session, agent.id, projects)
    streams, last_seen_at = _load_presence(session, agent.id, summary.now)
    return result | {
        "oldest_pending_age_seconds": None
        if oldest is None
        else max(0.0, (summary.now - oldest).total_seconds()),
        "head": summary.head,
        "oldest_cursor": summary.oldest_cursor,
        "epoch": summary.epoch.hex(),
        "streams": streams,
        "last_seen_at": format_timestamp(last_seen_at),
    }


def load_last_claim(
    session: Session, recipient_id: bytes, projects: Sequence[CachedProject]
) -> datetime | None:
    """Return when the agent last took one of its newest 10,000 events, or None.

    Completing an event without a claim counts too. For an event that the agent keeps releasing
    without a delay, only the first claim counts, so that `restante-agent wake` backs off.
    """
    columns = InboxEvent
    completed_at = case((columns.state == State.COMPLETED.value, columns.finished_at))
    keeps_returning = (
        (columns.releases > 1)
        & columns.claim_ended_by.in_((ClaimEnd.RELEASED.value, ClaimEnd.CONSUMER_EXITED.value))
        & (columns.state != State.QUARANTINED.value)
    )
    taken_at = case(
        (keeps_returning, columns.first_claimed_at),
        else_=func.coalesce(columns.claimed_at, completed_at),
    )
    query = select(func.max(taken_at)).where(
        columns.recipient_id == recipient_id,
        columns.sequence_number > load_numbering(session, recipient_id).step_back(COUNT_CAP),
        columns.project_id.in_([project.id for project in projects]),
    )
    latest: datetime | None = session.scalar(query)
    return latest


def oldest_pending_at(
    session: Session, recipient_id: bytes, projects: Sequence[CachedProject]
) -> datetime | None:
    """Return when the oldest pending event became available. Reads one event per rank."""
    lowest = [
        sequence
        for project in projects
        for state in PENDING_STATES
        for _, sequence in iter_ranks(session, recipient_id, project.id, state)
    ]
    if not lowest:
        return None
    return session.scalar(
        select(func.min(InboxEvent.available_at)).where(
            InboxEvent.recipient_id == recipient_id,
            InboxEvent.sequence_number.in_(lowest),
        )
    )


def _count_by_state(
    session: Session, recipient_id: bytes, projects: Sequence[CachedProject]
) -> dict[State, int]:
    parts = []
    for project in projects:
        for state in _COUNTED_STATES:
            entries = LeaseEntry.__table__ if state is State.CLAIMED else QueueEntry.__table__
            query = select(literal(1).label("one")).where(
                entries.c.recipient_id == recipient_id, entries.c.project_id == project.id
            )
            if entries is QueueEntry.__table__:
                query = query.where(QueueEntry.state == state.value)
            rows = query.limit(COUNT_CAP + 1).subquery()
            parts.append(
                select(literal(state.value).label("state"), func.count()).select_from(rows)
            )
        scheduled = (
            select(literal(1).label("one"))
            .with_hint(ScheduledEvent, SCHEDULED_INDEX_HINT, "mysql")
            .where(
                ScheduledEvent.recipient_id == recipient_id,
                ScheduledEvent.project_id == project.id,
                ScheduledEvent.due_at.is_not(None),
            )
            .limit(COUNT_CAP + 1)
            .subquery()
        )
        parts.append(
            select(literal(State.SCHEDULED.value).label("state"), func.count()).select_from(
                scheduled
            )
        )
    counts: dict[State, int] = {}
    for value, number in session.execute(union_all(*parts)):
        counts[State(value)] = counts.get(State(value), 0) + number
    return counts


def _load_presence(
    session: Session, recipient_id: bytes, now: datetime
) -> tuple[int, datetime | None]:
    streams = session.execute(
        select(func.count())
        .select_from(OpenStream)
        .join(Node, Node.node_id == OpenStream.node_id)
        .where(OpenStream.recipient_id == recipient_id, Node.seen_at > now - NODE_TIMEOUT)
    ).scalar_one()
    last_seen_at = session.scalar(
        select(Presence.last_seen_at).where(Presence.recipient_id == recipient_id)
    )
    return streams, last_seen_at


_NEXT_RANK = (
    select(QueueEntry.rank, QueueEntry.sequence_number)
    .with_hint(QueueEntry, "FORCE INDEX (PRIMARY)", "mysql")
    .where(
        QueueEntry.recipient_id == bindparam("recipient"),
        QueueEntry.project_id == bindparam("project"),
        QueueEntry.state == bindparam("state_is"),
        QueueEntry.rank > bindparam("above"),
    )
    .order_by(QueueEntry.rank, QueueEntry.sequence_number)
    .limit(1)
)
