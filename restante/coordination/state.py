"""Read the snapshot that an agent starts from, or resumes from after a 410 response.

The first page fixes the cursor and the memory revision. Each page is a separate transaction and the
server stores nothing between them, so a later page may be newer. The agent keeps the higher version
of each key, and then reads the changes after the first page's revision.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from sqlalchemy.orm import Session

from restante.coordination.assignments import list_open_assignments
from restante.coordination.memory import StoredEntry
from restante.coordination.memory_changes import get_revision_range, read_memory_page
from restante.ids import Prefix, encode_id
from restante.inbox.reading.summary import refresh_summary
from restante.models.types import not_null
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage import pagination
from restante.storage.clock import format_timestamp


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentStatePage:
    """One page of an agent's state. `assignments` lists the open ones on the first page only."""

    cursor: int
    epoch: str
    memory_revision: int
    claimable: int
    assignments: list[dict[str, Any]] | None
    memory: list[StoredEntry]
    next_page_token: str | None


def read_state(
    session: Session, agent: Principal, *, limit: int, token: str | None
) -> AgentStatePage:
    """Return a page of state for the projects that the agent can read. Raise PageTokenInvalid."""
    projects = agent.require_any(ScopeAction.READ)
    list_key = ("state", agent.public_id)
    position = pagination.decode(session, list_key, token)
    assignments = None
    if position is None:
        # Read the cursor first, so that the memory includes every write announced up to that
        # cursor.
        summary = refresh_summary(session, agent, projects)
        claimable = 0 if summary.paused else summary.claimable()
        revision = get_revision_range(session, agent.id).revision
        position = [summary.head, summary.epoch.hex(), revision, claimable, 0]
        assignments = _serialize_open_assignments(session, agent)
    cursor, epoch, revision, claimable, after = position
    revisions = get_revision_range(session, agent.id)
    changes = read_memory_page(
        session, agent.id, projects, revisions, after=after, limit=limit, live=True
    )
    next_position = [cursor, epoch, revision, claimable, changes.revision]
    next_token = pagination.encode(session, list_key, next_position) if changes.has_more else None
    return AgentStatePage(
        cursor=cursor,
        epoch=epoch,
        memory_revision=revision,
        claimable=claimable,
        assignments=assignments,
        memory=changes.entries,
        next_page_token=next_token,
    )


def _serialize_open_assignments(session: Session, agent: Principal) -> list[dict[str, Any]]:
    return [
        {
            "assignment_id": row.public_id,
            "project": row.project.slug,
            "event_id": encode_id(Prefix.EVENT, not_null(row.event_id)),
            "created_at": format_timestamp(row.created_at),
            "deadline_at": format_timestamp(row.deadline_at),
        }
        for row in list_open_assignments(session, agent)
    ]
