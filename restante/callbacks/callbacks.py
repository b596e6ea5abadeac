"""The callback model, its state machine, and the queries that find, list and count callbacks.

Nothing here reads a callback's secrets.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any

from sqlalchemy import and_, or_, select, update
from sqlalchemy.orm import Session

from restante import models
from restante.accounts.admin import AdminCaller
from restante.callbacks.circuit_breaker import Circuit
from restante.egress.errors import CallFailed, EgressRefused
from restante.errors import CallbackConflict
from restante.ids import Prefix, PublicIdProperty, parse_id
from restante.models.accounts import Client
from restante.models.types import AnySelect, not_null
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission
from restante.storage.loading import RowLoader, count_rows
from restante.storage.pagination import Page, fetch_page


class Status(StrEnum):
    """A callback's status. Only an active callback receives anything other than challenges."""

    CHALLENGE_FAILED = "challenge_failed"  # Also the status before the first challenge passes.
    PENDING_APPROVAL = "pending_approval"
    ACTIVE = "active"
    SUSPENDED = "suspended"
    REJECTED = "rejected"
    REMOVED = "removed"


class CallbackTransition(StrEnum):
    """An action or event that can change a callback's status."""

    CHALLENGE_PASSED = "challenge_passed"
    CHALLENGE_FAILED = "challenge_failed"
    CHANGE = "change"
    APPROVE = "approve"
    REJECT = "reject"
    SUSPEND = "suspend"  # By an administrator, wrong challenge responses or a 410 response.
    RESUME = "resume"
    REMOVE = "remove"


_NOT_REMOVED = tuple(status for status in Status if status is not Status.REMOVED)

STATUS_TRANSITIONS: Mapping[tuple[Status, CallbackTransition], Status] = {
    (Status.CHALLENGE_FAILED, CallbackTransition.CHALLENGE_PASSED): Status.PENDING_APPROVAL,
    (Status.CHALLENGE_FAILED, CallbackTransition.CHALLENGE_FAILED): Status.CHALLENGE_FAILED,
    (Status.CHALLENGE_FAILED, CallbackTransition.REJECT): Status.REJECTED,
    (Status.PENDING_APPROVAL, CallbackTransition.CHALLENGE_PASSED): Status.PENDING_APPROVAL,
    (Status.PENDING_APPROVAL, CallbackTransition.CHALLENGE_FAILED): Status.CHALLENGE_FAILED,
    (Status.PENDING_APPROVAL, CallbackTransition.APPROVE): Status.ACTIVE,
    (Status.PENDING_APPROVAL, CallbackTransition.REJECT): Status.REJECTED,
    # A failed challenge leaves a callback active. Three wrong answers within an hour suspend it.
    (Status.ACTIVE, CallbackTransition.CHALLENGE_PASSED): Status.ACTIVE,
    (Status.ACTIVE, CallbackTransition.CHALLENGE_FAILED): Status.ACTIVE,
    (Status.ACTIVE, CallbackTransition.SUSPEND): Status.SUSPENDED,
    (Status.ACTIVE, CallbackTransition.REJECT): Status.REJECTED,
    (Status.SUSPENDED, CallbackTransition.CHALLENGE_PASSED): Status.SUSPENDED,
    (Status.SUSPENDED, CallbackTransition.CHALLENGE_FAILED): Status.SUSPENDED,
    (Status.SUSPENDED, CallbackTransition.RESUME): Status.ACTIVE,
    (Status.SUSPENDED, CallbackTransition.REJECT): Status.REJECTED,
    **{(status, CallbackTransition.CHANGE): Status.CHALLENGE_FAILED for status in _NOT_REMOVED},
    **{(status, CallbackTransition.REMOVE): Status.REMOVED for status in _NOT_REMOVED},
}
"""The allowed transitions. A callback starts as `challenge_failed`, and `removed` is final."""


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
_REMEDIES: Mapping[Status, str] = {
    Status.CHALLENGE_FAILED: "Fix the endpoint and retry the challenge, or reject the webhook.",
    Status.PENDING_APPROVAL: "Approve or reject the webhook.",
    Status.ACTIVE: "To stop deliveries, suspend or reject the webhook.",
    Status.SUSPENDED: "Resume or reject the webhook.",
    Status.REJECTED: (
        "To request approval again, the agent can change the webhook's url, mode or projects, or "
        "register a new webhook."
    ),
    Status.REMOVED: "The agent can register a new webhook.",
}


