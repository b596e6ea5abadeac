"""Enroll agents and services, and create and verify their client secrets.

A client secret has 256 random bits, so it cannot be guessed. It is therefore stored as a plain
SHA-256 hash, without key stretching.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.accounts import caps
from restante.accounts.credentials import add_credential
from restante.accounts.default_project import find_default_project
from restante.accounts.grants import add_grants
from restante.accounts.names import check_name, find_client_id
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.errors import ValidationFailed
from restante.ids import decode_id, encode_id, new_id
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.models.auth import CLIENT_SECRET, Credential
from restante.permissions.principal import CLIENT_KINDS
from restante.permissions.scopes import Scope
from restante.storage.clock import database_now
from restante.storage.transaction import retry_on_duplicate
from restante.tokens import hash_secret, new_secret

_SECRET_PREFIX = "rst_"
_DUMMY_HASH = bytes(32)


@dataclass(frozen=True, slots=True)
class AuthenticatedClient:
    """A client that has authenticated, and the credential that it used."""

    principal_id: bytes
    tenant_id: bytes
    kind: PrincipalKind
    credential_id: bytes

    @property
    def public_id(self) -> str:
        """Return the public id, `agt_…` or `svc_…`."""
        return encode_id(self.kind.prefix, self.principal_id)


def add_client_secret(
    session: Session, principal_id: bytes, **columns: Any
) -> tuple[Credential, str]:
    """Return a new credential and its secret. Only a hash of the secret is stored."""
    secret = new_secret(_SECRET_PREFIX)
    columns["secret_hash"] = hash_secret(secret)
    return add_credential(session, principal_id, CLIENT_SECRET, **columns), secret


def load_live_credentials(
    session: Session, kind: PrincipalKind, principal_id: bytes, *, credential_kind: str
) -> Sequence[Any]:
    """Return an active client's unrevoked credentials of one kind: ids, `secret_hash`, `public_jwk`."""
    values = {"client": principal_id, "client_kind": kind.value, "of_kind": credential_kind}
    return session.execute(_SELECT_LIVE_CREDENTIALS, values).all()


def authenticate_client(
    session: Session, client_id: str, secret: str
) -> AuthenticatedClient | None:
    """Return the authenticated client, or None if the id or the secret is not valid.

    Unknown clients, disabled clients and wrong or revoked secrets all run the same query and a
    constant-time comparison, so that a caller cannot tell them apart.
    """
    kind, principal_id = parse_client_id(client_id)
    rows = load_live_credentials(session, kind, principal_id, credential_kind=CLIENT_SECRET)
    hashed = hash_secret(secret)
    hmac.compare_digest(hashed, _DUMMY_HASH)
    client = None
    for row in rows:
        if hmac.compare_digest(hashed, row.secret_hash):
            client = AuthenticatedClient(row.principal_id, row.tenant_id, kind, row.credential_id)
    return client


def parse_client_id(client_id: str) -> tuple[PrincipalKind, bytes]:
    """Return the kind and id in a `client_id`. A malformed one yields an id that no client has."""
    for kind in CLIENT_KINDS:
        principal_id = decode_id(kind.prefix, client_id)
        if principal_id is not None:
            return kind, principal_id
    return PrincipalKind.AGENT, bytes(16)


_SELECT_LIVE_CREDENTIALS = (
    select(
        Client.principal_id,
        Client.tenant_id,
        Credential.credential_id,
        Credential.secret_hash,
        Credential.public_jwk,
    )
    .join(Credential, Credential.principal_id == Client.principal_id)
    .where(
        Client.principal_id == bindparam("client"),
        Client.kind == bindparam("client_kind"),
        Client.status == "active",
        Credential.kind == bindparam("of_kind"),
        Credential.revoked_at.is_(None),
    )
)


@dataclass(frozen=True, slots=True)
class EnrolledClient:
    """A new agent or service with its secret, which is shown once. Its `client_id` is its public id."""

    id: bytes
    kind: PrincipalKind
    client_secret: str = field(repr=False)

    @property
    def public_id(self) -> str:
        """Return the public id, `agt_…` or `svc_…`."""
        return encode_id(self.kind.prefix, self.id)


def enroll_client(
    session: Session,
    tenant_id: bytes,
    kind: PrincipalKind,
    *,
    name: str,
    grants: Sequence[Scope],
    audit: AuditContext,
    with_secret: bool = True,
    **columns: Any,
) -> EnrolledClient:
    """Create a client with its grants and a first secret.

    Args:
        columns: Additional attributes of the `Client`.
        with_secret: If false, the client gets no credential, and its `client_secret` is empty.

    Raises:
        ValidationFailed: The name is invalid, or an agent or a service has it.
        LimitReached: The tenant has no room for another client of this kind.
    """
    check_name(name)
    caps.lock_tenant_row(session, tenant_id)
    for other, noun in ((PrincipalKind.AGENT, "an agent"), (PrincipalKind.SERVICE, "a service")):
        if find_client_id(session, tenant_id, other, name) is not None:
            detail = f"must be unique, but {noun} named {name!r} already exists"
            raise ValidationFailed.at("/name", detail)
    cap = caps.AGENTS if kind is PrincipalKind.AGENT else caps.SERVICES
    is_live = Client.status != ClientStatus.REMOVED.value
    cap.reserve(session, tenant_id, Client.__table__, Client.kind == kind.value, is_live)
    principal_id = new_id()
    identity = {"principal_id": principal_id, "tenant_id": tenant_id, "kind": kind, "name": name}
    columns["default_project"] = find_default_project(session, tenant_id, grants)
    session.add(Client(**identity, **columns, created_at=database_now(session)))
    with retry_on_duplicate():
        session.flush()
    add_grants(session, principal_id, grants)
    secret = add_client_secret(session, principal_id)[1] if with_secret else ""
    client = EnrolledClient(principal_id, kind, secret)
    target = client.public_id
    action = Action.AGENT_CREATE if kind is PrincipalKind.AGENT else Action.SERVICE_CREATE
    granted = ", ".join(map(str, grants)) or "no scopes"
    record(session, tenant_id, audit, action, target, reason=name)
    record(session, tenant_id, audit, Action.GRANT_ASSIGN, target, reason=granted)
    return client
