"""Issue and rotate the refresh tokens of logins, which let an agent run without a secret.

A device login or browser login starts a family of refresh tokens. The family is also a credential.
Revoking it ends its refresh tokens and all access tokens that they obtained.

Each refresh token works once, and reusing one revokes the family (RFC 9700, section 4.14.2). There
is one exception, because a response can be lost: a repeated request returns the same successor while
that is unused. A request with a retry key can be repeated at any time, because an earlier copy of the
login lacks the key. A request without one can be repeated only for a grace period.
"""

from __future__ import annotations

import hmac
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial

from sqlalchemy import delete, select, update
from sqlalchemy.orm import Session, joinedload

from restante.accounts.credentials import add_credential, delete_credentials, mark_revoked
from restante.accounts.grants import load_login_scopes
from restante.audit.chain import record, record_refusal
from restante.audit.entries import Action, AuditContext
from restante.auth.audiences import check_login_audience
from restante.auth.denials import record_token_denial
from restante.crypto import derive_key
from restante.models.auth import (
    DEVICE,
    GRANTED,
    Audience,
    Credential,
    Login,
    RefreshToken,
)
from restante.permissions.scopes import Scope, parse_scope, parse_scopes
from restante.permissions.token_scopes import (
    InvalidScope,
    check_scope_count,
    drop_foreign_scopes,
    split_scopes,
)
from restante.storage.clock import database_now
from restante.storage.loading import change_rows
from restante.storage.prune import BATCH_SIZE
from restante.tokens import encode_base64url, hash_secret, new_secret

FAMILY_LIFETIME = timedelta(days=90)
"""The lifetime of a login. An admin can extend it, but refreshing does not."""
_PREFIX = "rstr_"


@dataclass(frozen=True, slots=True)
class LoginGrant:
    """A login with its newest refresh token."""

    principal_id: bytes
    tenant_id: bytes
    family_id: bytes
    scopes: frozenset[Scope]
    refresh_token: str = field(repr=False)
    audience: Audience
    follows_grants: bool


class AgentDisabled(Exception):
    """A refresh token is valid, and will work again when its agent is enabled."""


class RefreshTokens:
    """Derives each refresh token from its parent, so that only hashes need to be stored."""

    def __init__(self, secret_keys: Sequence[str]) -> None:
        self._keys = [derive_key(key, "refresh-tokens") for key in secret_keys]

    def derive_children(self, parent: str, retry_key: str | None) -> list[str]:
        """Return the successor of a token or device code under each secret key, newest first."""
        return [_derive_child(key, parent, retry_key) for key in self._keys]


def create_family(
    session: Session,
    login: Login,
    scopes: Collection[Scope],
    *,
    now: datetime,
    description: str | None = None,
    first_token: str | None = None,
) -> LoginGrant:
    """Store an approved login, and return it with its first refresh token, by default a random one.

    The login gets `scopes` as its fixed scopes, unless it already has `GRANTED`.
    """
    credential = add_credential(session, login.principal_id, DEVICE, description=description)
    login.family_id, login.expires_at = credential.id, now + FAMILY_LIFETIME
    login.created_at = login.refreshed_at = now
    if login.scopes != GRANTED:
        login.scopes = " ".join(sorted(map(str, scopes)))
    session.add(login)
    session.flush()
    first_token = first_token or new_secret(_PREFIX)
    _add_token(session, login, first_token, now)
    return _build_grant(login, frozenset(scopes), first_token, follows=login.scopes == GRANTED)


def recover_new_login(
    session: Session, candidates: Sequence[str], client: str
) -> LoginGrant | None:
    """Return the client's live login whose unused refresh token is one of `candidates`, or None."""
    if (token := _find_unused(session, candidates)) is None:
        return None
    family = _lock_family(session, hash_secret(token))
    if family is None or _has_ended(family, database_now(session)):
        return None
    scopes = _resolve_scopes(session, family, None)
    if family.client != client or family.agent.status != "active" or not scopes:
        return None
    return _build_grant(family, scopes, token, follows=family.scopes == GRANTED)


