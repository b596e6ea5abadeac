"""The device logins and browser logins that a member approved.

A login is a credential of its agent and outlives its approver's access. So these functions let an
administrator review and revoke the logins when the approver is disabled or demoted.
"""

from __future__ import annotations

from collections.abc import Iterable

from sqlalchemy import Select, delete, select, update
from sqlalchemy.orm import Session

from restante.accounts.credentials import mark_revoked
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.ids import Prefix, encode_id
from restante.models.auth import DEVICE, AuthorizationCode, Credential, DeviceAuthorization, Login
from restante.storage.clock import database_now


def list_approved_logins(
    session: Session, member_id: bytes, *, limit: int | None = None
) -> list[Login]:
    """Return the live logins that a member approved, newest first, at most `limit` if given."""
    query = select_live_logins(session).where(Login.approved_by == member_id)
    return list(session.scalars(query.order_by(Login.family_id.desc()).limit(limit)))


def list_client_logins(session: Session, client_id: str) -> list[Login]:
    """Return the live logins of an OAuth client in all tenants, newest first."""
    query = select_live_logins(session).where(Login.client == client_id)
    return list(session.scalars(query.order_by(Login.family_id.desc())))


def select_live_logins(session: Session) -> Select[Login]:
    """Select the logins that have neither expired nor been revoked."""
    query = select(Login).join(Login.credential)
    return query.where(Login.expires_at > database_now(session), Credential.revoked_at.is_(None))


def revoke_approved_logins(
    session: Session, member_id: bytes, *, audit: AuditContext
) -> list[Login]:
    """Revoke every live login that a member approved, audit each, and return them.

    Their refresh tokens and access tokens stop working at once.
    """
    cancel_unused_approvals(session, member_id)
    logins = list_approved_logins(session, member_id)
    approver = encode_id(Prefix.MEMBER, member_id)
    return revoke_logins(session, logins, f"approved by {approver}", audit=audit)


def revoke_logins(
    session: Session, logins: Iterable[Login], cause: str, *, audit: AuditContext
) -> list[Login]:
    """Revoke the logins, audit each with the cause, and return those that were still live."""
    now = database_now(session)
    revoked = [
        login
        for login in logins
        if mark_revoked(session, Credential.credential_id == login.id, now)
    ]
    for login in revoked:
        reason = f"{DEVICE} {login.public_id}, {cause}"
        record(
            session, login.tenant_id, audit, Action.CREDENTIAL_REVOKE, login.agent_id, reason=reason
        )
    return revoked


def cancel_unused_approvals(session: Session, member_id: bytes) -> None:
    """Cancel a member's approvals of devices and clients that have not fetched their tokens yet.

    Otherwise such an approval could become a login after the member's logins were reviewed.
    """
    session.execute(
        update(DeviceAuthorization)
        .where(
            DeviceAuthorization.expires_at > database_now(session),
            DeviceAuthorization.decided_by == member_id,
            DeviceAuthorization.status == "approved",
        )
        .values(status="denied")
    )
    session.execute(
        delete(AuthorizationCode).where(
            AuthorizationCode.expires_at > database_now(session),
            AuthorizationCode.approved_by == member_id,
            AuthorizationCode.family_id.is_(None),
        )
    )
