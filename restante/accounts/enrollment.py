"""What agents and services have in common: a name, grants and a first secret."""

from __future__ import annotations

import hashlib
import hmac
import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC
from typing import Any

from sqlalchemy import and_, bindparam, exists, insert, or_, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.accounts.grants import add_grants
from restante.accounts.names import check_name
from restante.audit.chain import record
from restante.audit.entries import Action, Entry, Origin
from restante.errors import TokenTooOld, ValidationFailed
from restante.permissions.principal import PrincipalKind
from restante.permissions.scopes import Scope
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, decode_id, encode_id, new_id
from restante.storage.tables.accounts import credential, principal
from restante.storage.transaction import Repeat

# MERGED restante/identity/credentials
# Client secrets: 256 random bits, kept as SHA-256. Nothing to stretch: nobody can try them all.

CLIENT_SECRET = "client_secret"
_SECRET_PREFIX = "rst_"  # so that scanners of repositories know one when they see it
_NOTHING = bytes(32)
FRESH_TOKEN_SECONDS = 60

_PARENT = credential.alias("parent")
IS_UNREVOKED = and_(
    credential.c.revoked_at.is_(None),
    or_(
        credential.c.parent_id.is_(None),
        exists().where(
            _PARENT.c.credential_id == credential.c.parent_id, _PARENT.c.revoked_at.is_(None)
        ),
    ),
)
"""The SQL condition that neither a credential nor the one that created it is revoked."""


@dataclass(frozen=True, slots=True)
class Client:
    """A client that has proved who it is, and by which credential."""

    principal_id: bytes
    tenant_id: bytes
    kind: PrincipalKind
    credential_id: bytes


def add_client_secret(
    session: Session, principal_id: bytes, *, credential_id: bytes | None = None
) -> str:
    """A new secret of the principal. This is the only time it can be read."""
    secret = _SECRET_PREFIX + secrets.token_urlsafe(32)
    session.connection().execute(
        insert(credential).values(
            credential_id=credential_id or new_id(),
            principal_id=principal_id,
            kind=CLIENT_SECRET,
            secret_hash=_hashed(secret),
            created_at=database_now(session),
        )
    )
    return secret


def require_fresh_token(session: Session, issued_at: int) -> None:
    """Raise TokenTooOld unless `issued_at` (Unix seconds) is within the last 60 seconds.

    Creating anything that outlives the token needs this, which limits what a leaked token can do.
    """
    age = int(database_now(session).replace(tzinfo=UTC).timestamp()) - issued_at
    if age > FRESH_TOKEN_SECONDS:
        raise TokenTooOld(
            f"The access token is {age} seconds old, and this request needs one from the last "
            f"{FRESH_TOKEN_SECONDS} seconds. Get a new token and repeat the request."
        )


def live_credentials(
    session: Session, kind: PrincipalKind, principal_id: bytes, *, of_kind: str
) -> Sequence[Any]:
    """The credentials of a kind that an active client may prove itself by: ids, secret_hash, public_jwk."""
    values = {"client": principal_id, "client_kind": kind.value, "of_kind": of_kind}
    return session.connection().execute(_LIVE, values).all()


def authenticate_client(session: Session, client_id: str, secret: str) -> Client | None:
    """The active client of that id, if the secret is one of its own.

    None alike for an unknown or disabled client and for a wrong or revoked secret, after the same
    statements and a comparison in constant time.
    """
    kind, raw = named_client(client_id)
    rows = live_credentials(session, kind, raw, of_kind=CLIENT_SECRET)
    hashed = _hashed(secret)
    hmac.compare_digest(hashed, _NOTHING)
    found = None
    for row in rows:
        if hmac.compare_digest(hashed, row.secret_hash):
            found = Client(row.principal_id, row.tenant_id, kind, row.credential_id)
    return found


def named_client(client_id: str) -> tuple[PrincipalKind, bytes]:
    """The kind and id that a client_id names; an id that nobody has where it names none."""
    for kind, prefix in (
        (PrincipalKind.AGENT, Prefix.AGENT),
        (PrincipalKind.SERVICE, Prefix.SERVICE),
    ):
        raw = decode_id(prefix, client_id)
        if raw is not None:
            return kind, raw
    return PrincipalKind.AGENT, bytes(16)


def _hashed(secret: str) -> bytes:
    return hashlib.sha256(secret.encode("utf-8", "surrogatepass")).digest()


_LIVE = (
    select(
        principal.c.principal_id,
        principal.c.tenant_id,
        credential.c.credential_id,
        credential.c.secret_hash,
        credential.c.public_jwk,
    )
    .join(credential, credential.c.principal_id == principal.c.principal_id)
    .where(
        principal.c.principal_id == bindparam("client"),
        principal.c.kind == bindparam("client_kind"),
        principal.c.status == "active",
        credential.c.kind == bindparam("of_kind"),
        credential.c.revoked_at.is_(None),
    )
)


# MERGED restante/identity/machines


@dataclass(frozen=True, slots=True)
class Enrolled:
    """A new agent or service. Its secret is shown once; its client_id is its public id."""

    id: bytes
    kind: PrincipalKind
    client_secret: str = field(repr=False)

    @property
    def public_id(self) -> str:
        """`agt_…` or `svc_…`."""
        agent = self.kind is PrincipalKind.AGENT
        return encode_id(Prefix.AGENT if agent else Prefix.SERVICE, self.id)


def enrol(
    session: Session,
    tenant_id: bytes,
    kind: PrincipalKind,
    *,
    name: str,
    grants: Sequence[Scope],
    by: Origin,
    columns: dict[str, Any] | None = None,
) -> Enrolled:
    """A new principal of the tenant with its grants and a secret; ValidationFailed: the name is taken."""
    check_name(name)
    taken = session.connection().execute(
        select(principal.c.name).where(
            principal.c.tenant_id == tenant_id,
            principal.c.kind == kind.value,
            principal.c.name == name,
        )
    )
    if taken.first() is not None:
        article = "an agent" if kind is PrincipalKind.AGENT else "a service"
        raise ValidationFailed.at("/name", f"the tenant has {article} named {name!r} already")
    principal_id = new_id()
    try:
        session.connection().execute(
            insert(principal).values(
                principal_id=principal_id,
                tenant_id=tenant_id,
                kind=kind.value,
                name=name,
                created_at=database_now(session),
                **(columns or {}),
            )
        )
    except IntegrityError:
        raise Repeat from None  # somebody else's, made meanwhile: the repeat finds it
    add_grants(session, principal_id, grants)
    made = Enrolled(principal_id, kind, add_client_secret(session, principal_id))
    target = made.public_id
    created = Action.AGENT_CREATE if kind is PrincipalKind.AGENT else Action.SERVICE_CREATE
    given = ", ".join(map(str, grants)) or "nothing"
    record(
        session,
        Entry(tenant_id, by, created, target, reason=name),
        Entry(tenant_id, by, Action.GRANT_ASSIGN, target, reason=given),
    )
    return made
