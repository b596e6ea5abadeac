"""Store and revoke credentials. Revoking one also ends its tokens and signing keys."""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime
from typing import Any

from sqlalchemy import ColumnElement, delete, update
from sqlalchemy.orm import Session

from restante.ids import new_id
from restante.models.auth import Credential
from restante.storage.clock import database_now
from restante.storage.loading import change_rows


def add_credential(session: Session, principal_id: bytes, kind: str, **columns: Any) -> Credential:
    """Store a new credential of a client. The caller audits it."""
    columns.setdefault("credential_id", new_id())
    credential = Credential(
        principal_id=principal_id,
        kind=kind,
        created_at=database_now(session),
        login=None,
        **columns,
    )
    session.add(credential)
    session.flush()
    return credential


def delete_credentials(session: Session, ids: Collection[bytes]) -> None:
    """Delete credentials that no longer work."""
    session.execute(delete(Credential).where(Credential.credential_id.in_(ids)))


def mark_revoked(session: Session, condition: ColumnElement[bool], now: datetime) -> int:
    """Revoke the unrevoked credentials that match, and return their number. The caller audits it."""
    statement = update(Credential).where(condition, Credential.revoked_at.is_(None))
    return change_rows(session, statement.values(revoked_at=now))
