"""List delivery attempts.

The attempts that the APIs list never include response bodies. All network failures look the same
and have no duration. Otherwise anyone who controls a DNS name could use callbacks to scan the
network. `restante.callbacks.monitoring.diagnostics` has the details that a tenant admin may see.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from http import HTTPStatus

from sqlalchemy import false, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.callbacks import callbacks
from restante.ids import Prefix, encode_id
from restante.inbox.events.timeline import load_error_codes
from restante.models.callbacks import Callback, CallbackAttempt, DeliveryOutcome, NetworkCause
from restante.models.types import not_null
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission, role_allows
from restante.storage.pagination import Page, fetch_page


@dataclass(frozen=True, slots=True)
class DeliveryAttempt:
    """The part of a `CallbackAttempt` that one reader may see.

    Attributes:
        event_id: The delivered event, or None for a notification.
        status: The HTTP status, or None if there was no response.
        duration_ms: The duration, or None if there was no response and the cause is hidden.
        next_at: When the callback was scheduled to be retried.
        cause: Why there was no response, or None if the reader may not know.
        error_code: The name of the error that the handler reported, if any.
    """

    attempt_id: str
    at: datetime
    event_id: str | None
    outcome: DeliveryOutcome
    status: int | None
    duration_ms: int | None
    attempt: int
    next_at: datetime | None
    is_test: bool
    cause: NetworkCause | None
    error_code: str | None

    @property
    def timed_out(self) -> bool:
        """Return whether the server or a gateway stopped waiting, as far as the reader may know."""
        return self.cause is NetworkCause.TIMEOUT or self.status == HTTPStatus.GATEWAY_TIMEOUT

    @property
    def succeeded(self) -> bool:
        """Return whether the receiver handled the request without an error."""
        return self.outcome.is_success


def list_attempts(
    session: Session,
    admin: AdminCaller,
    public_id: str,
    *,
    limit: int,
    token: str | None = None,
    with_tests: bool = False,
) -> Page[DeliveryAttempt]:
    """Return a page of a callback's retained attempts, newest first.

    Raises NotFound or PageTokenInvalid.
    """
    admin.require(Permission.CALLBACKS_READ)
    hook = callbacks.get_callback(session, admin.tenant_id, public_id)
    page = _load_page(session, hook, limit=limit, token=token, with_tests=with_tests)
    return Page(
        disclose_attempts(session, page.items, with_cause=may_see_cause(admin, hook)),
        page.next_token,
    )


def list_own_attempts(
    session: Session, agent: Principal, public_id: str, *, limit: int, token: str | None = None
) -> Page[DeliveryAttempt]:
    """Return a page like `list_attempts`, for one of the agent's own callbacks."""
    hook = callbacks.get_callback(session, agent.tenant_id, public_id, agent_id=agent.id)
    page = _load_page(session, hook, limit=limit, token=token, with_tests=False)
    return Page(disclose_attempts(session, page.items, with_cause=False), page.next_token)


def _load_page(
    session: Session, hook: Callback, *, limit: int, token: str | None, with_tests: bool
) -> Page[CallbackAttempt]:
    list_key = ("attempts", hook.tenant_id.hex(), hook.public_id)
    query = select(CallbackAttempt).where(CallbackAttempt.callback_id == hook.id)
    if not with_tests:
        query = query.where(CallbackAttempt.is_test == false())
    attempt_id = CallbackAttempt.attempt_id
    return fetch_page(
        session, query, list_key, by=attempt_id, limit=limit, token=token, descending=True
    ).map(lambda row: row[0])


def may_see_cause(admin: AdminCaller, hook: Callback) -> bool:
    """Return whether the caller may see which step of a callback's requests failed.

    Before a tenant admin has approved the URL, that would let its author probe the network.
    """
    return admin.role is not None and hook.is_approved


def may_diagnose(admin: AdminCaller, hook: Callback) -> bool:
    """Return whether the caller may send test deliveries and see response excerpts."""
    is_admin = admin.role is not None and role_allows(admin.role, Permission.CALLBACKS_DEBUG)
    return is_admin and hook.is_approved


def disclose_attempts(
    session: Session, attempts: Sequence[CallbackAttempt], *, with_cause: bool
) -> list[DeliveryAttempt]:
    """Return what a reader may see of attempts. Without `with_cause`, network failures look alike."""
    claims = {
        attempt: (not_null(attempt.event_id), attempt.error_generation)
        for attempt in attempts
        if attempt.error_generation
    }
    # The codes come from the events' timelines, so that they are erased with the events.
    found = load_error_codes(session, {event_id for event_id, _ in claims.values()})
    codes = {attempt: found.get(claim) for attempt, claim in claims.items()}
    return [_disclose(attempt, codes.get(attempt), with_cause=with_cause) for attempt in attempts]


def _disclose(
    attempt: CallbackAttempt, error_code: str | None, *, with_cause: bool
) -> DeliveryAttempt:
    is_blocked = attempt.outcome is DeliveryOutcome.BLOCKED
    return DeliveryAttempt(
        attempt_id=attempt.public_id,
        at=attempt.at,
        event_id=encode_id(Prefix.EVENT, attempt.event_id) if attempt.event_id else None,
        outcome=DeliveryOutcome.USES_NO_ATTEMPT if is_blocked else attempt.outcome,
        status=attempt.status,
        duration_ms=attempt.duration_ms if with_cause or attempt.status is not None else None,
        attempt=attempt.attempt,
        next_at=attempt.next_at,
        is_test=attempt.is_test,
        cause=attempt.cause if with_cause else None,
        error_code=error_code,
    )
