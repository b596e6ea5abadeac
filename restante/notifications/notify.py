"""Rings: what a transaction has made claimable, for whom. Written with it, heard after it.

The row in `notification` tells other hosts (tailer.py); the callback after the commit tells this process.
A rolled-back transaction rings nothing.
"""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy.orm import Session

from restante.context import context
from restante.storage.mysql.statements import Insert
from restante.storage.tables.notifications import notification
from restante.storage.transaction import TransactionLocal, after_commit, before_commit

_RINGS: TransactionLocal[dict[tuple[bytes, bytes], Ring]] = TransactionLocal()


@dataclass(frozen=True, slots=True)
class Ring:
    """Something of the project is claimable; `head`: the inbox's, where it is known."""

    recipient_id: bytes
    project_id: bytes
    head: int | None = None


def ring(
    session: Session, recipient_id: bytes, project_id: bytes, *, head: int | None = None
) -> None:
    """Ring for this inbox and project when the transaction commits (once, however often asked)."""
    rings = _RINGS.setdefault(session, {})
    if not rings:
        before_commit(session, _write)
    known = rings.get((recipient_id, project_id))
    if known is None or (head or 0) > (known.head or 0):
        rings[recipient_id, project_id] = Ring(recipient_id, project_id, head)


def _write(session: Session) -> None:
    rings = list((_RINGS.pop(session) or {}).values())
    _WAKE.later(session, sorted((r.recipient_id, r.project_id, r.head) for r in rings))
    tell = context(session).on_notify
    if tell is not None:
        after_commit(session, lambda: tell(rings))


_WAKE = Insert(notification, "recipient_id", "project_id", "head")
