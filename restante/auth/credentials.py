"""Create, list and revoke the credentials of agents and services.

A client authenticates at the token endpoint with a client secret or a registered public key. Device
logins are credentials too, so administrators list and revoke them in the same way. Functions that
take an `AdminCaller` also raise the errors of `AdminCaller.require`.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from functools import cache
from typing import Any

from sqlalchemy import Select, or_, select
from sqlalchemy.orm import Session, contains_eager

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import get_client, lock_live_client
from restante.accounts.credentials import add_credential, mark_revoked
from restante.accounts.enrollment import add_client_secret
from restante.accounts.grants import get_grants
from restante.audit.entries import Action
from restante.auth.oauth.refresh_tokens import extend_family, set_lost_at
from restante.auth.signatures.jwk import (
    InvalidPublicKey,
    canonical_jwk,
    thumbprint,
    validate_public_key,
)
from restante.errors import TooManyKeys, ValidationFailed
from restante.ids import Prefix, decode_id
from restante.models.accounts import Client, PrincipalKind
from restante.models.auth import CLIENT_SECRET, PUBLIC_JWK, Credential, Login
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.loading import count_rows, get_or_raise
from restante.storage.pagination import Page, fetch_page

_MAX_KID_LENGTH = 128


def add_client_key(session: Session, principal_id: bytes, jwk: Mapping[str, Any]) -> Credential:
    """Register a public key and return the new credential.

    The key must be Ed25519, P-256, or RSA with at least 2048 bits.

    Raises:
        ValidationFailed: The key is weak, private or a published test key. It is not stored.
    """
    return add_credential(session, principal_id, PUBLIC_JWK, public_jwk=normalize_public_key(jwk))


def normalize_public_key(jwk: Mapping[str, Any]) -> dict[str, str]:
    """Validate a public key and return the fields to store: the key material and `kid`.

    Raises ValidationFailed if the key is weak, private or a published test key.
    """
    try:
        validate_public_key(jwk)
    except InvalidPublicKey as error:
        raise ValidationFailed.at("/public_jwk", str(error)) from None
    stored = canonical_jwk(jwk)
    kid = jwk.get("kid")
    if isinstance(kid, str) and 0 < len(kid) <= _MAX_KID_LENGTH:
        stored["kid"] = kid
    return stored


MAX_SECRETS = 2
"""Two secrets can be live, so that the old and the new one overlap during a rotation."""
MAX_PUBLIC_KEYS = 4


def list_credentials(
    session: Session,
    admin: AdminCaller,
    kind: PrincipalKind,
    public_id: str,
    *,
    limit: int,
    token: str | None = None,
) -> Page[Credential]:
    """Return a page of live credentials, without secrets. Raises NotFound or PageTokenInvalid."""
    admin.require(Permission.AGENTS_READ)
    client = get_client(session, admin.tenant_id, kind, public_id)
    list_key = ("credentials", admin.tenant_id.hex(), client.public_id)
    query = _select_live(session, client.id)
    page = fetch_page(
        session, query, list_key, by=Credential.credential_id, limit=limit, token=token
    )
    return page.map(lambda row: row[0])


def select_usable_credentials(session: Session, *agent_ids: bytes) -> Select[Credential]:
    """Select the agents' live credentials, except for logins that their device has lost."""
    return select_all_usable_credentials(session).where(Credential.principal_id.in_(agent_ids))


def select_all_usable_credentials(session: Session) -> Select[Credential]:
    """Select the usable credentials of all clients. The caller adds a condition on the client."""
    return _select_all_live(session).where(Login.lost_at.is_(None))


def read_credential(
    session: Session, admin: AdminCaller, kind: PrincipalKind, public_id: str, credential_id: str
) -> Credential:
    """Return a credential, even if it is revoked or expired. Raises NotFound."""
    admin.require(Permission.CREDENTIALS_WRITE, Permission.AGENTS_READ)
    client = get_client(session, admin.tenant_id, kind, public_id)
    return _get_credential(session, client, credential_id)


def add_secret(
    session: Session, admin: AdminCaller, kind: PrincipalKind, public_id: str
) -> tuple[Credential, str]:
    """Create another client secret, and return its credential and the secret.

    Existing secrets stay valid. The required permissions are those of `add_key`.

    Raises:
        NotFound: The client does not exist.
        TooManyKeys: The client already has `MAX_SECRETS` live secrets.
    """
    client = _lock_for_new_credential(session, admin, kind, public_id)
    live = _select_live(session, client.id).where(Credential.kind == CLIENT_SECRET)
    if count_rows(session, live) >= MAX_SECRETS:
        raise _limit_error(client, MAX_SECRETS, "client secrets")
    credential, secret = add_client_secret(session, client.id)
    _audit(session, admin, Action.CREDENTIAL_CREATE, client, credential)
    return credential, secret


def rotate_secret(
    session: Session, admin: AdminCaller, kind: PrincipalKind, public_id: str, *, keep_old: bool
) -> tuple[Credential, str, list[str]]:
    """Create a client secret, and revoke all others with their tokens unless `keep_old` is set.

    Returns:
        The new credential, its secret, and the public ids of the revoked ones.

    Raises:
        NotFound: The client does not exist.
        TooManyKeys: `keep_old` is set, and the client already has `MAX_SECRETS` live secrets.
    """
    revoked = [] if keep_old else revoke_old_secrets(session, admin, kind, public_id, keep=0)
    return *add_secret(session, admin, kind, public_id), revoked