def explain_invalid_transition(status: Status, transition: CallbackTransition) -> str:
    """Explain why a transition is not allowed from `status`, and what can be done instead."""
    sources = " or ".join(source for source, other in STATUS_TRANSITIONS if other is transition)
    return (
        f"The webhook cannot be {_PAST_PARTICIPLES[transition]}, because its status is {status}. "
        f"This action requires the status {sources}. {_REMEDIES[status]}"
    )


class CallbackMode(StrEnum):
    """Whether a callback is only notified that events are waiting, or receives the events."""

    NOTIFY = "notify"
    DELIVER = "deliver"


class AddressClass(StrEnum):
    """The kind of IP address that answered a challenge. The address itself is not disclosed."""

    PUBLIC_IPV4 = "public_ipv4"
    PUBLIC_IPV6 = "public_ipv6"
    ALLOWED = "allowed"  # Allowed by RESTANTE_EGRESS_ALLOW.


class NetworkCause(StrEnum):
    """Why a request got no response. It never names an address or the rule that blocked it."""

    BLOCKED = "blocked"
    LOOKUP = "lookup"
    CONNECT = "connect"
    TLS = "tls"
    TIMEOUT = "timeout"
    PROTOCOL = "protocol"

    @classmethod
    def from_error(cls, error: EgressRefused | CallFailed) -> NetworkCause:
        """Return the cause of an egress error."""
        return cls.BLOCKED if isinstance(error, EgressRefused) else cls(error.cause.value)


@dataclass(frozen=True, slots=True)
class VerifiedEndpoint:
    """The endpoint that passed the last challenge. `latency_ms` covers the whole request."""

    address: AddressClass
    certificate_names: tuple[str, ...]
    certificate_expires_at: datetime | None
    latency_ms: int


@dataclass(frozen=True, slots=True)
class Callback:
    """An agent's registered webhook.

    Attributes:
        projects: The project slugs, or None for all projects in which the agent is granted
            `callback`.
        challenge_cause: Why the last challenge could not reach an approved endpoint. Only tenant
            admins may see it.
        failures: The number of consecutive failed deliveries.
        rejections: The number of consecutive events that the receiver rejected.
    """

    id: bytes
    tenant_id: bytes
    agent_id: bytes
    agent_name: str
    url: str
    mode: CallbackMode
    projects: tuple[str, ...] | None
    max_in_flight: int
    status: Status
    status_reason: str | None
    created_at: datetime
    approved_at: datetime | None
    challenge_id: bytes | None
    challenge_ends_at: datetime | None
    challenge_reason: str | None
    challenge_cause: NetworkCause | None
    challenged_at: datetime | None
    challenge_failures: int
    challenge_failing_since: datetime | None
    challenge_address_class: AddressClass | None
    challenge_certificate_names: tuple[str, ...]
    challenge_certificate_expires_at: datetime | None
    challenge_latency_ms: int | None
    failures: int
    failing_since: datetime | None
    rejections: int
    circuit: Circuit
    due_at: datetime | None
    lease_generation: int
    concurrency: int
    last_duration_ms: int | None
    notified_cursor: int | None
    suspended_at: datetime | None
    delivered_at: datetime | None

    public_id = PublicIdProperty(Prefix.CALLBACK)

    @property
    def is_approved(self) -> bool:
        """Return whether an administrator has approved the current URL and not rejected it since."""
        return self.status in (Status.ACTIVE, Status.SUSPENDED)

    @property
    def next_try_at(self) -> datetime | None:
        """Return when the backoff ends, if the callback is active and its circuit is open."""
        return self.due_at if self.circuit is Circuit.OPEN else None

    @property
    def endpoint(self) -> VerifiedEndpoint | None:
        """Return the endpoint that passed the last challenge."""
        if self.challenge_address_class is None:
            return None
        return VerifiedEndpoint(
            self.challenge_address_class,
            self.challenge_certificate_names,
            self.challenge_certificate_expires_at,
            not_null(self.challenge_latency_ms),
        )

    def status_after(self, transition: CallbackTransition) -> Status:
        """Return the status after a transition, or raise CallbackConflict if it is not allowed."""
        status = STATUS_TRANSITIONS.get((self.status, transition))
        if status is None:
            raise CallbackConflict(
                explain_invalid_transition(self.status, transition), callback_status=self.status
            )
        return status


CALLBACKS = RowLoader(Callback, models.callbacks.Callback.__table__, agent_name=Client.name)


def select_callbacks() -> AnySelect:
    """Return an unfiltered query for `CALLBACKS`."""
    return CALLBACKS.select().join(
        Client, Client.principal_id == models.callbacks.Callback.agent_id
    )