def extend_family(session: Session, family_id: bytes) -> bool:
    """Make a login last for 90 days from now. Return False if it is unknown or has ended."""
    family, now = _lock_family_by_id(session, family_id), database_now(session)
    if family is None or _has_ended(family, now):
        return False
    used_at = RefreshToken.used_at
    family.expires_at = now + FAMILY_LIFETIME
    session.flush()
    # Used tokens are kept to detect a copy, but must not pile up over many extensions.
    is_recent = used_at.is_(None) | (used_at > family.refreshed_at - FAMILY_LIFETIME)
    recent = update(RefreshToken).where(RefreshToken.family_id == family_id, is_recent)
    session.execute(recent.values(expires_at=family.expires_at))
    return True


def set_lost_at(session: Session, family_id: bytes | None, lost_at: datetime | None) -> None:
    """Report under "Needs attention" that a device has lost its login. None ends the report."""
    session.execute(update(Login).filter_by(family_id=family_id).values(lost_at=lost_at))


def _build_grant(
    login: Login, scopes: frozenset[Scope], token: str, *, follows: bool
) -> LoginGrant:
    ids = login.principal_id, login.tenant_id, login.family_id
    return LoginGrant(*ids, scopes, token, login.audience, follows)


def _has_ended(family: Login, now: datetime) -> bool:
    return family.credential.revoked_at is not None or family.expires_at <= now


def _derive_child(key: bytes, parent: str, retry_key: str | None) -> str:
    if retry_key:
        key = hmac.digest(key, hash_secret(retry_key), "sha256")
    digest = hmac.digest(key, parent.encode("utf-8", "surrogatepass"), "sha256")
    return _PREFIX + encode_base64url(digest)


REUSE_GRACE = timedelta(seconds=10)
BROWSER_REUSE_GRACE = timedelta(minutes=5)
"""The sessions of an MCP client share one login, and unlike our SDK they refresh without a lock."""


def rotate_refresh_token(
    session: Session,
    presented: str,
    *,
    client: str,
    requested_scope: str | None,
    tokens: RefreshTokens,
    audit: AuditContext,
    requested_audience: Audience | None = None,
    retry_key: str | None = None,
) -> LoginGrant | None:
    """Exchange a refresh token for its successor. Return None if the token is invalid.

    The caller must commit in either case. A token that is reused by a different request, or
    presented by another client, revokes the family and is audited as `refresh.reuse`. Other invalid
    tokens are audited as `token.refuse`.

    Raises:
        AgentDisabled: The agent is disabled. The token stays unused.
        InvalidScope: The request exceeds the approved scopes, or names only scopes that are no
            longer granted. The token stays unused.
        InvalidTarget: The login was approved for another audience. The token stays unused.
    """
    presented_hash = hash_secret(presented)
    family = _lock_family(session, presented_hash)
    if family is None:
        record_token_denial(session, client, "unknown refresh token", audit=audit)
        return None
    query = select(RefreshToken.used_at).where(RefreshToken.token_hash == presented_hash)
    used_at = session.scalars(query).one()
    now = database_now(session)
    target = family.agent_id
    record_denial = partial(record_token_denial, session, target, audit=audit)
    if _has_ended(family, now):
        record_denial("the refresh token's login has expired or was revoked")
        return None
    children = tokens.derive_children(presented, retry_key)
    child: str | None = children[0]
    if used_at is not None:
        grace = REUSE_GRACE if family.audience == Audience.API else BROWSER_REUSE_GRACE
        may_repeat = retry_key or now - used_at <= grace
        child = _find_unused(session, children) if may_repeat else None
    if family.client != client or child is None:
        mark_revoked(session, Credential.credential_id == family.family_id, now)
        set_lost_at(session, family.family_id, now)
        problem = "issued to another client" if family.client != client else "already used"
        reason = f"the refresh token was {problem}"
        record_refusal(
            session, family.tenant_id, audit, Action.REFRESH_REUSE, target, reason=reason
        )
        return None
    check_login_audience(requested_audience, family.audience)
    is_active = family.agent.status == "active"
    scopes = _resolve_scopes(session, family, requested_scope) if is_active else frozenset()
    is_narrowed = is_active and requested_scope is not None
    if not scopes and is_narrowed and _resolve_scopes(session, family, None):
        raise InvalidScope(
            "None of the requested scopes is still granted. Omit the scope parameter to get the "
            "login's remaining scopes."
        )
    follows = is_active and family.scopes == GRANTED and not requested_scope
    if not scopes and not follows:
        reason = "its scopes are no longer granted" if is_active else "the agent is not active"
        record_denial(f"the refresh token is invalid ({reason})")
        if family.agent.status == "disabled":
            raise AgentDisabled
        set_lost_at(session, family.family_id, now)  # The device deletes a rejected token.
        return None
    if used_at is None and not _replace_token(session, presented_hash, child, family, now):
        return None
    if used_at is not None and now - used_at > BROWSER_REUSE_GRACE:
        reason = "a refresh was repeated late, after a lost response or by a copy of the login"
        record(session, family.tenant_id, audit, Action.REFRESH_REPEAT, target, reason=reason)
    return _build_grant(family, scopes, child, follows=follows)


