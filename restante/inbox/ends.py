"""Whom the end of a work assignment concerns: told in its transaction, before the commit.

The inbox knows no assignments; who keeps them listens through `EngineContext.on_finished`.
"""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy.orm import Session

from restante.context import context
from restante.inbox.by_key import EndingEvent
from restante.inbox.lifecycle import Gate
from restante.storage.transaction import TransactionLocal, before_commit

_ENDS: TransactionLocal[list[Ended]] = TransactionLocal()


@dataclass(frozen=True, slots=True)
class Ended:
    """An event that is completed, cancelled, expired or in quarantine. `result`: JSON, of its ack."""

    event_id: bytes
    state: Gate
    result: bytes | None = None
    reason: str | None = None


def tell_end(
    session: Session,
    row: EndingEvent,
    state: Gate,
    *,
    result: bytes | None = None,
    reason: str | None = None,
) -> None:
    """Tell of the end of `row`'s event, if it is a work assignment."""
    if row.claim_only and context(session).on_finished is not None:
        _ENDS.setdefault(session, []).append(Ended(row.event_id, state, result, reason))
        before_commit(session, _tell)


def _tell(session: Session) -> None:
    if (listener := context(session).on_finished) is not None:
        listener(session, _ENDS.pop(session) or [])
