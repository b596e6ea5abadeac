"""Find the device logins and browser logins that end soon or have ended."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta

from sqlalchemy import or_, select
from sqlalchemy.orm import Session

from restante.accounts.clients import ClientStatus
from restante.accounts.members import AdminCaller
from restante.auth.audiences import Audience
from restante.ids import Prefix, PublicIdProperty
from restante.models.accounts import Client
from restante.models.auth import Credential, Login
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.loading import RowLoader, as_public_id

LOGIN_WARNING = timedelta(days=7)


@dataclass(frozen=True, slots=True)
class EndingLogin:
    """A login that ends soon or has ended. `host` is what the device reported, unverified."""

    id: bytes
    agent_id: str
    agent_name: str
    host: str | None
    audience: Audience
    expires_at: datetime
    lost_at: datetime | None

    def has_ended(self, now: datetime) -> bool:
        """Return whether the device must log in again."""
        return self.lost_at is not None or self.expires_at <= now

    public_id = PublicIdProperty(Prefix.KEY)


_LOGINS = RowLoader(
    EndingLogin,
    Login.__table__,
    agent_id=as_public_id(Login.principal_id, Prefix.AGENT),
    agent_name=Client.name,
)


def list_ending_logins(session: Session, admin: AdminCaller, *, limit: int) -> list[EndingLogin]:
    """Return up to `limit` logins of active agents that have ended or end within 7 days.

    The latest expiry comes first, so that old logins cannot hide a new problem. A login that was
    revoked on purpose is left out.

    A login is left out if its device has logged in again and has not used it since. MCP clients
    abandon logins without revoking them, so theirs count only if they were used in the last 7 days.
    """
    admin.require(Permission.EVENTS_READ)
    now, login, newer = database_now(session), Login, Login.__table__.alias("newer").c
    soon = now + LOGIN_WARNING
    replacement = select(newer.family_id).where(
        newer.principal_id == login.principal_id,
        newer.audience == login.audience,
        newer.host.is_not_distinct_from(login.host),
        newer.created_at > login.refreshed_at,
    )
    query = (
        _LOGINS.select()
        .join(Credential, Credential.credential_id == login.family_id)
        .join(Client, Client.principal_id == login.principal_id)
        .where(
            login.tenant_id == admin.tenant_id,
            login.lost_at.is_not(None)
            | ((login.expires_at <= soon) & Credential.revoked_at.is_(None)),
            or_(login.audience == Audience.API.value, login.refreshed_at > now - LOGIN_WARNING),
            Client.status == ClientStatus.ACTIVE.value,
            replacement.limit(1).scalar_subquery().is_(None),
        )
        .order_by(login.expires_at.desc())
        .limit(limit)
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
    )
    return _LOGINS.all(session, query)
