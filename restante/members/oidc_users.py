"""Map identities from the OIDC provider to members, and sign them in.

An identity is an issuer and a subject. Its email address is used only once, and only if the
provider has verified it or the settings trust it, to bind the members who were invited with that
address. After that only the subject counts, so a later owner of the address gains no access.

If groups are configured, they alone decide. A user in no mapped group cannot sign in, a member
is created at the first sign-in, and a changed role applies from the next sign-in or
re-authentication.

Every failed login is audited. It also counts against the IP address, unless the provider failed,
denied it or identified the user.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass, replace
from datetime import timedelta
from enum import StrEnum
from functools import partial
from typing import Any, TypeAlias

from sqlalchemy import update
from sqlalchemy.orm import Session

from restante.accounts.tenants import get_tenant
from restante.audit.chain import record
from restante.audit.entries import Action, Actor, ActorKind, AuditContext
from restante.auth.rate_limits import limit_sign_in_guesses
from restante.errors import NotFound
from restante.members import sessions
from restante.members.accounts import (
    change_role,
    create_member,
    delete_sessions,
    find_member_by_email,
    list_members_where,
    lock_member,
    mark_signed_in,
)
from restante.members.links import delete_unused_links
from restante.members.oidc_claims import OidcIdentity
from restante.members.oidc_settings import SKEW_SECONDS, GroupMapping
from restante.members.oidc_state import InvalidState, LoginState
from restante.models.accounts import TenantStatus
from restante.models.members import LoginMethod, Member, Role
from restante.storage.clock import to_unix_time
from restante.storage.loading import change_rows
from restante.storage.tenant_status import load_tenant_status
from restante.storage.transaction import RetryTransaction, retry_on_duplicate


class UnknownUserReason(StrEnum):
    """The reason why an identity maps to no active member."""

    NO_EMAIL = "no_email"
    UNVERIFIED = "unverified"
    UNKNOWN = "unknown"
    TAKEN = "taken"  # The email address belongs to a member bound to another identity.
    NO_GROUP = "no_group"
    TOO_MANY_GROUPS = "too_many_groups"
    DISABLED = "disabled"


def list_bound_members(session: Session, key: bytes, *where: Any) -> list[Member]:
    """Return the members that are bound to an identity's key."""
    return list_members_where(session, Member.oidc_hash == key, *where)


def resolve_by_invitation(
    session: Session, identity: OidcIdentity, audit: AuditContext
) -> list[Member] | UnknownUserReason:
    """Return the identity's enabled members, after binding those invited by its verified email."""
    bound = list_bound_members(session, identity.key)
    address = identity.verified_email
    same_email = list_members_where(session, Member.email == address) if address else []
    tenants = {candidate.tenant_id for candidate in bound}
    unbound = [
        candidate
        for candidate in same_email
        if candidate.oidc_hash is None and candidate.tenant_id not in tenants
    ]
    for candidate in unbound:
        if not candidate.is_locked_out:
            bind_identity(session, candidate, identity, audit)
    candidates = bound + unbound
    if not candidates:
        if same_email:
            return UnknownUserReason.TAKEN
        return UnknownUserReason.UNKNOWN if address else missing_email_reason(identity)
    active = [candidate for candidate in candidates if not candidate.is_locked_out]
    return active or UnknownUserReason.DISABLED


def bind_identity(
    session: Session, user: Member, identity: OidcIdentity, audit: AuditContext
) -> None:
    """Bind a member to an identity, and delete their unused links in favour of the provider."""
    statement = update(Member).values(
        oidc_issuer=identity.issuer, oidc_subject=identity.subject, oidc_hash=identity.key
    )
    with retry_on_duplicate():
        if not change_rows(session, statement.filter_by(member_id=user.id, oidc_hash=None)):
            raise RetryTransaction
    delete_unused_links(session, user)
    reason = f"linked {user.email} to the subject {identity.subject} at {identity.issuer}"
    record(session, user.tenant_id, audit, Action.MEMBER_BIND, user.public_id, reason=reason)


def missing_email_reason(identity: OidcIdentity) -> UnknownUserReason:
    """Return the reason why the identity has no usable email address."""
    return UnknownUserReason.NO_EMAIL if identity.email is None else UnknownUserReason.UNVERIFIED


log = logging.getLogger("restante.oidc")