def _lock_family(session: Session, token_hash: bytes) -> Login | None:
    """Lock the credential of the token's family, which serialises concurrent refreshes."""
    family_id = session.scalar(select(RefreshToken.family_id).filter_by(token_hash=token_hash))
    return None if family_id is None else _lock_family_by_id(session, family_id)


def _lock_family_by_id(session: Session, family_id: bytes) -> Login | None:
    revoked = session.execute(
        select(Credential.revoked_at).filter_by(credential_id=family_id).with_for_update()
    ).one_or_none()
    return None if revoked is None else find_family(session, family_id)


def find_family(session: Session, family_id: bytes) -> Login | None:
    """Return a login with its credential and its agent, or None."""
    query = select(Login).options(
        joinedload(Login.credential, innerjoin=True), joinedload(Login.agent, innerjoin=True)
    )
    return session.scalar(query.where(Login.family_id == family_id))


def _find_unused(session: Session, candidates: Sequence[str]) -> str | None:
    """Return the candidate that was issued as a refresh token and is still unused, or None."""
    by_hash, stored = {hash_secret(token): token for token in candidates}, RefreshToken
    query = select(stored.token_hash).where(
        stored.token_hash.in_(by_hash), stored.used_at.is_(None)
    )
    found = session.scalar(query)
    return None if found is None else by_hash[found]


def _resolve_scopes(
    session: Session, family: Login, requested_scope: str | None
) -> frozenset[Scope]:
    current = load_login_scopes(session, family.tenant_id, family.principal_id, family.scopes)
    approved = current | parse_scopes(family.scopes.split())
    texts = split_scopes(requested_scope)
    if family.audience != Audience.API:
        texts = drop_foreign_scopes(texts)
    if any(parse_scope(text) not in approved for text in texts):
        raise InvalidScope(
            "A requested scope was not approved for this login. Omit the scope parameter, or "
            "start a new login with the scopes that you need."
        )
    check_scope_count(texts)
    return current & parse_scopes(texts) if texts else current


def _add_token(
    session: Session, family: Login, token: str, now: datetime, parent_hash: bytes | None = None
) -> None:
    stored = RefreshToken(
        token_hash=hash_secret(token),
        family_id=family.family_id,
        parent_hash=parent_hash,
        created_at=now,
        expires_at=family.expires_at,
    )
    session.add(stored)
    session.flush()


def _replace_token(
    session: Session, token_hash: bytes, child: str, family: Login, now: datetime
) -> bool:
    unused = update(RefreshToken).filter_by(token_hash=token_hash, used_at=None)
    if not change_rows(session, unused.values(used_at=now, child_hash=hash_secret(child))):
        return False
    _add_token(session, family, child, now, parent_hash=token_hash)
    family.refreshed_at, family.lost_at = now, None
    session.flush()
    return True


FAMILY_RETENTION = timedelta(days=90)
"""How long an expired family stays visible to members."""


def prune_families(session: Session) -> int:
    """Delete a batch of families that expired over 90 days ago, and return how many."""
    cutoff = database_now(session) - FAMILY_RETENTION
    expired = select(Login.family_id).where(Login.expires_at < cutoff)
    expired_ids = session.scalars(expired.order_by(Login.expires_at).limit(BATCH_SIZE)).all()
    if expired_ids:
        delete_credentials(session, expired_ids)
        session.execute(delete(Login).where(Login.family_id.in_(expired_ids)))
    return len(expired_ids)
