"""Callbacks as their agents and administrators see them: one, or a page of them. Never their secrets."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import Any

from sqlalchemy import Select, and_, func, literal, select, true
from sqlalchemy.orm import Session

from restante.accounts.operators import Administrator
from restante.errors import CallbackConflict, NotFound
from restante.permissions.principal import Principal
from restante.permissions.roles import Right
from restante.storage import pagination
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.tables.accounts import principal
from restante.storage.tables.webhooks import callback
from restante.webhooks.circuit_breaker import Circuit

# MERGED restante/webhooks/states
# The states of a callback and what leads from one to the other (contract 5.10), as data. Pure.


class Status(StrEnum):
    """Where a callback stands. Only an active one is told or given anything but challenges."""

    CHALLENGE_FAILED = "challenge_failed"  # also until the first challenge has been answered
    PENDING_APPROVAL = "pending_approval"
    ACTIVE = "active"
    SUSPENDED = "suspended"
    REJECTED = "rejected"
    REMOVED = "removed"


class Step(StrEnum):
    """What happens to a callback."""

    REGISTER = "register"
    CHALLENGE_PASSED = "challenge_passed"
    CHALLENGE_FAILED = "challenge_failed"
    CHANGE = "change"
    APPROVE = "approve"
    REJECT = "reject"
    SUSPEND = "suspend"  # by a person, by failures, by the receiver's 410
    RESUME = "resume"
    REMOVE = "remove"


_ALIVE = tuple(status for status in Status if status is not Status.REMOVED)

STEPS: Mapping[tuple[Status | None, Step], Status] = {
    (None, Step.REGISTER): Status.CHALLENGE_FAILED,
    (Status.CHALLENGE_FAILED, Step.CHALLENGE_PASSED): Status.PENDING_APPROVAL,
    (Status.CHALLENGE_FAILED, Step.CHALLENGE_FAILED): Status.CHALLENGE_FAILED,
    (Status.CHALLENGE_FAILED, Step.REJECT): Status.REJECTED,
    (Status.PENDING_APPROVAL, Step.CHALLENGE_PASSED): Status.PENDING_APPROVAL,
    (Status.PENDING_APPROVAL, Step.CHALLENGE_FAILED): Status.CHALLENGE_FAILED,
    (Status.PENDING_APPROVAL, Step.APPROVE): Status.ACTIVE,
    (Status.PENDING_APPROVAL, Step.REJECT): Status.REJECTED,
    # one failed challenge of what has worked is no reason to end it: three within an hour suspend it
    (Status.ACTIVE, Step.CHALLENGE_PASSED): Status.ACTIVE,
    (Status.ACTIVE, Step.CHALLENGE_FAILED): Status.ACTIVE,
    (Status.ACTIVE, Step.SUSPEND): Status.SUSPENDED,
    (Status.ACTIVE, Step.REJECT): Status.REJECTED,
    (Status.SUSPENDED, Step.CHALLENGE_PASSED): Status.SUSPENDED,
    (Status.SUSPENDED, Step.CHALLENGE_FAILED): Status.SUSPENDED,
    (Status.SUSPENDED, Step.RESUME): Status.ACTIVE,
    (Status.SUSPENDED, Step.REJECT): Status.REJECTED,
    **{(status, Step.CHANGE): Status.CHALLENGE_FAILED for status in _ALIVE},
    **{(status, Step.REMOVE): Status.REMOVED for status in _ALIVE},
}
"""What is not here is refused. A removed one has no step at all."""


_DONE: Mapping[Step, str] = {
    Step.CHALLENGE_PASSED: "challenged",
    Step.CHALLENGE_FAILED: "challenged",
    Step.CHANGE: "changed",
    Step.APPROVE: "approved",
    Step.REJECT: "rejected",
    Step.SUSPEND: "suspended",
    Step.RESUME: "resumed",
    Step.REMOVE: "removed",
}
_REMEDIES: Mapping[Status, str] = {
    Status.CHALLENGE_FAILED: "Nothing but challenges is sent to it: mend its receiver and have it "
    "challenged again, or reject it.",
    Status.PENDING_APPROVAL: "Nothing but challenges is sent to it yet: approve or reject it.",
    Status.ACTIVE: "Suspend or reject it to end its deliveries.",
    Status.SUSPENDED: "Resume or reject it.",
    Status.REJECTED: "Its agent may change its url, mode or projects, which starts over, or remove it "
    "and register another.",
    Status.REMOVED: "Its agent may register another.",
}


def why_not(status: Status, step: Step) -> str:
    """Why there is no such step from here, and what there is instead."""
    froms = " or ".join(one for one, other in STEPS if other is step and one is not None)
    return (
        f"The callback is {status} and cannot be {_DONE[step]}; only one that is {froms} can. "
        f"{_REMEDIES[status]}"
    )


def after(status: Status | None, step: Step) -> Status | None:
    """Where a step leads; None: there is no such step from here."""
    return STEPS.get((status, step))


# MERGED restante/webhooks/callbacks


class Mode(StrEnum):
    """What a callback is for: to be told that something is there, or to be given it."""

    NOTIFY = "notify"
    DELIVER = "deliver"


class AddressClass(StrEnum):
    """What kind of address answered; the address itself is nobody's business."""

    PUBLIC_IPV4 = "public_ipv4"
    PUBLIC_IPV6 = "public_ipv6"
    ALLOWED = "allowed"  # by RESTANTE_EGRESS_ALLOW