def find_callback(
    session: Session, tenant_id: bytes, public_id: str, *, agent_id: bytes | None = None
) -> Callback:
    """Return a callback of the tenant, and of `agent_id` if given. Raises NotFound, also if removed."""
    return _find(session, tenant_id, parse_id(Prefix.CALLBACK, public_id), agent_id=agent_id)


def lock_callback(
    session: Session, tenant_id: bytes, callback_id: bytes, *, agent_id: bytes | None = None
) -> Callback:
    """Lock a callback until the transaction ends, and return it as `find_callback` does."""
    session.execute(
        select(models.callbacks.Callback.callback_id)
        .filter_by(callback_id=callback_id)
        .with_for_update()
    )
    return _find(session, tenant_id, callback_id, agent_id=agent_id)


def update_callback(session: Session, callback_id: bytes, **values: Any) -> None:
    """Set columns of a callback that the transaction has locked."""
    session.execute(
        update(models.callbacks.Callback).filter_by(callback_id=callback_id).values(values)
    )


def list_agent_callbacks(
    session: Session, agent: Principal, *, limit: int, token: str | None = None
) -> Page[Callback]:
    """Return a page of the agent's callbacks, except removed ones. Raises PageTokenInvalid."""
    list_key = ("callbacks", agent.tenant_id.hex(), agent.public_id)
    query = _select_in_tenant(agent.tenant_id).where(models.callbacks.Callback.agent_id == agent.id)
    page = fetch_page(
        session, query, list_key, by=models.callbacks.Callback.callback_id, limit=limit, token=token
    )
    return page.map(CALLBACKS.build)


def read_callback(session: Session, admin: AdminCaller, public_id: str) -> Callback:
    """Check the administrator's permission and return a callback, or raise NotFound."""
    admin.require(Permission.CALLBACKS_READ)
    return find_callback(session, admin.tenant_id, public_id)


def _find(
    session: Session, tenant_id: bytes, callback_id: bytes, *, agent_id: bytes | None
) -> Callback:
    query = _select_in_tenant(tenant_id).where(models.callbacks.Callback.callback_id == callback_id)
    if agent_id is not None:
        query = query.where(models.callbacks.Callback.agent_id == agent_id)
    return CALLBACKS.one(session, query)


def _select_in_tenant(tenant_id: bytes) -> AnySelect:
    not_removed = models.callbacks.Callback.status != Status.REMOVED.value
    return select_callbacks().where(models.callbacks.Callback.tenant_id == tenant_id, not_removed)


COUNT_CAP = 100
"""Counting stops once it exceeds this number."""


def count_callbacks(session: Session, admin: AdminCaller) -> int:
    """Count the tenant's callbacks that wait for approval, up to `COUNT_CAP` + 1."""
    admin.require(Permission.CALLBACKS_READ)
    status = Status.PENDING_APPROVAL
    matching = select(models.callbacks.Callback.callback_id).filter_by(
        tenant_id=admin.tenant_id, status=status
    )
    return count_rows(session, matching.limit(COUNT_CAP + 1))


_IS_FAILING = and_(
    models.callbacks.Callback.status == Status.ACTIVE.value,
    or_(
        models.callbacks.Callback.failures > 0,
        models.callbacks.Callback.rejections > 0,
        models.callbacks.Callback.challenge_reason.is_not(None),
    ),
)


def list_for_review(
    session: Session,
    admin: AdminCaller,
    *,
    limit: int,
    token: str | None = None,
    status: Status | None = None,
    agent_id: bytes | None = None,
    include_pending: bool = True,
    failing: bool = False,
) -> Page[Callback]:
    """Return a page of the tenant's callbacks, optionally filtered by status and agent.

    Args:
        include_pending: Whether to include callbacks that are waiting for approval.
        failing: Whether to list only active callbacks whose last delivery or challenge failed.

    Raises:
        PageTokenInvalid: `token` does not belong to this query.
    """
    admin.require(Permission.CALLBACKS_READ)
    filters = (status or "", "" if agent_id is None else agent_id.hex(), str(include_pending))
    list_key = ("callbacks-in-review", admin.tenant_id.hex(), *filters, str(failing))
    query = _select_in_tenant(admin.tenant_id)
    if status is not None:
        query = query.where(models.callbacks.Callback.status == status.value)
    if not include_pending:
        query = query.where(models.callbacks.Callback.status != Status.PENDING_APPROVAL.value)
    if failing:
        query = query.where(_IS_FAILING)
    if agent_id is not None:
        query = query.where(models.callbacks.Callback.agent_id == agent_id)
    page = fetch_page(
        session, query, list_key, by=models.callbacks.Callback.callback_id, limit=limit, token=token
    )
    return page.map(CALLBACKS.build)
