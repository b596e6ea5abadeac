"""The state machine of callbacks, and the queries that find, list and count callbacks.

Nothing here reads a callback's secrets.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from enum import StrEnum

from sqlalchemy import Select, and_, bindparam, exists, or_, select
from sqlalchemy.orm import Session, joinedload

from restante.accounts.admin import AdminCaller
from restante.audit.entries import SERVER
from restante.errors import CallbackConflict, EventFinal
from restante.ids import Prefix, parse_id
from restante.inbox.events.indexes import is_event_of, select_in_states, without_index
from restante.inbox.state.cancel import withdraw
from restante.lifecycle import PENDING_STATES
from restante.models.callbacks import Callback, CallbackStatus, Circuit
from restante.models.inbox import EventContent, Inbox, InboxEvent, LeaseEntry
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission
from restante.storage.loading import get_or_raise, select_count, take_turns
from restante.storage.pagination import Page, fetch_page

SUSPENDED_EVENT_TYPE = "callback_suspended"


class CallbackTransition(StrEnum):
    """An action or event that can change a callback's status."""

    CHALLENGE_PASSED = "challenge_passed"
    CHALLENGE_FAILED = "challenge_failed"
    CHANGE = "change"
    APPROVE = "approve"
    REJECT = "reject"
    SUSPEND = "suspend"  # By an administrator or a 410 response.
    RESUME = "resume"
    REMOVE = "remove"


_FAILED, _PENDING_APPROVAL = CallbackStatus.CHALLENGE_FAILED, CallbackStatus.PENDING_APPROVAL
_UNAPPROVED = (_FAILED, _PENDING_APPROVAL)
_APPROVED = (CallbackStatus.ACTIVE, CallbackStatus.SUSPENDED)
_NOT_REMOVED = (*_UNAPPROVED, *_APPROVED, CallbackStatus.REJECTED)
# An approved callback keeps its status after a challenge. A failure only pauses it.
_UNCHANGED = {status: status for status in _APPROVED}

STATUS_TRANSITIONS: Mapping[CallbackTransition, Mapping[CallbackStatus, CallbackStatus]] = {
    CallbackTransition.CHALLENGE_PASSED: dict.fromkeys(_UNAPPROVED, _PENDING_APPROVAL) | _UNCHANGED,
    CallbackTransition.CHALLENGE_FAILED: dict.fromkeys(_UNAPPROVED, _FAILED) | _UNCHANGED,
    CallbackTransition.CHANGE: dict.fromkeys(_NOT_REMOVED, _FAILED),
    CallbackTransition.APPROVE: {_PENDING_APPROVAL: CallbackStatus.ACTIVE},
    CallbackTransition.REJECT: dict.fromkeys((*_UNAPPROVED, *_APPROVED), CallbackStatus.REJECTED),
    CallbackTransition.SUSPEND: {CallbackStatus.ACTIVE: CallbackStatus.SUSPENDED},
    CallbackTransition.RESUME: {CallbackStatus.SUSPENDED: CallbackStatus.ACTIVE},
    CallbackTransition.REMOVE: dict.fromkeys(_NOT_REMOVED, CallbackStatus.REMOVED),
}
"""The new status for each transition and old status. A callback starts as `challenge_failed`."""


_PAST_PARTICIPLES: Mapping[CallbackTransition, str] = {
    CallbackTransition.CHALLENGE_PASSED: "challenged",
    CallbackTransition.CHALLENGE_FAILED: "challenged",
    CallbackTransition.CHANGE: "changed",
    CallbackTransition.APPROVE: "approved",
    CallbackTransition.REJECT: "rejected",
    CallbackTransition.SUSPEND: "suspended",
    CallbackTransition.RESUME: "resumed",
    CallbackTransition.REMOVE: "removed",
}
_REMEDIES: Mapping[CallbackStatus, str] = {
    CallbackStatus.CHALLENGE_FAILED: "Fix the endpoint and retry the challenge, or reject the callback.",
    CallbackStatus.PENDING_APPROVAL: "Approve or reject the callback.",
    CallbackStatus.ACTIVE: "To stop deliveries, suspend or reject the callback.",
    CallbackStatus.SUSPENDED: "Resume or reject the callback.",
    CallbackStatus.REJECTED: (
        "To request approval again, the agent can change the callback's url, mode or projects, or "
        "delete it and register a new callback."
    ),
    CallbackStatus.REMOVED: "The agent can register a new callback.",
}