@dataclass(frozen=True, slots=True)
class Seen:
    """What the last right answer came from. `latency_ms`: of the whole call."""

    address: AddressClass
    certificate_names: tuple[str, ...]
    certificate_expires_at: datetime | None
    latency_ms: int


@dataclass(frozen=True, slots=True)
class Callback:
    """`projects` None: all for which its agent is granted `callback`. `failures`: of deliveries, in a row.

    `next_try_at`: of an active one whose circuit is open, when its pause is over.
    """

    id: bytes
    tenant_id: bytes
    agent_id: bytes
    agent_name: str
    url: str
    mode: Mode
    projects: tuple[str, ...] | None
    max_in_flight: int
    status: Status
    status_reason: str | None
    created_at: datetime
    approved_at: datetime | None
    challenge_id: bytes | None
    challenge_ends_at: datetime | None
    challenge_reason: str | None
    challenged_at: datetime | None
    challenge_failures: int
    challenge_failing_since: datetime | None
    failures: int
    failing_since: datetime | None
    circuit: Circuit
    next_try_at: datetime | None
    suspended_at: datetime | None
    delivered_at: datetime | None
    seen: Seen | None

    @property
    def public_id(self) -> str:
        """`cb_…`."""
        return encode_id(Prefix.CALLBACK, self.id)

    def stepped(self, step: Step) -> Status:
        """Where a step leads; CallbackConflict where there is none from here."""
        status = after(self.status, step)
        if status is None:
            raise CallbackConflict(why_not(self.status, step), callback_status=self.status)
        return status


@dataclass(frozen=True, slots=True)
class CallbackPage:
    """Oldest first; the token of what comes after them, None: nothing."""

    callbacks: Sequence[Callback]
    next_page_token: str | None


def find_callback(
    session: Session, tenant_id: bytes, public_id: str, *, agent_id: bytes | None = None
) -> Callback:
    """The tenant's callback (that agent's, if one is named). NotFound for none, and for a removed one."""
    raw = decode_id(Prefix.CALLBACK, public_id)
    if raw is None:
        raise NotFound
    return _find(session, tenant_id, raw, agent_id=agent_id)


def find_locked(
    session: Session, tenant_id: bytes, raw: bytes, *, agent_id: bytes | None = None
) -> Callback:
    """The same, which nobody else changes until this transaction ends."""
    session.connection().execute(
        select(callback.c.callback_id).where(callback.c.callback_id == raw).with_for_update()
    )
    return _find(session, tenant_id, raw, agent_id=agent_id)


def raw_id(public_id: str) -> bytes:
    """The id inside; NotFound for what is none."""
    raw = decode_id(Prefix.CALLBACK, public_id)
    if raw is None:
        raise NotFound
    return raw


def list_own(
    session: Session, agent: Principal, *, limit: int, token: str | None = None
) -> CallbackPage:
    """An agent's own that are not removed. Raises PageTokenInvalid."""
    of = ("callbacks", agent.tenant_id.hex(), agent.public_id)
    return page_of(session, of, callback.c.agent_id == agent.id, agent.tenant_id, limit, token)


def list_all(
    session: Session,
    who: Administrator,
    *,
    limit: int,
    token: str | None = None,
    status: Status | None = None,
) -> CallbackPage:
    """The tenant's that are not removed. Raises PageTokenInvalid and what `Administrator.require` does."""
    who.require(Right.CALLBACKS_READ)
    of = ("callbacks", who.tenant_id.hex(), "", status or "")
    wanted = True if status is None else callback.c.status == status.value
    return page_of(session, of, wanted, who.tenant_id, limit, token)


def read_one(session: Session, who: Administrator, public_id: str) -> Callback:
    """One. Raises NotFound and what `Administrator.require` does."""
    who.require(Right.CALLBACKS_READ)
    return find_callback(session, who.tenant_id, public_id)


