"""Verify the audit log in one step."""

from __future__ import annotations

from sqlalchemy.orm import Session

from restante.audit.verify import ChainBreak, VerificationProgress, verify_batch


def verify(session: Session) -> ChainBreak | None:
    """Verify all chains in one transaction, and return the first break or None."""
    progress = VerificationProgress()
    while not progress.finished:
        progress = verify_batch(session, progress)
    return progress.broken
