"""Revoke tokens (RFC 7009) and introspect them (RFC 7662).

A client can act only on its own tokens (section 2.1 of both RFCs). Another client's token is
treated like an unknown one.

Revoking an access token ends only that token. Revoking a refresh token ends the whole device login.
"""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy import insert, select
from sqlalchemy.orm import Session, joinedload

from restante.accounts.credentials import mark_revoked
from restante.accounts.enrollment import AuthenticatedClient
from restante.accounts.grants import load_login_scopes
from restante.accounts.names import find_client_tenant_id
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.auth.access_tokens import Claims, verify
from restante.auth.authenticator import Authenticator
from restante.auth.oauth.refresh_tokens import find_family
from restante.auth.server_keys import TokenKeys
from restante.errors import Unauthenticated
from restante.models.auth import GRANTED, Audience, Credential, Login, RefreshToken, RevokedToken
from restante.permissions.scopes import Scope
from restante.storage.clock import database_now, from_unix_time, to_unix_time
from restante.storage.transaction import retry_on_duplicate
from restante.tokens import hash_secret


@dataclass(frozen=True, slots=True)
class TokenHolder:
    """The client that presents a token. `authenticated` is None for a public client."""

    client_id: str
    authenticated: AuthenticatedClient | None


def find_own_token(
    session: Session, token: str, *, holder: TokenHolder, keys: TokenKeys
) -> Claims | RefreshToken | None:
    """Return the token if it belongs to the holder, or None if it is unknown or another client's.

    An authenticated client owns every token of its principal. A public client owns the tokens of
    device logins made under its client id. For an access token, this checks the signature, key and
    lifetime, but not revocation.
    """
    query = select(RefreshToken).where(RefreshToken.token_hash == hash_secret(token))
    login = joinedload(RefreshToken.family, innerjoin=True)
    refresh = session.scalar(query.options(login.joinedload(Login.credential, innerjoin=True)))
    if refresh is not None:
        return refresh if _is_owner(holder, refresh.family.principal_id, refresh.family) else None
    now = to_unix_time(database_now(session))
    try:
        claims = verify(token, issuer=keys.issuer, keys=keys.load_public_keys(session), now=now)
    except Unauthenticated:
        return None
    family = find_family(session, claims.credential_id)
    return claims if _is_owner(holder, claims.principal_id, family) else None


def _is_owner(holder: TokenHolder, principal_id: bytes, family: Login | None) -> bool:
    if holder.authenticated is not None:
        return holder.authenticated.principal_id == principal_id
    return family is not None and bool(family.client == holder.client_id)


@dataclass(frozen=True, slots=True)
class ActiveToken:
    """A token that would be accepted now. Times are Unix times in seconds.

    `token_id` and `audience` are those of an access token, or None for a refresh token.
    """

    scopes: frozenset[Scope]
    client: str
    subject: str
    issued_at: int
    expires_at: int
    token_id: str | None
    audience: Audience | None = None


def introspect(
    session: Session,
    token: str,
    *,
    client: AuthenticatedClient,
    name: str,
    keys: TokenKeys,
    authenticator: Authenticator,
) -> ActiveToken | None:
    """Describe one of the client's own active tokens. Return None for any other token."""
    owned = find_own_token(session, token, holder=TokenHolder(name, client), keys=keys)
    if isinstance(owned, RefreshToken):
        return _introspect_refresh_token(session, owned)
    if owned is None:
        return None
    try:
        caller = authenticator.load_principal(session, owned)
    except Unauthenticated:
        return None
    return ActiveToken(
        caller.scopes, name, name, owned.issued_at, owned.expires_at, owned.token_id, owned.audience
    )


def _introspect_refresh_token(session: Session, stored: RefreshToken) -> ActiveToken | None:
    family, now = stored.family, database_now(session)
    until = family.expires_at
    if stored.used_at or family.credential.revoked_at is not None or until <= now:
        return None
    scopes = load_login_scopes(session, family.tenant_id, family.principal_id, family.scopes)
    if not scopes and family.scopes != GRANTED:
        return None
    subject = family.agent_id
    issued_at, expires_at = int(to_unix_time(stored.created_at)), int(to_unix_time(until))
    return ActiveToken(scopes, family.client, subject, issued_at, expires_at, None)


def revoke(
    session: Session, token: str, *, holder: TokenHolder, keys: TokenKeys, audit: AuditContext
) -> bytes | None:
    """Revoke one of the holder's tokens. Repeating the call changes nothing and is not audited.

    Returns:
        The id of the token's principal, or None if the holder has no such token.
    """
    owned = find_own_token(session, token, holder=holder, keys=keys)
    if owned is None:
        return None
    if isinstance(owned, RefreshToken):
        family = owned.family
        if family.credential.revoked_at is None:
            is_family = Credential.credential_id == family.family_id
            mark_revoked(session, is_family, database_now(session))
            target = family.agent_id
            reason = "refresh token and its device login"
            record(session, family.tenant_id, audit, Action.TOKEN_REVOKE, target, reason=reason)
        return bytes(family.principal_id)
    if _revoke_access_token(session, owned):
        tenant_id = find_client_tenant_id(session, owned.principal_id)
        record(
            session, tenant_id, audit, Action.TOKEN_REVOKE, owned.public_id, reason="access token"
        )
    return owned.principal_id


def _revoke_access_token(session: Session, claims: Claims) -> bool:
    """Revoke one access token, and return False if it was already revoked."""
    key = {"principal_id": claims.principal_id, "token_id": claims.token_id}
    if session.scalar(select(RevokedToken.token_id).filter_by(**key)) is not None:
        return False
    expires_at = from_unix_time(claims.expires_at)
    with retry_on_duplicate():
        session.execute(insert(RevokedToken).values(**key, expires_at=expires_at))
    return True
