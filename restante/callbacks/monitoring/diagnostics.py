"""Read one delivery attempt with its request headers and its response excerpt.

Only a tenant admin sees the kind of a network failure or an excerpt, and only while the callback is
approved. Agents and services never do.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session, undefer

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.callbacks.callbacks import get_callback
from restante.callbacks.monitoring.attempts import (
    DeliveryAttempt,
    disclose_attempts,
    may_diagnose,
    may_see_cause,
)
from restante.ids import Prefix, encode_id, parse_id
from restante.models.callbacks import Callback, CallbackAttempt, CallbackResponse
from restante.models.types import AnySelect
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.loading import get_or_raise


@dataclass(frozen=True, slots=True)
class AttemptDetail:
    """A delivery attempt and its callback.

    Attributes:
        request_headers: The values by header name. A value that was not stored is None.
        has_excerpt: Whether there is a response excerpt that the reader may ask for.
        excerpt: The excerpt, if the reader asked for it or the attempt is a test.
    """

    callback: Callback
    attempt: DeliveryAttempt
    request_headers: Mapping[str, str | None]
    has_excerpt: bool
    excerpt: str | None


def read_attempt(
    session: Session, admin: AdminCaller, attempt_id: str, *, with_excerpt: bool = False
) -> AttemptDetail:
    """Return an attempt of one of the tenant's callbacks, by its public id.

    Args:
        with_excerpt: Include the response excerpt, and audit the read as that of a payload. A test
            delivery has no payload and is already audited, so its excerpt is always included.

    Raises:
        NotFound: The callback or the attempt does not exist.
        PermissionDenied: The caller asked for the excerpt, but is not a tenant admin.
    """
    admin.require(Permission.CALLBACKS_READ)
    if with_excerpt:
        admin.require(Permission.CALLBACKS_DEBUG)
        admin.require(Permission.PAYLOADS_UNREDACTED)  # Redaction rules cannot match free text.
    raw_id = parse_id(Prefix.ATTEMPT, attempt_id)
    query = select(CallbackAttempt).options(undefer(CallbackAttempt.request_headers))
    row = get_or_raise(session, query.where(CallbackAttempt.attempt_id == raw_id))
    hook = get_callback(session, admin.tenant_id, encode_id(Prefix.CALLBACK, row.callback_id))
    is_allowed = may_diagnose(admin, hook)
    (attempt,) = disclose_attempts(session, [row], with_cause=may_see_cause(admin, hook))
    stored = session.scalar(_select_excerpt(session, raw_id)) if is_allowed else None
    if stored is not None and with_excerpt:
        target, reason = attempt.event_id or hook.public_id, f"response to {attempt.attempt_id}"
        admin.record(session, Action.PAYLOAD_READ, target, reason=reason)
    return AttemptDetail(
        hook,
        attempt,
        orjson.loads(row.request_headers or "{}"),
        has_excerpt=stored is not None,
        excerpt=stored.decode() if stored and (with_excerpt or attempt.is_test) else None,
    )


def _select_excerpt(session: Session, attempt_id: bytes) -> AnySelect:
    return select(CallbackResponse.excerpt).where(
        CallbackResponse.attempt_id == attempt_id,
        CallbackResponse.expires_at > database_now(session),
    )