def explain_invalid_transition(status: CallbackStatus, transition: CallbackTransition) -> str:
    """Explain why a transition is not allowed from `status`, and what can be done instead."""
    sources = " or ".join(STATUS_TRANSITIONS[transition])
    return (
        f"The callback cannot be {_PAST_PARTICIPLES[transition]}, because its status is {status}. "
        f"This action requires the status {sources}. {_REMEDIES[status]}"
    )


def status_after(hook: Callback, transition: CallbackTransition) -> CallbackStatus:
    """Return the status after a transition, or raise CallbackConflict if it is not allowed."""
    status = STATUS_TRANSITIONS[transition].get(hook.status)
    if status is None:
        raise CallbackConflict(
            explain_invalid_transition(hook.status, transition), callback_status=hook.status
        )
    return status


def change_status(
    session: Session, hook: Callback, transition: CallbackTransition, now: datetime
) -> None:
    """Apply a transition to a locked callback. Only an active callback keeps its timers."""
    status = status_after(hook, transition)
    if hook.status is CallbackStatus.SUSPENDED and status is not hook.status:
        _cancel_suspension_event(session, hook)
    hook.status, hook.changed_at = status, now
    if hook.status is not CallbackStatus.ACTIVE:
        hook.due_at = hook.challenge_due_at = None


def _cancel_suspension_event(session: Session, hook: Callback) -> None:
    """Cancel the event about a suspension that ends, so that no endpoint gets the outdated news."""
    query = (
        select(InboxEvent.event_id, EventContent.payload)
        .filter_by(tenant_id=hook.tenant_id, available_at=hook.suspended_at)
        .where(without_index(InboxEvent.recipient_id) == hook.agent_id)
        .where(InboxEvent.type == SUSPENDED_EVENT_TYPE)
        .join(EventContent, is_event_of(EventContent.__table__))
    )
    for event_id, payload in session.execute(query).all():
        if hook.public_id.encode() in (payload or b""):
            with suppress(EventFinal):
                withdraw(
                    session, event_id, actor=SERVER.actor.label, reason="The suspension has ended."
                )


def select_callbacks() -> Select[Callback]:
    """Return a query for callbacks with their agents."""
    return select(Callback).options(joinedload(Callback.agent))


def get_callback(
    session: Session, tenant_id: bytes, public_id: str, *, agent_id: bytes | None = None
) -> Callback:
    """Return a callback of the tenant, and of `agent_id` if given. Raises NotFound, also if removed."""
    return _get_by_id(session, tenant_id, parse_id(Prefix.CALLBACK, public_id), agent_id=agent_id)


def lock_callback(
    session: Session, tenant_id: bytes, callback_id: bytes, *, agent_id: bytes | None = None
) -> Callback:
    """Lock a callback until the transaction ends, and return it as `get_callback` does."""
    session.execute(
        select(Callback.callback_id).where(Callback.callback_id == callback_id).with_for_update()
    )
    return _get_by_id(session, tenant_id, callback_id, agent_id=agent_id)


def list_agent_callbacks(
    session: Session, agent: Principal, *, limit: int, token: str | None = None
) -> Page[Callback]:
    """Return a page of the agent's callbacks, except removed ones. Raises PageTokenInvalid."""
    list_key = ("callbacks", agent.tenant_id.hex(), agent.public_id)
    query = _select_in_tenant(agent.tenant_id).where(Callback.agent_id == agent.id)
    page = fetch_page(session, query, list_key, by=Callback.callback_id, limit=limit, token=token)
    return page.map(lambda row: row[0])


