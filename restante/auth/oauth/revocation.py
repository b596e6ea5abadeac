"""Tokens that clients ask about or end: which are whose (RFC 7009, section 2.1; RFC 7662, section 2.1)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any

from sqlalchemy import insert, select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.accounts.enrollment import Client
from restante.accounts.grants import grants_of
from restante.accounts.projects import projects_of
from restante.audit.chain import record
from restante.audit.entries import Action, Entry, Origin
from restante.auth.access_tokens import Claims, verify
from restante.auth.authenticator import Authority
from restante.auth.oauth.refresh_tokens import hash_of, kill_family
from restante.auth.server_keys import TokenKeys
from restante.errors import Unauthenticated
from restante.permissions.scopes import Scope, parse_scope
from restante.permissions.token_scopes import still_given
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.accounts import credential, principal
from restante.storage.tables.auth import refresh_family, refresh_token, revoked_token
from restante.storage.transaction import Repeat

# MERGED restante/identity/held_tokens


@dataclass(frozen=True, slots=True)
class Holder:
    """Who asks: a client by its client_id. `proved` None: it is public."""

    name: str
    proved: Client | None


@dataclass(frozen=True, slots=True)
class Refresh:
    """A refresh token; `family` is the row of its login."""

    family: Any
    created_at: datetime
    expires_at: datetime
    spent: bool


def held_token(
    session: Session, token: str, *, holder: Holder, keys: TokenKeys
) -> Claims | Refresh | None:
    """The token, if it is one of the holder's; None alike for another's and for none at all.

    A client that has proved itself holds whatever was got for its principal, a public one what was
    got by logins under its name. An access token is good by itself: signature, key, time.
    """
    refresh = _refresh(session, token)
    if refresh is not None:
        return refresh if _holds(holder, refresh.family.principal_id, refresh.family) else None
    now = database_now(session).replace(tzinfo=UTC).timestamp()
    try:
        claims = verify(token, issuer=keys.issuer, keys=keys.verifying(session), now=now)
    except Unauthenticated:
        return None
    return claims if holds(session, holder, claims) else None


def holds(session: Session, holder: Holder, claims: Claims) -> bool:
    """Whether what these claims were got for is the holder's."""
    return _holds(holder, claims.principal_id, _family(session, claims.credential_id))


def _holds(holder: Holder, principal_id: bytes, family: Any) -> bool:
    if holder.proved is not None:
        return holder.proved.principal_id == principal_id
    return family is not None and bool(family.client == holder.name)


def _refresh(session: Session, token: str) -> Refresh | None:
    row = (
        session.connection()
        .execute(
            select(
                refresh_token.c.family_id,
                refresh_token.c.created_at,
                refresh_token.c.expires_at,
                refresh_token.c.used_at,
            ).where(refresh_token.c.token_hash == hash_of(token))
        )
        .one_or_none()
    )
    family = None if row is None else _family(session, row.family_id)
    if row is None or family is None:
        return None
    return Refresh(family, row.created_at, row.expires_at, row.used_at is not None)


def _family(session: Session, family_id: bytes) -> Any:
    return (
        session.connection()
        .execute(
            select(
                refresh_family.c.family_id,
                refresh_family.c.principal_id,
                refresh_family.c.tenant_id,
                refresh_family.c.client,
                refresh_family.c.scopes,
                refresh_family.c.expires_at,
                credential.c.revoked_at,
            )
            .join(credential, credential.c.credential_id == refresh_family.c.family_id)
            .where(refresh_family.c.family_id == family_id)
        )
        .one_or_none()
    )


# MERGED restante/identity/introspecting
# What a client is told of a token of its own (RFC 7662): what it is good for at this moment.


@dataclass(frozen=True, slots=True)
class Active:
    """A token that would be taken now. Instants are seconds since 1970.

    `token_id`: the `jti` of an access token; None: it is a refresh token.
    """

    scopes: frozenset[Scope]
    client: str
    subject: str
    issued_at: int
    expires_at: int
    token_id: str | None


def introspect(
    session: Session,
    token: str,
    *,
    client: Client,
    name: str,
    keys: TokenKeys,
    authority: Authority,
) -> Active | None:
    """What one of the client's own tokens is good for; None alike for every other and for none."""
    found = held_token(session, token, holder=Holder(name, client), keys=keys)
    if isinstance(found, Refresh):
        return _refresh__introspecting(session, found)
    if found is None:
        return None
    try:
        bearer = authority.principal_now(session, found)
    except Unauthenticated:
        return None
    return Active(bearer.scopes, name, name, found.issued_at, found.expires_at, found.token_id)


