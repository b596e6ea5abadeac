"""Find the device logins and browser logins that end soon or have ended."""

from __future__ import annotations

from datetime import timedelta

from sqlalchemy import Integer, bindparam, or_, select
from sqlalchemy.orm import Session, aliased, with_expression

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.models.accounts import Client, ClientStatus
from restante.models.audit import AuditEntry
from restante.models.auth import Audience, Credential, Login
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.loading import take_turns

LOGIN_WARNING = timedelta(days=7)


def list_ending_logins(
    session: Session, admin: AdminCaller, *, limit: int, agent_id: bytes | None = None
) -> list[Login]:
    """Return up to `limit` logins of active agents that have ended or end within 7 days.

    Each agent's latest expiry comes first, so that other logins cannot hide a new problem. A login
    that was revoked on purpose is left out. `agent_id` narrows the list to one agent.

    A login is left out if its device has logged in again and has not used it since. MCP clients
    abandon logins without revoking them, so theirs count only if they were used in the last 7 days.
    """
    admin.require(Permission.EVENTS_READ)
    now = database_now(session)
    values = {"soon": now + LOGIN_WARNING, "recently": now - LOGIN_WARNING, "limit": limit}
    query = _OF_TENANT if agent_id is None else _OF_AGENT
    return list(session.scalars(query, values | {"tenant": admin.tenant_id, "agent": agent_id}))


_NEWER = aliased(Login, name="newer")
_REPLACEMENT = select(_NEWER.family_id).where(
    _NEWER.principal_id == Login.principal_id,
    _NEWER.audience == Login.audience,
    _NEWER.host.is_not_distinct_from(Login.host),
    _NEWER.created_at > Login.refreshed_at,
)
_RESTORE = select(AuditEntry.number).where(
    AuditEntry.chain_id == Login.tenant_id,
    AuditEntry.at == Login.lost_at,
    AuditEntry.action == Action.DATABASE_RESTORED.value,
)
_OF_TENANT = (
    select(Login)
    .options(with_expression(Login.ended_by_restore, _RESTORE.exists()))
    .execution_options(populate_existing=True)
    .join(Login.credential)
    .join(Login.agent)
    .where(
        Login.tenant_id == bindparam("tenant"),
        Login.lost_at.is_not(None)
        | ((Login.expires_at <= bindparam("soon")) & Credential.revoked_at.is_(None)),
        or_(Login.audience == Audience.API.value, Login.refreshed_at > bindparam("recently")),
        Client.status == ClientStatus.ACTIVE.value,
        _REPLACEMENT.limit(1).scalar_subquery().is_(None),
    )
    .order_by(*take_turns(Login.principal_id, Login.expires_at.desc()))
    .limit(bindparam("limit", type_=Integer()))
    .prefix_with("STRAIGHT_JOIN", dialect="mysql")
)
_OF_AGENT = _OF_TENANT.where(Login.principal_id == bindparam("agent"))