def read_callback(session: Session, admin: AdminCaller, public_id: str) -> Callback:
    """Check the administrator's permission and return a callback, or raise NotFound."""
    admin.require(Permission.CALLBACKS_READ)
    return get_callback(session, admin.tenant_id, public_id)


def _get_by_id(
    session: Session, tenant_id: bytes, callback_id: bytes, *, agent_id: bytes | None
) -> Callback:
    query = _select_in_tenant(tenant_id).where(Callback.callback_id == callback_id)
    if agent_id is not None:
        query = query.where(Callback.agent_id == agent_id)
    return get_or_raise(session, query)


def _select_in_tenant(tenant_id: bytes) -> Select[Callback]:
    not_removed = Callback.status != CallbackStatus.REMOVED
    return select_callbacks().where(Callback.tenant_id == tenant_id, not_removed)


COUNT_CAP = 100
"""Counting stops once it exceeds this number."""


def count_callbacks(session: Session, admin: AdminCaller) -> int:
    """Count the tenant's callbacks that wait for approval, up to `COUNT_CAP` + 1."""
    admin.require(Permission.CALLBACKS_READ)
    return session.execute(_COUNT_PENDING, {"tenant": admin.tenant_id}).scalar_one()


_PENDING = select(Callback.callback_id).where(
    Callback.tenant_id == bindparam("tenant"), Callback.status == CallbackStatus.PENDING_APPROVAL
)
_COUNT_PENDING = select_count(_PENDING.limit(COUNT_CAP + 1))


_FIRST_PENDING = select_in_states(*PENDING_STATES).where(Inbox.recipient_id == Callback.agent_id)
IS_FAILING = and_(
    Callback.status == CallbackStatus.ACTIVE,
    Callback.failures > 0,
    or_(
        Callback.circuit == Circuit.OPEN,
        _FIRST_PENDING.correlate(Callback).limit(1).scalar_subquery().is_not(None),
        exists().where(LeaseEntry.recipient_id == Callback.agent_id).correlate(Callback),
    ),
)
"""A paused callback keeps getting challenges. One that is only slowed down fails while it has events."""


def list_for_alert(
    session: Session, admin: AdminCaller, *, limit: int, status: CallbackStatus
) -> Sequence[Callback]:
    """Return the callbacks with a status, each agent's oldest first."""
    admin.require(Permission.CALLBACKS_READ)
    query = _select_in_tenant(admin.tenant_id).where(Callback.status == status.value)
    order = take_turns(Callback.agent_id, Callback.callback_id)
    return session.scalars(query.order_by(*order).limit(limit)).all()


def list_for_review(
    session: Session,
    admin: AdminCaller,
    *,
    limit: int,
    token: str | None = None,
    status: CallbackStatus | None = None,
    agent_id: bytes | None = None,
    include_pending: bool = True,
    failing: bool = False,
) -> Page[Callback]:
    """Return a page of the tenant's callbacks, optionally filtered by status and agent.

    Args:
        include_pending: Whether to include callbacks that are waiting for approval.
        failing: Whether to list only active callbacks whose endpoint or last challenge failed.

    Raises:
        PageTokenInvalid: `token` does not belong to this query.
    """
    admin.require(Permission.CALLBACKS_READ)
    filters = (status or "", "" if agent_id is None else agent_id.hex(), str(include_pending))
    list_key = ("callbacks-in-review", admin.tenant_id.hex(), *filters, str(failing))
    query = _select_in_tenant(admin.tenant_id)
    if status is not None:
        query = query.where(Callback.status == status.value)
    if not include_pending:
        query = query.where(Callback.status != CallbackStatus.PENDING_APPROVAL)
    if failing:
        query = query.where(IS_FAILING)
    if agent_id is not None:
        query = query.where(Callback.agent_id == agent_id)
    page = fetch_page(session, query, list_key, by=Callback.callback_id, limit=limit, token=token)
    return page.map(lambda row: row[0])