def resolve_by_groups(
    session: Session, identity: OidcIdentity, groups: GroupMapping, audit: AuditContext
) -> list[Member] | UnknownUserReason:
    """Update the identity's members to match its groups, and return the enabled ones."""
    if identity.groups_omitted:  # The groups are unknown, so existing sessions are left alone.
        return UnknownUserReason.TOO_MANY_GROUPS
    roles = _resolve_roles(session, identity, groups)
    bound = list_bound_members(session, identity.key)
    for existing in bound:
        if existing.tenant_id not in roles:
            _remove_access(session, existing, audit)
    if not roles:
        return UnknownUserReason.NO_GROUP
    by_tenant = {existing.tenant_id: existing for existing in bound}
    members: list[Member] = []
    failure = UnknownUserReason.DISABLED
    for tenant_id, role in roles.items():
        user = by_tenant.get(tenant_id) or _provision_member(
            session, identity, tenant_id, role=role, audit=audit
        )
        if isinstance(user, UnknownUserReason):
            failure = user
        elif not user.is_locked_out:
            members.append(
                user if user.role is role else change_role(session, user, role, audit=audit)
            )
    return sorted(members, key=lambda existing: existing.id) or failure


def _remove_access(session: Session, user: Member, audit: AuditContext) -> None:
    """End the member's sessions, and stop the user's other sessions from switching to it."""
    if delete_sessions(session, user):
        reason = "the user is no longer in a group that has a role in this tenant"
        record(session, user.tenant_id, audit, Action.SESSION_REVOKE, user.public_id, reason=reason)
    lock_member(session, user.id).signed_in_at = None
    session.flush()


def _resolve_roles(
    session: Session, identity: OidcIdentity, groups: GroupMapping
) -> dict[bytes | None, Role]:
    """Return the identity's highest role in each tenant. The key None stands for the platform."""
    roles: dict[bytes | None, Role] = {}
    for group in sorted(identity.groups & groups.roles.keys()):
        for assignment in groups.roles[group]:
            try:
                tenant_id = (
                    None if assignment.tenant is None else get_tenant(session, assignment.tenant).id
                )
            except NotFound:
                log.warning(
                    "An OIDC group is mapped to a tenant that does not exist.",
                    extra={"tag": "oidc_group_without_tenant", "tenant": assignment.tenant},
                )
                continue
            highest = roles.get(tenant_id, assignment.role)
            roles[tenant_id] = max(highest, assignment.role, key=list(Role).index)
    return roles


def _provision_member(
    session: Session,
    identity: OidcIdentity,
    tenant_id: bytes | None,
    *,
    role: Role,
    audit: AuditContext,
) -> Member | UnknownUserReason:
    """Bind the tenant's member with this email address, creating the member if needed."""
    address = identity.verified_email
    if address is None:
        return missing_email_reason(identity)
    existing = find_member_by_email(session, address, tenant_id)
    if existing and existing.oidc_hash is not None:
        return UnknownUserReason.TAKEN
    is_suspended = tenant_id and load_tenant_status(session, tenant_id) is not TenantStatus.ACTIVE
    if is_suspended or (existing and existing.is_locked_out):
        return UnknownUserReason.DISABLED
    candidate = existing or create_member(session, tenant_id, email=address, role=role, audit=audit)
    bind_identity(session, candidate, identity, audit)
    return candidate


class OidcFailure(StrEnum):
    """A login failure that concerns neither the `state` parameter nor the mapping to a member."""

    DENIED = "denied"  # The provider or the user denied the request.
    PROVIDER = "provider"  # The call to the provider failed.
    TOKEN = "token"  # The provider's response is invalid.
    SESSION_OVER = "session_over"
    OTHER_PERSON = "other_person"
    NOT_REAUTHENTICATED = "not_anew"
    NO_AUTH_TIME = "no_auth_time"
    REQUIRED_CLAIM = "required_claim"