def _refresh__introspecting(session: Session, found: Refresh) -> Active | None:
    family, now = found.family, database_now(session)
    until = min(found.expires_at, family.expires_at)
    if found.spent or family.revoked_at is not None or until <= now:
        return None
    cap = [scope for text in family.scopes.split() if (scope := parse_scope(text)) is not None]
    left = still_given(
        cap,
        grants=grants_of(session, family.principal_id),
        slugs=projects_of(session, family.tenant_id),
    )
    if not left:
        return None
    subject = encode_id(Prefix.AGENT, family.principal_id)
    begun, ends = _seconds(found.created_at), _seconds(until)
    return Active(left, family.client, subject, begun, ends, None)


def _seconds(instant: datetime) -> int:
    return int(instant.replace(tzinfo=UTC).timestamp())


# MERGED restante/identity/revoking
# A client gives a token back (RFC 7009): an access token ends alone, a refresh token with its login.
#
# A token for push notifications of A2A, which lends a right of its own, ends alone too.


def revoke(
    session: Session,
    token: str,
    *,
    holder: Holder,
    keys: TokenKeys,
    lender: Callable[[str, float], Claims | None],
    by: Origin,
) -> bytes | None:
    """End one of the holder's tokens: the principal whose it was; None: there is no such token.

    `lender`: whose right a token for A2A notifications lends, by it and the time in seconds since 1970.
    Repeating it changes nothing and leaves no second entry.
    """
    found = held_token(session, token, holder=holder, keys=keys)
    if found is None:
        lent = lender(token, database_now(session).replace(tzinfo=UTC).timestamp())
        return None if lent is None else _revoke_push_token(session, lent, holder, by=by)
    if isinstance(found, Refresh):
        family = found.family
        if family.revoked_at is None:
            kill_family(session, family, now=database_now(session))
            target = encode_id(Prefix.AGENT, family.principal_id)
            _record(session, family.tenant_id, target, "a login, by its refresh token", by=by)
        return bytes(family.principal_id)
    if _revoke_alone(session, found):
        _record_for(session, found, "an access token", by=by)
    return found.principal_id


def _revoke_push_token(
    session: Session, lent: Claims, holder: Holder, *, by: Origin
) -> bytes | None:
    """Revoke the credential of an A2A push token if the holder created it, and return its owner."""
    connection, own = session.connection(), credential.c.credential_id == lent.credential_id
    parent_id = connection.execute(select(credential.c.parent_id).where(own)).scalar()
    if parent_id is None or not holds(session, holder, replace(lent, credential_id=parent_id)):
        return None
    revoked = connection.execute(
        update(credential)
        .where(own, credential.c.revoked_at.is_(None))
        .values(revoked_at=database_now(session))
    )
    if revoked.rowcount:
        name = encode_id(Prefix.KEY, lent.credential_id)
        _record_for(session, lent, f"a token for A2A notifications, {name}", by=by)
    return lent.principal_id


def _record_for(session: Session, claims: Claims, reason: str, *, by: Origin) -> None:
    tenant_id = session.connection().execute(
        select(principal.c.tenant_id).where(principal.c.principal_id == claims.principal_id)
    )
    _record(session, tenant_id.scalar(), claims.public_id, reason, by=by)


def _revoke_alone(session: Session, claims: Claims) -> bool:
    """Whether it was not revoked before."""
    connection = session.connection()
    known = connection.execute(
        select(revoked_token.c.token_id).where(
            revoked_token.c.principal_id == claims.principal_id,
            revoked_token.c.token_id == claims.token_id,
        )
    )
    if known.first() is not None:
        return False
    until = datetime.fromtimestamp(claims.expires_at, UTC).replace(tzinfo=None)
    try:
        connection.execute(
            insert(revoked_token).values(
                principal_id=claims.principal_id, token_id=claims.token_id, expires_at=until
            )
        )
    except IntegrityError:
        raise Repeat from None
    return True


def _record(
    session: Session, tenant_id: bytes | None, target: str, reason: str, *, by: Origin
) -> None:
    record(session, Entry(tenant_id, by, Action.TOKEN_REVOKE, target, reason=reason))
