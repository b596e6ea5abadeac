"""Let an operator keep reading one conversation after a single audit entry.

A page that shows messages is reloaded for every live update and every older page. Recording each
load would flood the audit log, so one entry covers a fixed period. The proof is a signed token that
works only for the operator who asked, so it is safe in a URL.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from restante.accounts.operators import Administrator
from restante.audit.entries import Action
from restante.errors import PageTokenInvalid
from restante.permissions.roles import Permission
from restante.session import Session
from restante.storage import pagination
from restante.storage.clock import database_now

ACCESS_MINUTES = 60


def grant_access(
    session: Session, administrator: Administrator, subject: str, *, target: str
) -> str:
    """Record that the administrator reads `subject`, and return the token that `has_access` takes.

    Args:
        subject: Identifies the conversation. It is not stored.
        target: The public id for the audit entry.
    """
    administrator.require(Permission.EVENTS_READ)
    reason = f"all events in this event's conversation, for up to {ACCESS_MINUTES} minutes"
    administrator.record(session, Action.PAYLOAD_READ, target, reason=reason)
    expires_at = database_now(session) + timedelta(minutes=ACCESS_MINUTES)
    return pagination.encode(session, _scope(administrator, subject), expires_at.isoformat())


def has_access(
    session: Session, administrator: Administrator, subject: str, token: str | None
) -> bool:
    """Return whether `token` was issued to this administrator for `subject` and has not expired."""
    try:
        expires_at = pagination.decode(session, _scope(administrator, subject), token)
    except PageTokenInvalid:
        return False
    return expires_at is not None and datetime.fromisoformat(expires_at) > database_now(session)


def _scope(administrator: Administrator, subject: str) -> tuple[str, ...]:
    actor = administrator.audit.actor.id or ""
    return ("content access", administrator.tenant_id.hex(), actor, subject)
