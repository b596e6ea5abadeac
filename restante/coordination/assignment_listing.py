"""List and inspect a tenant's assignments as an administrator."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from sqlalchemy import ColumnElement, Select, bindparam, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.coordination.assignments import select_assignments
from restante.coordination.routing import list_decisions
from restante.ids import Prefix, encode_id
from restante.inbox.events import lookup
from restante.inbox.events.lookup import StoredRow
from restante.lifecycle import STATUS_BY_STATE, Status, effective_state
from restante.models.coordination import Assignment, AssignmentEvent, AssignmentState
from restante.permissions.roles import Permission
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.loading import get_or_raise, select_count

COUNT_CAP = 1_000
STATE_ORDER = (
    AssignmentState.UNROUTABLE,
    AssignmentState.ASSIGNED,
    AssignmentState.COMPLETED,
    AssignmentState.CANCELLED,
    AssignmentState.EXPIRED,
)
"""The list order: assignments that need a member, then running ones, then ended ones."""


@dataclass(frozen=True, slots=True)
class AssignmentEventStatus:
    """An event that was published for an assignment. `status` is None if it has been deleted."""

    event_id: str
    agent_id: str
    status: Status | None


@dataclass(frozen=True, slots=True)
class AssignmentDetail:
    """An assignment with its routing decisions and events, oldest first."""

    assignment: Assignment
    decisions: Sequence[dict[str, Any]]
    events: Sequence[AssignmentEventStatus]


def list_assignments(
    session: Session,
    admin: AdminCaller,
    *,
    limit: int,
    token: str | None = None,
    state: AssignmentState | None = None,
    agent_id: bytes | None = None,
) -> pagination.Page[Assignment]:
    """Return a page of assignments, in STATE_ORDER and then newest first.

    Pass `agent_id` to list only the assignments that this agent has, or had last.
    """
    admin.require(Permission.EVENTS_READ)
    list_key = ("assignments", admin.tenant_id.hex(), state or "", (agent_id or b"").hex())
    states, before = list(STATE_ORDER if state is None else (state,)), None
    if (position := pagination.decode(session, list_key, token)) is not None:
        states = states[states.index(AssignmentState(position[0])) :]
        before = bytes.fromhex(position[1])
    rows: list[Assignment] = []
    for current_state in states:
        query = select_assignments().where(
            Assignment.tenant_id == admin.tenant_id, Assignment.state == current_state
        )
        if agent_id is not None:
            query = query.where(Assignment.agent_id == agent_id)
        if before is not None:
            query = query.where(Assignment.assignment_id < before)
        before = None
        query = query.order_by(Assignment.assignment_id.desc()).limit(limit + 1 - len(rows))
        rows += session.scalars(query)
        if len(rows) > limit:
            break
    return pagination.paginate(session, list_key, rows, limit, lambda row: [row.state, row.id])


def count_unroutable(session: Session, admin: AdminCaller) -> int:
    """Count the tenant's unroutable assignments, stopping at COUNT_CAP + 1."""
    admin.require(Permission.EVENTS_READ)
    return session.execute(_COUNT_UNROUTABLE, {"tenant": admin.tenant_id}).scalar_one()


def count_held(session: Session, admin: AdminCaller, agent_id: bytes) -> int:
    """Count the assignments that an agent holds, stopping at COUNT_CAP + 1."""
    admin.require(Permission.EVENTS_READ)
    return session.execute(_COUNT_HELD, {"tenant": admin.tenant_id, "agent": agent_id}).scalar_one()


def _select_count(state: AssignmentState, *conditions: ColumnElement[bool]) -> Select[int]:
    query = select(Assignment.assignment_id).where(Assignment.tenant_id == bindparam("tenant"))
    return select_count(query.where(Assignment.state == state, *conditions).limit(COUNT_CAP + 1))


_COUNT_UNROUTABLE = _select_count(AssignmentState.UNROUTABLE)
_COUNT_HELD = _select_count(AssignmentState.ASSIGNED, Assignment.agent_id == bindparam("agent"))


def read_assignment(
    session: Session, admin: AdminCaller, assignment_id: bytes | None
) -> AssignmentDetail:
    """Return one of the tenant's assignments, or raise NotFound."""
    admin.require(Permission.EVENTS_READ)
    query = select_assignments().where(Assignment.tenant_id == admin.tenant_id)
    row = get_or_raise(session, query.where(Assignment.assignment_id == assignment_id))
    linked = select(AssignmentEvent).where(AssignmentEvent.assignment_id == row.id)
    links = session.scalars(linked.order_by(AssignmentEvent.event_id)).all()
    now = database_now(session)
    events = lookup.load_events(session, [link.event_id for link in links], StoredRow)
    statuses = {id_: STATUS_BY_STATE[effective_state(e.row, now)] for id_, e in events.items()}
    sent = [
        AssignmentEventStatus(
            encode_id(Prefix.EVENT, link.event_id),
            encode_id(Prefix.AGENT, link.agent_id),
            statuses.get(link.event_id),
        )
        for link in links
    ]
    return AssignmentDetail(row, list_decisions(session, row.id), sent)