LoginFailureReason: TypeAlias = InvalidState | UnknownUserReason | OidcFailure
_AUDIT_REASONS: dict[LoginFailureReason, str] = {
    InvalidState.EXPIRED: "the sign-in attempt is unknown, expired or already used",
    InvalidState.OTHER_BROWSER: "the sign-in was started in another browser",
    UnknownUserReason.NO_EMAIL: "the identity provider sent no email address",
    UnknownUserReason.UNVERIFIED: "the identity provider has not verified the email address",
    UnknownUserReason.UNKNOWN: "no member was invited with this email address",
    UnknownUserReason.TAKEN: (
        "the member with this email address is linked to another account at the identity provider"
    ),
    UnknownUserReason.NO_GROUP: "the user is not in a group that has a role",
    UnknownUserReason.DISABLED: "the member is disabled, or the tenant is suspended",
    UnknownUserReason.TOO_MANY_GROUPS: (
        "the user has too many groups for a token, so the identity provider sent none. Send only "
        "the groups that are assigned to the application, or use app roles with "
        "RESTANTE_OIDC_GROUPS_CLAIM=roles"
    ),
    OidcFailure.REQUIRED_CLAIM: "a claim has no value that RESTANTE_OIDC_REQUIRED_CLAIMS accepts",
    OidcFailure.NO_AUTH_TIME: (
        "the ID token has no auth_time claim, so it does not prove a re-authentication. Add that "
        "claim at the identity provider, or set RESTANTE_OIDC_TRUST_SIGN_IN=on"
    ),
    OidcFailure.DENIED: "the identity provider denied the sign-in",
    OidcFailure.PROVIDER: "the request to the identity provider failed",
    OidcFailure.TOKEN: "the identity provider's response is invalid",
    OidcFailure.SESSION_OVER: "the session expired before the member re-authenticated",
    OidcFailure.OTHER_PERSON: "a different user signed in during re-authentication",
    OidcFailure.NOT_REAUTHENTICATED: "the identity provider did not re-authenticate the user",
}
_NOT_COUNTED = (OidcFailure.PROVIDER, OidcFailure.DENIED)


@dataclass(frozen=True, slots=True)
class LoginSucceeded:
    """A successful login.

    Attributes:
        token: The new value of the session cookie.
        has_multiple_members: The user is a member in more than one tenant.
    """

    token: str
    return_path: str
    has_multiple_members: bool = False


@dataclass(frozen=True, slots=True)
class LoginFailed:
    """A failed login, which leaves any existing session intact.

    Attributes:
        email: The address that the provider sent.
        detail: The reason as it was audited. It is not shown to the user.
        sudo_return_path: Where a re-authentication would have led, or None for a sign-in.
    """

    reason: LoginFailureReason
    email: str | None = None
    detail: str = ""
    sudo_return_path: str | None = None


def sign_in_identity(
    session: Session,
    identity: OidcIdentity,
    *,
    groups: GroupMapping | None,
    return_path: str,
    audit: AuditContext,
    user_agent: str | None = None,
    replaces: str | None = None,
    authenticated_ago: timedelta | None = None,
) -> LoginSucceeded | LoginFailed:
    """Create a session with a new cookie, and end the session whose cookie is `replaces`.

    `authenticated_ago` is the time since the provider authenticated the user, if it is known.
    """
    identity_audit = _with_claimed_actor(audit, identity)
    members = (
        resolve_by_invitation(session, identity, identity_audit)
        if groups is None
        else resolve_by_groups(session, identity, groups, identity_audit)
    )
    if isinstance(members, UnknownUserReason):
        note = _explain_refusal(members, identity)
        return reject_login(session, members, audit=audit, identity=identity, note=note)
    # Inserting a session takes a shared lock on its member, so two sign-ins would deadlock below.
    user = lock_member(session, members[0].id)
    token = sessions.begin_session(
        session,
        user,
        method=LoginMethod.OIDC,
        user_agent=user_agent,
        authenticated_ago=authenticated_ago,
        replaces=replaces,
        audit=audit,
    )
    for candidate in members:
        mark_signed_in(session, candidate)
    return LoginSucceeded(token, return_path, has_multiple_members=len(members) > 1)


def _explain_refusal(reason: UnknownUserReason, identity: OidcIdentity) -> str | None:
    """Return what the provider sent and which setting applies, for the server's administrator."""
    if reason is UnknownUserReason.NO_EMAIL:
        return "check RESTANTE_OIDC_SCOPE, or name another claim in RESTANTE_OIDC_EMAIL_CLAIM"
    if reason is UnknownUserReason.NO_GROUP:
        if not identity.groups:
            return (
                "the claim that RESTANTE_OIDC_GROUPS_CLAIM names is missing or empty. Some providers "
                "send it only if RESTANTE_OIDC_SCOPE includes groups"
            )
        return f"RESTANTE_OIDC_GROUPS gives no role to {sorted(identity.groups)!r:.350}"
    if reason is not UnknownUserReason.UNVERIFIED:
        return None
    if identity.email_verified:
        return "the value is not a valid email address. Check RESTANTE_OIDC_EMAIL_CLAIM"
    if identity.denied_by is not None:
        return (
            f"the claim {identity.denied_by} denies it, which RESTANTE_OIDC_TRUST_EMAIL does not "
            "override. Mark the address as verified at the identity provider"
        )
    return (
        "the claim email_verified is missing or is not the boolean true. If users cannot choose "
        "their own address at this provider, set RESTANTE_OIDC_TRUST_EMAIL=on"
    )


