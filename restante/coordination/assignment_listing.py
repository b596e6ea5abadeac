"""List and inspect a tenant's assignments as an administrator."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from sqlalchemy import ColumnElement, Row, select
from sqlalchemy.orm import Session

from restante import models
from restante.accounts.admin import AdminCaller
from restante.accounts.projects import load_project_slugs
from restante.coordination.assignments import AssignmentState
from restante.coordination.routing import list_decisions
from restante.errors import NotFound
from restante.ids import Prefix, encode_id
from restante.inbox import rows
from restante.inbox.page_size import CONTENT_COLUMNS
from restante.lifecycle import STATUS_BY_STATE, Status, effective_state
from restante.models.coordination import Assignment
from restante.permissions.roles import Permission
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.loading import RowLoader, as_public_id, count_rows, fetch_one

COUNT_CAP = 1_000
STATE_ORDER = (
    AssignmentState.UNROUTABLE,
    AssignmentState.ASSIGNED,
    AssignmentState.COMPLETED,
    AssignmentState.CANCELLED,
    AssignmentState.EXPIRED,
)
"""The list order: assignments that need a member, then running ones, then ended ones."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AssignmentSummary:
    """An assignment with its current or last agent and event. `failed` counts failed candidates."""

    assignment_id: str
    project: str
    state: AssignmentState
    policy: str
    capability: str | None
    agent_id: str | None
    event_id: str | None
    created_by: str
    created_at: datetime
    deadline_at: datetime | None
    ended_at: datetime | None
    reason: str | None
    failed: int
    max_candidates: int
    unread_ms: int | None


_SUMMARIES = RowLoader(
    AssignmentSummary,
    Assignment.__table__,
    assignment_id=as_public_id(Assignment.assignment_id, Prefix.ASSIGNMENT),
    agent_id=as_public_id(Assignment.agent_id, Prefix.AGENT),
    event_id=as_public_id(Assignment.event_id, Prefix.EVENT),
)
_SELECT = _SUMMARIES.select(Assignment.assignment_id.label("id"), Assignment.project_id)


@dataclass(frozen=True, slots=True)
class AssignmentEvent:
    """An event that was published for an assignment. `status` is None if it has been deleted."""

    event_id: str
    agent_id: str
    status: Status | None


@dataclass(frozen=True, slots=True)
class AssignmentDetail:
    """An assignment with its routing decisions and events, oldest first."""

    assignment: AssignmentSummary
    decisions: Sequence[dict[str, Any]]
    events: Sequence[AssignmentEvent]


def list_assignments(
    session: Session,
    admin: AdminCaller,
    *,
    limit: int,
    token: str | None = None,
    state: AssignmentState | None = None,
    agent_id: bytes | None = None,
) -> pagination.Page[AssignmentSummary]:
    """Return a page of assignments, in STATE_ORDER and then newest first.

    Pass `agent_id` to list only the assignments that this agent has, or had last.
    """
    admin.require(Permission.EVENTS_READ)
    list_key = ("assignments", admin.tenant_id.hex(), state or "", (agent_id or b"").hex())
    states, before = list(STATE_ORDER if state is None else (state,)), None
    if (position := pagination.decode(session, list_key, token)) is not None:
        states = states[states.index(AssignmentState(position[0])) :]
        before = bytes.fromhex(position[1])
    rows: list[Row[Any]] = []
    for current_state in states:
        query = _SELECT.where(
            Assignment.tenant_id == admin.tenant_id, Assignment.state == current_state
        )
        if agent_id is not None:
            query = query.where(Assignment.agent_id == agent_id)
        if before is not None:
            query = query.where(Assignment.assignment_id < before)
        before = None
        query = query.order_by(Assignment.assignment_id.desc()).limit(limit + 1 - len(rows))
        rows += session.execute(query)
        if len(rows) > limit:
            break
    page = pagination.paginate(session, list_key, rows, limit, lambda row: [row.state, row.id])
    slugs = load_project_slugs(session, admin.tenant_id)
    return page.map(lambda row: _SUMMARIES.build(row, project=slugs[row.project_id]))


def count_unroutable(session: Session, admin: AdminCaller) -> int:
    """Count the tenant's unroutable assignments, stopping at COUNT_CAP + 1."""
    return _count(session, admin, Assignment.state == AssignmentState.UNROUTABLE)


def count_held(session: Session, admin: AdminCaller, agent_id: bytes) -> int:
    """Count the assignments that an agent holds, stopping at COUNT_CAP + 1."""
    held = (Assignment.agent_id == agent_id, Assignment.state == AssignmentState.ASSIGNED)
    return _count(session, admin, *held)


def _count(session: Session, admin: AdminCaller, *conditions: ColumnElement[bool]) -> int:
    admin.require(Permission.EVENTS_READ)
    query = select(Assignment.assignment_id).filter_by(tenant_id=admin.tenant_id)
    return count_rows(session, query.where(*conditions).limit(COUNT_CAP + 1))


def read_assignment(
    session: Session, admin: AdminCaller, assignment_id: bytes | None
) -> AssignmentDetail:
    """Return one of the tenant's assignments, or raise NotFound."""
    admin.require(Permission.EVENTS_READ)
    query = _SELECT.where(Assignment.tenant_id == admin.tenant_id)
    row = fetch_one(session, query.where(Assignment.assignment_id == assignment_id))
    slugs = load_project_slugs(session, admin.tenant_id)
    event_rows = session.execute(
        select(
            models.coordination.AssignmentEvent.event_id,
            models.coordination.AssignmentEvent.agent_id,
        )
        .filter_by(assignment_id=row.id)
        .order_by(models.coordination.AssignmentEvent.event_id)
    )
    now = database_now(session)
    return AssignmentDetail(
        _SUMMARIES.build(row, project=slugs[row.project_id]),
        list_decisions(session, row.id),
        [
            AssignmentEvent(
                encode_id(Prefix.EVENT, event_row.event_id),
                encode_id(Prefix.AGENT, event_row.agent_id),
                _status(session, event_row.event_id, now),
            )
            for event_row in event_rows.all()
        ],
    )


def _status(session: Session, event_id: bytes, now: datetime) -> Status | None:
    try:
        found = rows.find_event(session, event_id, without=CONTENT_COLUMNS)
    except NotFound:
        return None
    return STATUS_BY_STATE[effective_state(found.row, now)]