def _find(session: Session, tenant_id: bytes, raw: bytes, *, agent_id: bytes | None) -> Callback:
    query = _callbacks(tenant_id).where(callback.c.callback_id == raw)
    if agent_id is not None:
        query = query.where(callback.c.agent_id == agent_id)
    row = session.connection().execute(query).one_or_none()
    if row is None:
        raise NotFound
    return callback_of(row)


def page_of(
    session: Session,
    of: tuple[str, ...],
    wanted: Any,
    tenant_id: bytes,
    limit: int,
    token: str | None,
) -> CallbackPage:
    """Of the tenant's that are not removed those `wanted`, oldest first. Raises PageTokenInvalid."""
    position = pagination.take(session, of, token)
    query = _callbacks(tenant_id).where(wanted)
    if position is not None:
        query = query.where(callback.c.callback_id > bytes.fromhex(position))
    query = query.order_by(callback.c.callback_id).limit(limit + 1)
    rows = session.connection().execute(query).all()
    shown, more = pagination.cut(session, of, rows, limit, lambda row: row.callback_id.hex())
    return CallbackPage(list(map(callback_of, shown)), more)


def _callbacks(tenant_id: bytes) -> Select[Any]:
    return (
        select(callback, principal.c.name)
        .join(principal, principal.c.principal_id == callback.c.agent_id)
        .where(callback.c.tenant_id == tenant_id, callback.c.status != Status.REMOVED.value)
    )


def callback_of(row: Any) -> Callback:
    """A row of the table, joined with its agent's name."""
    seen = None
    if row.challenge_address_class is not None:
        seen = Seen(
            AddressClass(row.challenge_address_class),
            tuple(json.loads(row.challenge_certificate_names)),
            row.challenge_certificate_expires_at,
            row.challenge_latency_ms,
        )
    circuit = Circuit(row.circuit)
    return Callback(
        id=row.callback_id,
        tenant_id=row.tenant_id,
        agent_id=row.agent_id,
        agent_name=row.name,
        url=row.url,
        mode=Mode(row.mode),
        projects=None if row.projects is None else tuple(json.loads(row.projects)),
        max_in_flight=row.max_in_flight,
        status=Status(row.status),
        status_reason=row.status_reason,
        created_at=row.created_at,
        approved_at=row.approved_at,
        challenge_id=row.challenge_id,
        challenge_ends_at=row.challenge_ends_at,
        challenge_reason=row.challenge_reason,
        challenged_at=row.challenged_at,
        challenge_failures=row.challenge_failures,
        challenge_failing_since=row.challenge_failing_since,
        failures=row.failures,
        failing_since=row.failing_since,
        circuit=circuit,
        next_try_at=row.due_at if circuit is Circuit.OPEN else None,
        suspended_at=row.suspended_at,
        delivered_at=row.delivered_at,
        seen=seen,
    )


# MERGED restante/webhooks/reviewing
# Callbacks as those go through them who decide: how many wait for that, and what else there is.

COUNTED = 100
"""More of a status than this are not counted."""
WAITS = Status.PENDING_APPROVAL


def count_callbacks(session: Session, who: Administrator, status: Status = WAITS) -> int:
    """How many of the tenant's callbacks are of a status, or wait for approval; at most COUNTED + 1.

    Raises what `Administrator.require` does.
    """
    who.require(Right.CALLBACKS_READ)
    waiting = (
        select(literal(1).label("one"))
        .where(callback.c.tenant_id == who.tenant_id, callback.c.status == status.value)
        .limit(COUNTED + 1)
        .subquery()
    )
    query = select(func.count()).select_from(waiting)
    return int(session.connection().execute(query).scalar_one())


def list_for_review(
    session: Session,
    who: Administrator,
    *,
    limit: int,
    token: str | None = None,
    status: Status | None = None,
    agent_id: bytes | None = None,
    waiting: bool = True,
) -> CallbackPage:
    """The tenant's that are not removed, oldest first: of a status, of an agent where they are named.

    `waiting` False: without those that wait for approval. Raises PageTokenInvalid and what
    `Administrator.require` does.
    """
    who.require(Right.CALLBACKS_READ)
    named = (status or "", "" if agent_id is None else agent_id.hex(), str(waiting))
    of = ("callbacks-in-review", who.tenant_id.hex(), *named)
    wanted = [] if waiting else [callback.c.status != WAITS.value]
    if status is not None:
        wanted.append(callback.c.status == status.value)
    if agent_id is not None:
        wanted.append(callback.c.agent_id == agent_id)
    return page_of(session, of, and_(true(), *wanted), who.tenant_id, limit, token)
