"""Revoke credentials, which also ends the tokens and signing keys that were obtained with them."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import ColumnElement, update
from sqlalchemy.orm import Session

from restante.models.auth import Credential
from restante.storage.loading import change_rows


def mark_revoked(session: Session, condition: ColumnElement[bool], now: datetime) -> int:
    """Revoke the unrevoked credentials that match, and return their number. The caller audits it."""
    statement = update(Credential).where(condition, Credential.revoked_at.is_(None))
    return change_rows(session, statement.values(revoked_at=now))
