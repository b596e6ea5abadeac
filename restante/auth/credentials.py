"""Create, list and revoke the credentials of agents and services.

A client authenticates at the token endpoint with a client secret or a registered public key. Device
logins are credentials too, so administrators list and revoke them in the same way. Functions that
take an `AdminCaller` also raise the errors of `AdminCaller.require`.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any

from sqlalchemy import insert, or_, select, update
from sqlalchemy.orm import Session

from restante import models
from restante.accounts.clients import Client, find_client, lock_live_client
from restante.accounts.enrollment import CLIENT_SECRET, add_client_secret
from restante.accounts.grants import get_grants
from restante.accounts.members import AdminCaller
from restante.audit.entries import Action
from restante.auth.oauth.assertions import PUBLIC_JWK
from restante.auth.oauth.refresh_tokens import extend_family, set_lost_at
from restante.auth.signatures.jwk import (
    InvalidPublicKey,
    canonical_jwk,
    thumbprint,
    validate_public_key,
)
from restante.errors import TooManyKeys, ValidationFailed
from restante.ids import Prefix, PublicIdProperty, decode_id, encode_id, new_id
from restante.models.auth import Login
from restante.models.types import AnySelect
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Permission
from restante.permissions.token_scopes import GRANTED
from restante.storage.clock import database_now
from restante.storage.loading import RowLoader, count_rows, fetch_one
from restante.storage.pagination import Page, fetch_page

_MAX_KID_LENGTH = 128


def add_client_key(session: Session, principal_id: bytes, jwk: Mapping[str, Any]) -> bytes:
    """Register a public key and return the id of the new credential.

    The key must be Ed25519, P-256, or RSA with at least 2048 bits.

    Raises:
        ValidationFailed: The key is weak, private or a published test key. It is not stored.
    """
    stored = normalize_public_key(jwk)
    credential_id = new_id()
    session.execute(
        insert(models.auth.Credential).values(
            credential_id=credential_id,
            principal_id=principal_id,
            kind=PUBLIC_JWK,
            public_jwk=json.dumps(stored),
            created_at=database_now(session),
        )
    )
    return credential_id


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


@dataclass(frozen=True, slots=True)
class Credential:
    """A credential. `kind` is client_secret, public_jwk or device.

    A device login has a `host`, an `expires_at` and its approved `scopes`.
    A browser login is a device login whose `description` names its MCP or A2A client.
    """

    id: bytes
    kind: str
    created_at: datetime
    public_jwk: dict[str, str] | None = None
    host: str | None = None
    expires_at: datetime | None = None
    description: str | None = None
    scopes: str | None = None
    # Set only on a client secret that has just been created.
    secret: str | None = field(default=None, repr=False)

    public_id = PublicIdProperty(Prefix.KEY)

    @property
    def has_fixed_scopes(self) -> bool:
        """Whether this is a login that does not follow its agent's grants."""
        return self.scopes not in (None, GRANTED)

    @property
    def label(self) -> str:
        """A name for people, such as "Device login on laptop". It contains a client's text."""
        if self.description:
            return f"Browser login ({self.description})"
        name = {CLIENT_SECRET: "Client secret", PUBLIC_JWK: "Public key"}.get(self.kind)
        return name or ("Device login" + (f" on {self.host}" if self.host else ""))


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
    client = find_client(session, admin.tenant_id, kind, public_id)
    list_key = ("credentials", admin.tenant_id.hex(), client.public_id)
    query = _select_live(session, client.id)
    page = fetch_page(
        session, query, list_key, by=models.auth.Credential.credential_id, limit=limit, token=token
    )
    return page.map(_CREDENTIALS.build)


def load_usable_credentials(
    session: Session, agent_ids: Collection[bytes]
) -> dict[bytes, list[Credential]]:
    """Return each agent's live credentials, except for logins that their device has lost."""
    query = _select_live(session, *agent_ids).where(Login.lost_at.is_(None))
    found: dict[bytes, list[Credential]] = {agent_id: [] for agent_id in agent_ids}
    for row in session.execute(query.add_columns(models.auth.Credential.principal_id)):
        found[row.principal_id].append(_CREDENTIALS.build(row))
    return found


def read_credential(
    session: Session, admin: AdminCaller, kind: PrincipalKind, public_id: str, credential_id: str
) -> Credential:
    """Return a credential, even if it is revoked or expired. Raises NotFound."""
    admin.require(Permission.CREDENTIALS_WRITE, Permission.AGENTS_READ)
    client = find_client(session, admin.tenant_id, kind, public_id)
    return _CREDENTIALS.one(session, _select_by_id(client, decode_id(Prefix.KEY, credential_id)))


