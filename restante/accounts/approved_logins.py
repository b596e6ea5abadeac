"""The device logins and browser logins that a member approved.

A login is a credential of its agent and outlives its approver's access. So these functions let an
administrator review and revoke the logins when the approver is disabled or demoted.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import ColumnElement, delete, update
from sqlalchemy.orm import Session

from restante.accounts.revocation import mark_revoked
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.ids import Prefix, PublicIdProperty, encode_id
from restante.models.accounts import Client
from restante.models.auth import AuthorizationCode, Credential, DeviceAuthorization, Login
from restante.storage.clock import database_now
from restante.storage.loading import RowLoader, as_public_id

DEVICE = "device"
"""The kind of the credential that a device login or a browser login creates."""


@dataclass(frozen=True, slots=True)
class ApprovedLogin:
    """A live device login. `host` is what the device reported, unverified. Times are UTC."""

    id: bytes
    tenant_id: bytes
    agent_id: str
    agent_name: str
    host: str | None
    address: str | None
    created_at: datetime
    refreshed_at: datetime
    expires_at: datetime

    credential_id = PublicIdProperty(Prefix.KEY)
    """Return the login's public id, `key_…`."""


_LOGINS = RowLoader(
    ApprovedLogin,
    Login.__table__,
    agent_id=as_public_id(Login.principal_id, Prefix.AGENT),
    agent_name=Client.name,
)


def list_approved_logins(
    session: Session, member_id: bytes, *, limit: int | None = None
) -> list[ApprovedLogin]:
    """Return the live logins that a member approved, newest first, at most `limit` if given."""
    return _list_logins(session, Login.approved_by == member_id, limit)


def list_client_logins(session: Session, client_id: str) -> list[ApprovedLogin]:
    """Return the live logins of an OAuth client in all tenants, newest first."""
    return _list_logins(session, Login.client == client_id, None)


def _list_logins(
    session: Session, condition: ColumnElement[bool], limit: int | None
) -> list[ApprovedLogin]:
    family = Login
    query = (
        _LOGINS.select()
        .join(Credential, Credential.credential_id == family.family_id)
        .join(Client, Client.principal_id == family.principal_id)
        .where(
            condition,
            family.expires_at > database_now(session),
            Credential.revoked_at.is_(None),
        )
        .order_by(family.family_id.desc())
        .limit(limit)
    )
    return _LOGINS.all(session, query)


def revoke_approved_logins(
    session: Session, member_id: bytes, *, audit: AuditContext
) -> list[ApprovedLogin]:
    """Revoke every live login that a member approved, audit each, and return them.

    Their refresh tokens and access tokens stop working at once.
    """
    cancel_unused_approvals(session, member_id)
    logins = list_approved_logins(session, member_id)
    approver = encode_id(Prefix.MEMBER, member_id)
    return revoke_logins(session, logins, f"approved by {approver}", audit=audit)


def revoke_logins(
    session: Session, logins: Iterable[ApprovedLogin], cause: str, *, audit: AuditContext
) -> list[ApprovedLogin]:
    """Revoke the logins, audit each with the cause, and return those that were still live."""
    now = database_now(session)
    revoked = [
        login
        for login in logins
        if mark_revoked(session, Credential.credential_id == login.id, now)
    ]
    for login in revoked:
        reason = f"{DEVICE} {login.credential_id}, {cause}"
        record(
            session, login.tenant_id, audit, Action.CREDENTIAL_REVOKE, login.agent_id, reason=reason
        )
    return revoked


def cancel_unused_approvals(session: Session, member_id: bytes) -> None:
    """Cancel a member's approvals of devices and clients that have not fetched their tokens yet.

    Otherwise such an approval could become a login after the member's logins were reviewed.
    """
    device = DeviceAuthorization
    session.execute(
        update(DeviceAuthorization)
        .where(
            device.expires_at > database_now(session),
            device.decided_by == member_id,
            device.status == "approved",
        )
        .values(status="denied")
    )
    code = AuthorizationCode
    session.execute(
        delete(AuthorizationCode).where(
            code.expires_at > database_now(session),
            code.approved_by == member_id,
            code.family_id.is_(None),
        )
    )
