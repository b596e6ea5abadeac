"""Revoke credentials, which also ends the tokens and signing keys that were obtained with them."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import ColumnElement, update

from restante.session import Session
from restante.storage.tables.accounts import credential


def mark_revoked(session: Session, condition: ColumnElement[bool], now: datetime) -> int:
    """Revoke the unrevoked credentials that match, and return their number. The caller audits it."""
    statement = update(credential).where(condition, credential.c.revoked_at.is_(None))
    return session.execute(statement.values(revoked_at=now)).rowcount