def add_secret(
    session: Session, admin: AdminCaller, kind: PrincipalKind, public_id: str
) -> Credential:
    """Create another client secret. Existing secrets stay valid.

    Only the returned credential contains the secret. The required permissions are those of
    `add_key`.

    Raises:
        NotFound: The client does not exist.
        TooManyKeys: The client already has `MAX_SECRETS` live secrets.
    """
    client = _lock_for_new_credential(session, admin, kind, public_id)
    live = _select_live(session, client.id).where(models.auth.Credential.kind == CLIENT_SECRET)
    if count_rows(session, live) >= MAX_SECRETS:
        raise _limit_error(client, MAX_SECRETS, "client secrets")
    raw_id = new_id()
    secret = add_client_secret(session, client.id, credential_id=raw_id)
    return replace(_audit_and_load(session, admin, client, raw_id, CLIENT_SECRET), secret=secret)


def rotate_secret(
    session: Session, admin: AdminCaller, kind: PrincipalKind, public_id: str, *, keep_old: bool
) -> tuple[Credential, list[str]]:
    """Create a client secret, and revoke all others with their tokens unless `keep_old` is set.

    Returns:
        The new credential, and the public ids of the revoked ones.

    Raises:
        NotFound: The client does not exist.
        TooManyKeys: `keep_old` is set, and the client already has `MAX_SECRETS` live secrets.
    """
    revoked = [] if keep_old else revoke_old_secrets(session, admin, kind, public_id, keep=0)
    return add_secret(session, admin, kind, public_id), revoked


def revoke_old_secrets(
    session: Session, admin: AdminCaller, kind: PrincipalKind, public_id: str, *, keep: int = 1
) -> list[str]:
    """Revoke all client secrets but the `keep` newest, and return their public ids."""
    admin.require(Permission.CREDENTIALS_WRITE)
    client = lock_live_client(session, admin.tenant_id, kind, public_id)
    query = _select_live(session, client.id).where(models.auth.Credential.kind == CLIENT_SECRET)
    # Ids come from the clocks of different hosts, but `created_at` comes from the database.
    query = query.order_by(
        models.auth.Credential.created_at.desc(), models.auth.Credential.credential_id.desc()
    )
    revoked = [old.public_id for old in _CREDENTIALS.all(session, query)[keep:]]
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
    live = _select_live(session, client.id).where(models.auth.Credential.kind == PUBLIC_JWK)
    keys = _CREDENTIALS.all(session, live)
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
    raw_id = add_client_key(session, client.id, public_jwk)
    return _audit_and_load(session, admin, client, raw_id, PUBLIC_JWK)


def extend_login(session: Session, admin: AdminCaller, agent_id: str, credential_id: str) -> bool:
    """Make a login last for 90 days from now. Return False if the credential is not a live login.

    The required permissions are those of `add_key`. Raises NotFound.
    """
    client = _lock_for_new_credential(session, admin, PrincipalKind.AGENT, agent_id)
    login = _CREDENTIALS.one(session, _select_by_id(client, decode_id(Prefix.KEY, credential_id)))
    if not extend_family(session, login.id):
        return False
    reason = f"{login.kind} {login.public_id}"
    admin.record(session, Action.CREDENTIAL_EXTEND, client.public_id, reason=reason)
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
    client = find_client(session, admin.tenant_id, kind, public_id, locked=True)
    raw_id = decode_id(Prefix.KEY, credential_id)
    conditions = (
        models.auth.Credential.credential_id == raw_id,
        models.auth.Credential.principal_id == client.id,
    )
    query = select(models.auth.Credential.kind, models.auth.Credential.revoked_at).where(
        *conditions
    )
    row = fetch_one(session, query.with_for_update())  # A refresh also locks this row first.
    set_lost_at(session, raw_id, None)
    if row.revoked_at is not None:
        revoked_at: datetime = row.revoked_at
        return revoked_at
    now = database_now(session)
    session.execute(update(models.auth.Credential).where(*conditions).values(revoked_at=now))
    reason = f"{row.kind} {credential_id}"
    admin.record(session, Action.CREDENTIAL_REVOKE, client.public_id, reason=reason)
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


def _audit_and_load(
    session: Session, admin: AdminCaller, client: Client, raw_id: bytes, kind: str
) -> Credential:
    name = encode_id(Prefix.KEY, raw_id)
    admin.record(session, Action.CREDENTIAL_CREATE, client.public_id, reason=f"{kind} {name}")
    return _CREDENTIALS.one(session, _select_by_id(client, raw_id))


_EXPIRES_AT = Login.expires_at
_CREDENTIALS = RowLoader(
    Credential,
    models.auth.Credential.__table__,
    host=Login.host,
    expires_at=_EXPIRES_AT,
    scopes=Login.scopes,
)
_SELECT = _CREDENTIALS.select().outerjoin(
    Login, Login.family_id == models.auth.Credential.credential_id
)


def _select_by_id(client: Client, raw_id: bytes | None) -> AnySelect:
    return _SELECT.where(
        models.auth.Credential.principal_id == client.id,
        models.auth.Credential.credential_id == raw_id,
    )


def _select_live(session: Session, *client_ids: bytes) -> AnySelect:
    return _SELECT.where(
        models.auth.Credential.principal_id.in_(client_ids),
        models.auth.Credential.revoked_at.is_(None),
        or_(_EXPIRES_AT.is_(None), database_now(session) < _EXPIRES_AT),
    )
