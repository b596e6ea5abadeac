"""Store, list, rename and remove the passkeys (WebAuthn credentials) of members.

A passkey belongs to one member, and so to one tenant. Email addresses are not verified, so
members with the same address in other tenants never share it. `relying_party.py` verifies what
browsers send.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from sqlalchemy import delete, insert, update
from sqlalchemy.orm import Session

from restante import models
from restante.accounts.members import Member
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.errors import NotFound, ValidationFailed
from restante.ids import Prefix, PublicIdProperty, decode_id, encode_id, new_id
from restante.storage.clock import database_now
from restante.storage.loading import RowLoader, change_rows
from restante.storage.transaction import RetryTransaction, retry_on_duplicate

MAX_PASSKEYS = 20
"""The number of passkeys that one member can have."""
MAX_NAME_LENGTH = 64


@dataclass(frozen=True, slots=True)
class Credential:
    """The public half of a passkey.

    Attributes:
        rp_id: The host name for which the passkey works.
        id: The id that the authenticator chose.
        public_key: A COSE key (RFC 9052).
        sign_count: The authenticator's signature counter. Synced passkeys always report 0.
    """

    rp_id: str
    id: bytes
    public_key: bytes
    sign_count: int


@dataclass(frozen=True, slots=True)
class Passkey:
    """A stored passkey. `used_at` is None until it has authenticated its member."""

    id: bytes
    member_id: bytes
    name: str
    credential: Credential
    created_at: datetime
    used_at: datetime | None

    public_id = PublicIdProperty(Prefix.PASSKEY)


_PASSKEYS = RowLoader(Passkey, models.members.Passkey.__table__)


def check_passkey_name(text: str) -> str:
    """Return the name without surrounding spaces, or raise ValidationFailed."""
    name = text.strip()
    if not 1 <= len(name) <= MAX_NAME_LENGTH or not name.isprintable():
        raise ValidationFailed.at("/name", f"must be 1 to {MAX_NAME_LENGTH} printable characters")
    return name


def list_passkeys(session: Session, owner: Member) -> list[Passkey]:
    """Return a member's passkeys for all host names, oldest first."""
    return _load(session, models.members.Passkey.member_id == owner.id)


def find_passkey(session: Session, credential_id: bytes) -> Passkey | None:
    """Return the passkey with an authenticator's credential id, or None."""
    return next(
        iter(_load(session, models.members.Passkey.credential_hash == _hash(credential_id))), None
    )


def add_passkey(
    session: Session, owner: Member, credential: Credential, *, name: str, audit: AuditContext
) -> None:
    """Store a verified credential. The caller has checked the name, and that the id is new."""
    passkey_id = new_id()
    with retry_on_duplicate():
        session.execute(
            insert(models.members.Passkey).values(
                passkey_id=passkey_id,
                member_id=owner.id,
                name=name,
                rp_id=credential.rp_id,
                credential_id=credential.id,
                credential_hash=_hash(credential.id),
                public_key=credential.public_key,
                sign_count=credential.sign_count,
                created_at=database_now(session),
            )
        )
    _record_change(session, Action.PASSKEY_CREATE, owner, passkey_id, name=name, audit=audit)


def record_use(session: Session, used: Passkey, sign_count: int) -> None:
    """Save the time and the new counter. Retry the transaction if the passkey has changed."""
    result = change_rows(
        session,
        update(models.members.Passkey)
        .filter_by(passkey_id=used.id, sign_count=used.credential.sign_count)
        .values(sign_count=sign_count, used_at=database_now(session)),
    )
    if not result:
        raise RetryTransaction


def rename_passkey(
    session: Session, owner: Member, public_id: str, name: str, *, audit: AuditContext
) -> None:
    """Rename one of a member's passkeys. Raises NotFound or ValidationFailed."""
    found, name = _get(session, owner, public_id), check_passkey_name(name)
    if name != found.name:
        session.execute(
            update(models.members.Passkey)
            .where(models.members.Passkey.passkey_id == found.id)
            .values(name=name)
        )
        _record_change(session, Action.PASSKEY_RENAME, owner, found.id, name=name, audit=audit)


def remove_passkey(session: Session, owner: Member, public_id: str, *, audit: AuditContext) -> None:
    """Remove one of a member's passkeys. Raises NotFound."""
    _remove(session, owner, _get(session, owner, public_id), audit)


def remove_all_passkeys(session: Session, owner: Member, *, audit: AuditContext) -> None:
    """Remove all of a member's passkeys."""
    for found in list_passkeys(session, owner):
        _remove(session, owner, found, audit)


def _remove(session: Session, owner: Member, found: Passkey, audit: AuditContext) -> None:
    result = change_rows(
        session, delete(models.members.Passkey).where(models.members.Passkey.passkey_id == found.id)
    )
    if result:
        _record_change(
            session, Action.PASSKEY_REMOVE, owner, found.id, name=found.name, audit=audit
        )


def _get(session: Session, owner: Member, public_id: str) -> Passkey:
    passkey_id = decode_id(Prefix.PASSKEY, public_id)
    for found in list_passkeys(session, owner):
        if found.id == passkey_id:
            return found
    raise NotFound


def _load(session: Session, condition: Any) -> list[Passkey]:
    query = _PASSKEYS.select(
        models.members.Passkey.rp_id,
        models.members.Passkey.credential_id,
        models.members.Passkey.public_key,
        models.members.Passkey.sign_count,
    )
    rows = session.execute(query.where(condition).order_by(models.members.Passkey.passkey_id))
    return [
        _PASSKEYS.build(
            row, credential=Credential(row.rp_id, row.credential_id, row.public_key, row.sign_count)
        )
        for row in rows
    ]


def _record_change(
    session: Session,
    action: Action,
    owner: Member,
    passkey_id: bytes,
    *,
    name: str,
    audit: AuditContext,
) -> None:
    reason = f"{name} ({encode_id(Prefix.PASSKEY, passkey_id)})"
    record(session, owner.tenant_id, audit, action, owner.public_id, reason=reason)


def _hash(credential_id: bytes) -> bytes:
    return hashlib.sha256(credential_id).digest()
