"""Store, list, rename and remove the passkeys (WebAuthn credentials) of members.

A passkey belongs to one member, and so to one tenant. Email addresses are not verified, so
members with the same address in other tenants never share it. `relying_party.py` verifies what
browsers send.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from enum import StrEnum

from sqlalchemy import delete, select, update
from sqlalchemy.orm import Session

from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.errors import ValidationFailed
from restante.ids import Prefix, decode_id, new_id
from restante.models.members import Member, Passkey
from restante.storage.clock import database_now
from restante.storage.loading import change_rows, get_or_raise
from restante.storage.transaction import RetryTransaction, retry_on_duplicate

MAX_PASSKEYS = 20
"""The number of passkeys that one member can have."""
MAX_NAME_LENGTH = 64


class PasskeyFailure(StrEnum):
    """The reason why a browser's response was rejected. The value is written to the audit log."""

    INVALID = "the passkey's response could not be verified"
    CHALLENGE = "the passkey challenge has expired, was already used or is for another request"
    UNKNOWN = "unknown passkey"
    OTHER_MEMBER = "the passkey belongs to another member"
    COUNTER = "the passkey's signature counter did not increase, so it may have been cloned"
    LOCKED_OUT = "the member is disabled, or the tenant is suspended"
    DUPLICATE = "the passkey is already registered"
    TOO_MANY = "the member has too many passkeys"


@dataclass(frozen=True, slots=True)
class PasskeyResponse:
    """A browser's answer to a challenge.

    Attributes:
        credential: A `PublicKeyCredential` as JSON text.
        cookie: The cookie for which the challenge was issued. This is the visitor cookie for a
            sign-in, and the session cookie otherwise.
    """

    credential: str
    cookie: str


def check_passkey_name(text: str) -> str:
    """Return the name without surrounding spaces, or raise ValidationFailed."""
    name = text.strip()
    if not 1 <= len(name) <= MAX_NAME_LENGTH or not name.isprintable():
        raise ValidationFailed.at("/name", f"must be 1 to {MAX_NAME_LENGTH} printable characters")
    return name


def list_passkeys(session: Session, owner: Member) -> list[Passkey]:
    """Return a member's passkeys for all host names, oldest first."""
    query = select(Passkey).where(Passkey.member_id == owner.id).order_by(Passkey.passkey_id)
    return list(session.scalars(query))


def find_passkey(session: Session, credential_id: bytes) -> Passkey | None:
    """Return the passkey with an authenticator's credential id, or None."""
    return session.scalar(select(Passkey).where(Passkey.credential_hash == _hash(credential_id)))


def add_passkey(
    session: Session, owner: Member, passkey: Passkey, *, name: str, audit: AuditContext
) -> None:
    """Store a verified credential. The caller has checked the name, and that the id is new."""
    passkey.passkey_id, passkey.member_id, passkey.name = new_id(), owner.id, name
    passkey.credential_hash = _hash(passkey.credential_id)
    passkey.created_at = database_now(session)
    session.add(passkey)
    with retry_on_duplicate():
        session.flush()
    _record_change(session, Action.PASSKEY_CREATE, owner, passkey, audit)


def record_use(session: Session, used: Passkey, sign_count: int) -> None:
    """Save the time and the new counter. Retry the transaction if the passkey has changed."""
    unchanged = update(Passkey).filter_by(passkey_id=used.id, sign_count=used.sign_count)
    statement = unchanged.values(sign_count=sign_count, used_at=database_now(session))
    if not change_rows(session, statement):
        raise RetryTransaction


def rename_passkey(
    session: Session, owner: Member, public_id: str, name: str, *, audit: AuditContext
) -> None:
    """Rename one of a member's passkeys. Raises NotFound or ValidationFailed."""
    found, name = get_passkey(session, owner, public_id), check_passkey_name(name)
    if name != found.name:
        found.name = name
        session.flush()
        _record_change(session, Action.PASSKEY_RENAME, owner, found, audit)


def remove_passkey(session: Session, owner: Member, public_id: str, *, audit: AuditContext) -> None:
    """Remove one of a member's passkeys. Raises NotFound."""
    _remove(session, owner, get_passkey(session, owner, public_id), audit)


def remove_all_passkeys(session: Session, owner: Member, *, audit: AuditContext) -> None:
    """Remove all of a member's passkeys."""
    for found in list_passkeys(session, owner):
        _remove(session, owner, found, audit)


def _remove(session: Session, owner: Member, found: Passkey, audit: AuditContext) -> None:
    result = change_rows(session, delete(Passkey).where(Passkey.passkey_id == found.id))
    if result:
        _record_change(session, Action.PASSKEY_REMOVE, owner, found, audit)


def get_passkey(session: Session, owner: Member, public_id: str) -> Passkey:
    """Return one of a member's passkeys. Raises NotFound."""
    has_id = Passkey.passkey_id == decode_id(Prefix.PASSKEY, public_id)
    return get_or_raise(session, select(Passkey).where(has_id, Passkey.member_id == owner.id))


def _record_change(
    session: Session, action: Action, owner: Member, passkey: Passkey, audit: AuditContext
) -> None:
    reason = f"{passkey.name} ({passkey.public_id})"
    record(session, owner.tenant_id, audit, action, owner.public_id, reason=reason)


def _hash(credential_id: bytes) -> bytes:
    return hashlib.sha256(credential_id).digest()
