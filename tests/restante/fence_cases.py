"""Leases and claim generations, each with the reason that `check_fence` must report."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import NamedTuple

from restante.lifecycle import ClaimEnd, StaleReason, State

NOW = datetime(2026, 1, 1, 12)
TICK = timedelta(microseconds=1)
RELEASED, LEASE_EXPIRED, NEVER = ClaimEnd.RELEASED, ClaimEnd.LEASE_EXPIRED, ClaimEnd.NONE


class Lease(NamedTuple):
    """The columns of an event that `check_fence` reads."""

    state: State
    claim_generation: int
    due_at: datetime | None
    claim_ended_by: ClaimEnd
    expires_at: datetime | None = None


def claimed(ends: datetime | None) -> Lease:
    return Lease(State.CLAIMED, 7, ends, NEVER)


def pending(state: State, ended_by: ClaimEnd, generation: int = 7) -> Lease:
    return Lease(state, generation, None, ended_by)


CASES: list[tuple[Lease, int, StaleReason | None]] = [
    # A valid claim, then each condition violated separately.
    (claimed(NOW + TICK), 7, None),
    (claimed(NOW), 7, StaleReason.LEASE_EXPIRED),
    (claimed(NOW - TICK), 7, StaleReason.LEASE_EXPIRED),
    (claimed(None), 7, StaleReason.LEASE_EXPIRED),
    (claimed(NOW + TICK), 6, StaleReason.RECLAIMED),
    (claimed(NOW + TICK), 1, StaleReason.RECLAIMED),
    (claimed(NOW + TICK), 8, StaleReason.NEVER_CLAIMED),
    (claimed(NOW + TICK), 0, StaleReason.NEVER_CLAIMED),
    (claimed(NOW + TICK), -1, StaleReason.NEVER_CLAIMED),
    # The event is pending again.
    (pending(State.CLAIMABLE, RELEASED), 7, StaleReason.RELEASED),
    (pending(State.CLAIMABLE, LEASE_EXPIRED), 7, StaleReason.LEASE_EXPIRED),
    (pending(State.DELAYED, RELEASED), 7, StaleReason.RELEASED),
    (pending(State.DELAYED, LEASE_EXPIRED), 7, StaleReason.LEASE_EXPIRED),
    (pending(State.WAITING, RELEASED), 7, StaleReason.RELEASED),
    (pending(State.CLAIMABLE, RELEASED), 6, StaleReason.RECLAIMED),
    (pending(State.CLAIMABLE, LEASE_EXPIRED), 8, StaleReason.NEVER_CLAIMED),
    (pending(State.CLAIMABLE, NEVER, 0), 0, StaleReason.NEVER_CLAIMED),
    (pending(State.CLAIMABLE, NEVER, 0), 1, StaleReason.NEVER_CLAIMED),
    (Lease(State.CLAIMABLE, 7, NOW, RELEASED, expires_at=NOW), 7, StaleReason.EXPIRED),
    # the state wins when it is final or quarantined, whatever the generation
    *(
        (Lease(state, 7, None, ended), generation, reason)
        for state, reason in (
            (State.COMPLETED, StaleReason.COMPLETED),
            (State.CANCELLED, StaleReason.CANCELLED),
            (State.EXPIRED, StaleReason.EXPIRED),
            (State.QUARANTINED, StaleReason.QUARANTINED),
        )
        for generation in (0, 6, 7, 8)
        for ended in ClaimEnd
    ),
]
