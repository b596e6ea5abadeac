"""What verbs notice and somebody may count. Hints: told after the commit, lost with a rollback."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from enum import StrEnum
from typing import NamedTuple

from sqlalchemy.orm import Session

from restante.context import context
from restante.storage.ids import is_self_test
from restante.storage.transaction import TransactionLocal, after_commit

# MERGED restante/observations

_OBSERVED: TransactionLocal[list[Observation]] = TransactionLocal()


class What(StrEnum):
    """What can be observed, with its labels."""

    CLAIMED = "claimed"  # kind: first | again
    CLAIMED_NOTHING = "claimed_nothing"  # though something was claimable
    LEASE_EXPIRED = "lease_expired"
    ATTEMPT_FAILED = "attempt_failed"  # cause: lease_expired | released | rejected
    QUARANTINED = "quarantined"  # reason
    DELIVERED_MS = "delivered_ms"  # from available_at to ack
    COMPLETED_SECONDS = "completed_seconds"  # from first claim to ack
    STALE_SETTLE = "stale_settle"  # verb, reason
    CALLBACK_TRIED = "callback_tried"  # outcome


class Observation(NamedTuple):
    """So many of a kind, or lengths; `recipient_id`: in whose inbox, where that is told."""

    what: What
    labels: tuple[str, ...] = ()
    times: int = 1
    lengths: Sequence[float] = ()
    recipient_id: bytes | None = None


Observer = Callable[[Sequence[Observation]], None]


def both(first: Observer, second: Observer) -> Observer:
    """Tells two observers."""

    def told(observed: Sequence[Observation]) -> None:
        first(observed)
        second(observed)

    return told


def observe(
    session: Session,
    what: What,
    *labels: str,
    times: int = 1,
    lengths: Sequence[float] = (),
    recipient_id: bytes | None = None,
) -> None:
    """Have it told once the transaction has committed."""
    observer = context(session).on_metrics
    if observer is None or is_self_test(recipient_id):
        return
    observed = _OBSERVED.setdefault(session, [])
    if not observed:
        after_commit(session, lambda: observer(observed))
    observed.append(Observation(what, labels, times, lengths, recipient_id))


def observe_refusal(session: Session, what: What, *labels: str) -> None:
    """Have it told now: a refusal may roll its transaction back."""
    observer = context(session).on_metrics
    if observer is not None:
        observer([Observation(what, labels)])


# MERGED restante/trace_context
# W3C Trace Context, level 1: which trace something belongs to.

_TRACEPARENT = re.compile(
    r"(?!ff)[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}"
)


def read_traceparent(text: str | None) -> str | None:
    """The text where it is a traceparent, else None: whoever gets a wrong one begins a trace."""
    return text if text is not None and _TRACEPARENT.fullmatch(text) else None
