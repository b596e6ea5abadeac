"""How much there is in an inbox. Counts are exact to 10,000 and say when they stop there."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any, NamedTuple

from sqlalchemy import bindparam, func, literal, select, union_all
from sqlalchemy.orm import Session

from restante.inbox.envelope import instant
from restante.inbox.read import seen
from restante.inbox.summary import STREAM_ALIVE
from restante.lifecycle import PENDING_GATES, Gate
from restante.permissions.principal import Principal, Project
from restante.permissions.scopes import Verb
from restante.storage.mysql.statements import Statement
from restante.storage.tables.inbox import agent_inbox, presence, scheduled_event
from restante.storage.tables.notifications import node, open_stream

# MERGED restante/inbox/ranks
# The ranks that a state of a project has: one look into the index for each, none at what lies between.
#
# A GROUP BY would ask for the same; whether it leaps from rank to rank is the server's choice, and
# MySQL chose to read all there was.

_BELOW_ALL = -1_000


class NextRankRow(NamedTuple):
    """The first event of the next rank."""

    rank: int
    sequence_number: int


def ranks(
    session: Session, recipient_id: bytes, project_id: bytes, state: Gate
) -> Iterator[tuple[int, int]]:
    """(rank, its lowest sequence number), the best rank first."""
    place = {"recipient": recipient_id, "project": project_id, "state_is": state.value}
    rank = _BELOW_ALL
    while (row := _NEXT.first(session, {**place, "above": rank})) is not None:
        rank = row.rank
        yield rank, row.sequence_number


_NEXT = Statement(
    select(agent_inbox.c.rank, agent_inbox.c.sequence_number)
    .with_hint(agent_inbox, "FORCE INDEX (ix_restante_agent_inbox_claim)", "mysql")
    .where(
        agent_inbox.c.recipient_id == bindparam("recipient"),
        agent_inbox.c.project_id == bindparam("project"),
        agent_inbox.c.state == bindparam("state_is"),
        agent_inbox.c.rank > bindparam("above"),
    )
    .order_by(agent_inbox.c.rank, agent_inbox.c.sequence_number)
    .limit(1),
    NextRankRow,
)


# MERGED restante/inbox/stats

MOST = 10_000

_COUNTED = (*PENDING_GATES, Gate.CLAIMED, Gate.QUARANTINED)


def stats(
    session: Session, agent: Principal, projects: Sequence[Project] | None = None
) -> dict[str, Any]:
    """Count the inbox's events in `projects` (default: all that the agent may read)."""
    projects = projects or agent.require_any(Verb.READ)
    first = seen(session, agent, projects)
    counts = _counts(session, agent.id, projects)
    told: dict[str, Any] = {}
    for name, states in (
        ("pending", PENDING_GATES),
        ("claimable", (Gate.CLAIMABLE,)),
        ("scheduled", (Gate.SCHEDULED,)),
        ("claimed", (Gate.CLAIMED,)),
        ("quarantined", (Gate.QUARANTINED,)),
    ):
        total = sum(counts.get(state, 0) for state in states)
        told[name] = min(total, MOST)
        if total > MOST:
            told["capped"] = True
    oldest = oldest_pending_at(session, agent.id, projects)
    streams, last_seen_at = _presence(session, agent.id, first.now)
    return told | {
        "oldest_pending_age_seconds": None
        if oldest is None
        else max(0.0, (first.now - oldest).total_seconds()),
        "head": first.head,
        "oldest_cursor": first.oldest_cursor,
        "epoch": first.epoch.hex(),
        "streams": streams,
        "last_seen_at": instant(last_seen_at),
    }


def oldest_pending_at(
    session: Session, recipient_id: bytes, projects: Sequence[Project]
) -> datetime | None:
    """When the longest pending event became available: the lowest sequence of each rank, by index."""
    lowest = [
        sequence
        for project in projects
        for state in PENDING_GATES
        for _, sequence in ranks(session, recipient_id, project.id, state)
    ]
    if not lowest:
        return None
    return (
        session.connection()
        .execute(
            select(func.min(agent_inbox.c.available_at)).where(
                agent_inbox.c.recipient_id == recipient_id,
                agent_inbox.c.sequence_number.in_(lowest),
            )
        )
        .scalar()
    )


def _counts(session: Session, recipient_id: bytes, projects: Sequence[Project]) -> dict[Gate, int]:
    parts = []
    for project in projects:
        for state in _COUNTED:
            rows = (
                select(literal(1).label("one"))
                .where(
                    agent_inbox.c.recipient_id == recipient_id,
                    agent_inbox.c.project_id == project.id,
                    agent_inbox.c.state == state.value,
                )
                .limit(MOST + 1)
                .subquery()
            )
            parts.append(
                select(literal(state.value).label("state"), func.count()).select_from(rows)
            )
        waiting = (
            select(literal(1).label("one"))
            .with_hint(
                scheduled_event,
                "FORCE INDEX (ix_restante_scheduled_event_recipient_id_due_at_event_id)",
                "mysql",
            )
            .where(
                scheduled_event.c.recipient_id == recipient_id,
                scheduled_event.c.project_id == project.id,
                scheduled_event.c.due_at.is_not(None),
            )
            .limit(MOST + 1)
            .subquery()
        )
        parts.append(
            select(literal(Gate.SCHEDULED.value).label("state"), func.count()).select_from(waiting)
        )
    counts: dict[Gate, int] = {}
    for value, number in session.connection().execute(union_all(*parts)):
        counts[Gate(value)] = counts.get(Gate(value), 0) + number
    return counts


def _presence(session: Session, recipient_id: bytes, now: datetime) -> tuple[int, datetime | None]:
    connection = session.connection()
    streams = connection.execute(
        select(func.count())
        .select_from(open_stream)
        .join(node, node.c.node_id == open_stream.c.node_id)
        .where(open_stream.c.recipient_id == recipient_id, node.c.seen_at > now - STREAM_ALIVE)
    ).scalar_one()
    last_seen_at = connection.execute(
        select(presence.c.last_seen_at).where(presence.c.recipient_id == recipient_id)
    ).scalar()
    return streams, last_seen_at