def reauthenticate_identity(
    session: Session,
    login_state: LoginState,
    identity: OidcIdentity,
    *,
    groups: GroupMapping | None,
    auth_time: float | None,
    session_token: str | None,
    audit: AuditContext,
) -> LoginSucceeded | LoginFailed:
    """Enter sudo mode in the current session, with a new cookie.

    The identity must be the session's own, and the provider must have authenticated it after this
    login started. Its groups apply as at a sign-in, so a lost or changed role ends the session.
    """
    reject = partial(reject_login, session, audit=audit, identity=identity)
    signed_in = sessions.resume_session(session, session_token)
    if signed_in is None or signed_in.session_id != login_state.session_id:
        return reject(OidcFailure.SESSION_OVER)
    if signed_in.member.oidc_hash != identity.key:
        return reject(OidcFailure.OTHER_PERSON, user=signed_in.member)
    if groups is not None:
        role = signed_in.member.role
        members = resolve_by_groups(session, identity, groups, _with_claimed_actor(audit, identity))
        if isinstance(members, UnknownUserReason):
            return reject(members)
        if signed_in.member not in members or signed_in.member.role is not role:
            return reject(OidcFailure.SESSION_OVER)
    started_at = to_unix_time(login_state.began_at)
    earliest, latest = started_at - SKEW_SECONDS, login_state.now + SKEW_SECONDS
    if auth_time is None:
        return reject(OidcFailure.NO_AUTH_TIME, user=signed_in.member)
    if not int(earliest) <= auth_time <= latest:
        return reject(OidcFailure.NOT_REAUTHENTICATED, user=signed_in.member)
    token = sessions.enter_sudo_mode(session, signed_in, method=LoginMethod.OIDC, audit=audit)
    return LoginSucceeded(token, login_state.return_path)


def list_other_members(session: Session, signed_in: sessions.SignedIn) -> list[Member]:
    """Return the user's members in other tenants that a login has confirmed during this session."""
    key = signed_in.member.oidc_hash
    if key is None or signed_in.method is not LoginMethod.OIDC:
        return []
    confirmed = Member.signed_in_at >= signed_in.created_at
    members = list_bound_members(session, key, confirmed)
    return [other for other in members if other.id != signed_in.member.id and other.is_active]


def switch_to_member(
    session: Session, signed_in: sessions.SignedIn, public_id: str, *, audit: AuditContext
) -> str:
    """Switch to another of the user's members and return the new cookie. Raises NotFound."""
    for candidate in list_other_members(session, signed_in):
        if candidate.public_id == public_id:
            return sessions.switch_member(session, signed_in, candidate, audit=audit)
    raise NotFound


def reject_login(
    session: Session,
    failure: LoginFailureReason,
    *,
    audit: AuditContext,
    identity: OidcIdentity | None = None,
    user: Member | None = None,
    note: str | None = None,
) -> LoginFailed:
    """Audit and count a failed login. `note` adds details for the audit log only."""
    if identity is None and failure not in _NOT_COUNTED:
        limit_sign_in_guesses(session, audit.address)
    description = _AUDIT_REASONS[failure] if note is None else f"{_AUDIT_REASONS[failure]}: {note}"
    if identity is not None:
        audit = _with_claimed_actor(audit, identity)
    sessions.record_member_refusal(session, user, audit, Action.SIGNIN_REFUSE, description)
    return LoginFailed(failure, None if identity is None else identity.email, description)


def _with_claimed_actor(audit: AuditContext, identity: OidcIdentity) -> AuditContext:
    """Return the audit context with the email or subject from the provider as a claimed actor."""
    return replace(audit, actor=Actor(ActorKind.CLIENT, identity.email or identity.subject))