def revoke_old_secrets(
    session: Session, admin: AdminCaller, kind: PrincipalKind, public_id: str, *, keep: int = 1
) -> list[str]:
    """Revoke all client secrets but the `keep` newest, and return their public ids."""
    admin.require(Permission.CREDENTIALS_WRITE)
    client = lock_live_client(session, admin.tenant_id, kind, public_id)
    query = _select_live(session, client.id).where(Credential.kind == CLIENT_SECRET)
    # Ids come from the clocks of different hosts, but `created_at` comes from the database.
    query = query.order_by(Credential.created_at.desc(), Credential.credential_id.desc())
    revoked = [old.public_id for old in session.scalars(query).all()[keep:]]
    for credential_id in revoked:
        revoke_credential(session, admin, kind, public_id, credential_id)
    return revoked


def add_key(
    session: Session,
    admin: AdminCaller,
    kind: PrincipalKind,
    public_id: str,
    *,
    public_jwk: Mapping[str, Any],
) -> Credential:
    """Register a public key for `private_key_jwt` authentication at the token endpoint.

    Creating a credential lets the caller act as the client. So the caller must be allowed to grant
    each of the client's scopes that they do not hold themselves.

    Raises:
        NotFound: The client does not exist.
        TooManyKeys: The client already has `MAX_PUBLIC_KEYS` live keys.
        ValidationFailed: The key is weak, a published test key or already registered.
    """
    client = _lock_for_new_credential(session, admin, kind, public_id)
    live = _select_live(session, client.id).where(Credential.kind == PUBLIC_JWK)
    keys = session.scalars(live).all()
    by_thumbprint = {thumbprint(key.public_jwk or {}): key for key in keys}
    duplicate = by_thumbprint.get(thumbprint(normalize_public_key(public_jwk)))
    if duplicate is not None:
        raise ValidationFailed.at(
            "/public_jwk",
            f"is already registered as {duplicate.public_id}. Use another key, or revoke that "
            "credential first",
        )
    if len(by_thumbprint) >= MAX_PUBLIC_KEYS:
        raise _limit_error(client, MAX_PUBLIC_KEYS, "public keys")
    credential = add_client_key(session, client.id, public_jwk)
    _audit(session, admin, Action.CREDENTIAL_CREATE, client, credential)
    return credential


def extend_login(session: Session, admin: AdminCaller, agent_id: str, credential_id: str) -> bool:
    """Make a login last for 90 days from now. Return False if the credential is not a live login.

    The required permissions are those of `add_key`. Raises NotFound.
    """
    client = _lock_for_new_credential(session, admin, PrincipalKind.AGENT, agent_id)
    login = _get_credential(session, client, credential_id)
    if not extend_family(session, login.id):
        return False
    _audit(session, admin, Action.CREDENTIAL_EXTEND, client, login)
    return True


def revoke_credential(
    session: Session, admin: AdminCaller, kind: PrincipalKind, public_id: str, credential_id: str
) -> datetime:
    """Revoke a credential with its tokens, signing keys and device login.

    The revocation takes effect on every node at once. Repeating it returns the same
    result.

    Returns:
        The time of the revocation.

    Raises:
        NotFound: The client or the credential does not exist.
    """
    admin.require(Permission.CREDENTIALS_REVOKE)
    client = get_client(session, admin.tenant_id, kind, public_id, locked=True)
    raw_id = decode_id(Prefix.KEY, credential_id)
    has_id = Credential.credential_id == raw_id
    query = select(Credential).where(has_id, Credential.principal_id == client.id)
    row = get_or_raise(session, query.with_for_update())  # A refresh also locks this row first.
    set_lost_at(session, raw_id, None)
    if row.revoked_at is not None:
        return row.revoked_at
    now = database_now(session)
    _audit(session, admin, Action.CREDENTIAL_REVOKE, client, row)
    mark_revoked(session, has_id, now)
    return now


def _lock_for_new_credential(
    session: Session, admin: AdminCaller, kind: PrincipalKind, public_id: str
) -> Client:
    """Lock the client and check that the administrator may create a credential for it.

    The lock prevents the client from gaining a grant that this check has not seen.
    """
    admin.require(Permission.CREDENTIALS_WRITE)
    client = lock_live_client(session, admin.tenant_id, kind, public_id)
    admin.require_can_act_as(get_grants(session, client.id))
    return client


def _limit_error(client: Client, limit: int, noun: str) -> TooManyKeys:
    return TooManyKeys(
        f"The {client.kind} already has the maximum of {limit} active {noun}. Revoke one first."
    )


def _audit(
    session: Session, admin: AdminCaller, action: Action, client: Client, credential: Credential
) -> None:
    reason = f"{credential.kind} {credential.public_id}"
    admin.record(session, action, client.public_id, reason=reason)


@cache
def _select_credentials() -> Select[Credential]:
    return select(Credential).outerjoin(Credential.login).options(contains_eager(Credential.login))


def _get_credential(session: Session, client: Client, public_id: str) -> Credential:
    has_id = Credential.credential_id == decode_id(Prefix.KEY, public_id)
    return get_or_raise(
        session, _select_credentials().where(has_id, Credential.principal_id == client.id)
    )


def _select_live(session: Session, client_id: bytes) -> Select[Credential]:
    return _select_all_live(session).where(Credential.principal_id == client_id)


def _select_all_live(session: Session) -> Select[Credential]:
    return _select_credentials().where(
        Credential.revoked_at.is_(None),
        or_(Login.expires_at.is_(None), database_now(session) < Login.expires_at),
    )
