"""The state machine of an event: its states, its transitions and the fence that guards settling.

This module does no I/O. Tests compare it with `docs/reference/event-statuses.md`, the schema's CHECK
constraints and the inbox operations.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from enum import IntEnum, StrEnum
from typing import NamedTuple


class Status(StrEnum):
    """The status of an event, as the API shows it."""

    SCHEDULED = "scheduled"
    PENDING = "pending"
    CLAIMED = "claimed"
    COMPLETED = "completed"
    QUARANTINED = "quarantined"
    CANCELLED = "cancelled"
    EXPIRED = "expired"


class State(IntEnum):
    """The stored state of an event, which is finer than its `Status`.

    A pending event is `CLAIMABLE`, `WAITING` behind the head of its ordering key, or `DELAYED`
    until a retry. The queue's key includes the state, so a claim reads only claimable rows.
    """

    SCHEDULED = 0
    CLAIMABLE = 1
    WAITING = 2
    DELAYED = 3
    CLAIMED = 4
    QUARANTINED = 5
    COMPLETED = 6
    CANCELLED = 7
    EXPIRED = 8


STATUS_BY_STATE = {
    State.SCHEDULED: Status.SCHEDULED,
    State.CLAIMABLE: Status.PENDING,
    State.WAITING: Status.PENDING,
    State.DELAYED: Status.PENDING,
    State.CLAIMED: Status.CLAIMED,
    State.QUARANTINED: Status.QUARANTINED,
    State.COMPLETED: Status.COMPLETED,
    State.CANCELLED: Status.CANCELLED,
    State.EXPIRED: Status.EXPIRED,
}

PENDING_STATES = (State.CLAIMABLE, State.WAITING, State.DELAYED)
FINAL_STATES = (State.COMPLETED, State.CANCELLED, State.EXPIRED)
FINAL_STATUSES = frozenset(STATUS_BY_STATE[state] for state in FINAL_STATES)


class Trigger(StrEnum):
    """The cause of a transition."""

    DUE = "due"
    CLAIM = "claim"
    ACK = "ack"
    COMMIT = "commit"
    RELEASE = "release"
    LEASE_END = "lease_end"
    REJECT = "reject"
    CANCEL = "cancel"
    EXPIRE = "expire"
    RETENTION = "retention"
    REDRIVE = "redrive"
    DISCARD = "discard"


TRANSITIONS: dict[tuple[Status, Trigger], frozenset[Status]] = {
    (Status.SCHEDULED, Trigger.DUE): frozenset({Status.PENDING}),
    (Status.SCHEDULED, Trigger.CANCEL): frozenset({Status.CANCELLED}),
    (Status.PENDING, Trigger.CLAIM): frozenset({Status.CLAIMED}),
    (Status.PENDING, Trigger.COMMIT): frozenset({Status.COMPLETED}),
    (Status.PENDING, Trigger.CANCEL): frozenset({Status.CANCELLED}),
    (Status.PENDING, Trigger.EXPIRE): frozenset({Status.EXPIRED}),
    (Status.PENDING, Trigger.RETENTION): frozenset({Status.EXPIRED}),
    (Status.CLAIMED, Trigger.ACK): frozenset({Status.COMPLETED}),
    (Status.CLAIMED, Trigger.RELEASE): frozenset(
        {Status.PENDING, Status.QUARANTINED, Status.CANCELLED, Status.EXPIRED}
    ),
    (Status.CLAIMED, Trigger.LEASE_END): frozenset(
        {Status.PENDING, Status.QUARANTINED, Status.CANCELLED, Status.EXPIRED}
    ),
    (Status.CLAIMED, Trigger.REJECT): frozenset({Status.QUARANTINED, Status.CANCELLED}),
    # Only after the lease has expired, or when the event is erased.
    (Status.CLAIMED, Trigger.CANCEL): frozenset({Status.CANCELLED}),
    (Status.QUARANTINED, Trigger.REDRIVE): frozenset({Status.PENDING}),
    (Status.QUARANTINED, Trigger.CANCEL): frozenset({Status.CANCELLED}),
    (Status.QUARANTINED, Trigger.DISCARD): frozenset({Status.CANCELLED}),
}


class StaleReason(StrEnum):
    """Why a claim is no longer valid: the `reason` of a `stale-claim` error."""

    LEASE_EXPIRED = "lease_expired"
    RELEASED = "released"
    RECLAIMED = "reclaimed"
    COMPLETED = "completed"
    CANCELLED = "cancelled"
    QUARANTINED = "quarantined"
    EXPIRED = "expired"
    NEVER_CLAIMED = "never_claimed"


class ClaimEnd(IntEnum):
    """How the last claim ended, for an event that is pending again."""

    NONE = 0
    RELEASED = 1
    LEASE_EXPIRED = 2


_STALE_REASONS = {
    State.COMPLETED: StaleReason.COMPLETED,
    State.CANCELLED: StaleReason.CANCELLED,
    State.QUARANTINED: StaleReason.QUARANTINED,
    State.EXPIRED: StaleReason.EXPIRED,
}


class Lease(NamedTuple):
    """The columns of an event that `check_fence` needs."""

    state: State
    claim_generation: int
    claim_expires_at: datetime | None
    claim_ended_by: ClaimEnd


def check_fence(lease: Lease, generation: int, now: datetime) -> StaleReason | None:
    """Return why a claim generation may not settle an event, or None if it holds the live lease.

    Every settlement must pass this check. Lock the row first, and read `now` after that.
    """
    if lease.state in _STALE_REASONS:
        return _STALE_REASONS[lease.state]
    if generation > lease.claim_generation or generation < 1:
        return StaleReason.NEVER_CLAIMED
    if generation < lease.claim_generation:
        return StaleReason.RECLAIMED
    if lease.state is not State.CLAIMED:
        return (
            StaleReason.RELEASED
            if lease.claim_ended_by is ClaimEnd.RELEASED
            else StaleReason.LEASE_EXPIRED
        )
    if lease.claim_expires_at is None or lease.claim_expires_at <= now:
        return StaleReason.LEASE_EXPIRED
    return None


def effective_state(
    state: State,
    now: datetime,
    *,
    claim_expires_at: datetime | None = None,
    expires_at: datetime | None = None,
    due_at: datetime | None = None,
) -> State:
    """Return the state that a reader sees at `now`, even if a due timer has not run yet."""
    if state is State.CLAIMED:
        lease_expired = claim_expires_at is not None and claim_expires_at <= now
        return State.CLAIMABLE if lease_expired else state
    if state in (State.DELAYED, State.SCHEDULED) and due_at is not None and due_at <= now:
        state = State.CLAIMABLE
    if state in PENDING_STATES and expires_at is not None and expires_at <= now:
        return State.EXPIRED
    return state


DEFAULT_BACKOFF_BASE = timedelta(seconds=5)
DEFAULT_BACKOFF_MAX = timedelta(minutes=15)


def backoff_ceiling(
    attempts: int, base: timedelta = DEFAULT_BACKOFF_BASE, maximum: timedelta = DEFAULT_BACKOFF_MAX
) -> timedelta:
    """Return the longest delay after a failed attempt: min(maximum, base * 2^(attempts - 1))."""
    doublings = min(max(attempts - 1, 0), 40)
    return min(maximum, base * 2**doublings) if base else timedelta(0)
