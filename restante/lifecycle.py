"""The state machine of an event: its states, its transitions and the fence that guards settling.

This module does no I/O. `next_state` chooses an event's state, and `inbox.state.transitions` writes it.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime
from enum import IntEnum, StrEnum
from typing import NamedTuple, Protocol, TypeVar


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
    until a retry or an answer. The queue's key includes the state, so a claim reads only claimable
    rows.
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
ENDED_STATES = (State.QUARANTINED, *FINAL_STATES)
"""The states in which an event has an outcome for its producer."""
FINAL_STATUSES = frozenset(STATUS_BY_STATE[state] for state in FINAL_STATES)


class Trigger(StrEnum):
    """The cause of a transition. docs/reference/event-statuses.md describes each."""

    DUE = "due"
    RETRY = "retry"
    CLAIM = "claim"
    RESUME = "resume"
    ACK = "ack"
    COMMIT = "commit"
    RELEASE = "release"
    ASK = "ask"
    ANSWER = "answer"
    REOPEN = "reopen"
    FAIL = "fail"
    LEASE_END = "lease_end"
    REVOKE = "revoke"
    REJECT = "reject"
    CANCEL = "cancel"
    SUPERSEDE = "supersede"
    REMOVE = "remove"
    ERASE = "erase"
    EXPIRE = "expire"
    RETENTION = "retention"
    REDRIVE = "redrive"
    DISCARD = "discard"


class Transition(NamedTuple):
    """The states to which a trigger applies, and those to which it can lead."""

    sources: tuple[State, ...]
    targets: tuple[State, ...]


_UNSETTLED = (State.SCHEDULED, *PENDING_STATES, State.CLAIMED)
_UNCOMPLETED = (State.QUARANTINED, State.CANCELLED, State.EXPIRED)
_AFTER_CLAIM = (State.CLAIMABLE, State.DELAYED, *_UNCOMPLETED)

TRANSITIONS = {
    Trigger.DUE: Transition((State.SCHEDULED,), (State.CLAIMABLE, State.WAITING)),
    Trigger.RETRY: Transition((State.DELAYED,), (State.CLAIMABLE,)),
    Trigger.CLAIM: Transition((State.CLAIMABLE,), (State.CLAIMED,)),
    Trigger.RESUME: Transition(
        (State.CLAIMABLE, State.DELAYED, State.QUARANTINED),
        (State.CLAIMED, State.CLAIMABLE, State.CANCELLED, State.EXPIRED),
    ),
    Trigger.ACK: Transition((State.CLAIMED,), (State.COMPLETED,)),
    Trigger.COMMIT: Transition((State.CLAIMABLE, State.WAITING), (State.COMPLETED,)),
    Trigger.RELEASE: Transition((State.CLAIMED,), _AFTER_CLAIM),
    Trigger.ASK: Transition((State.CLAIMED,), (State.DELAYED, *_UNCOMPLETED)),
    Trigger.ANSWER: Transition((State.DELAYED,), (State.CLAIMABLE,)),
    Trigger.REOPEN: Transition((State.CLAIMABLE,), (State.DELAYED,)),
    Trigger.FAIL: Transition((State.CLAIMED,), _AFTER_CLAIM),
    Trigger.LEASE_END: Transition((State.CLAIMED,), _AFTER_CLAIM),
    Trigger.REVOKE: Transition((State.CLAIMED,), (State.CLAIMABLE, State.CANCELLED, State.EXPIRED)),
    Trigger.REJECT: Transition((State.CLAIMED,), (State.QUARANTINED, State.CANCELLED)),
    Trigger.CANCEL: Transition((*_UNSETTLED, State.QUARANTINED), (State.CANCELLED,)),
    Trigger.SUPERSEDE: Transition(_UNSETTLED, (State.CANCELLED,)),
    Trigger.REMOVE: Transition(_UNSETTLED, (State.CANCELLED,)),
    Trigger.ERASE: Transition((*_UNSETTLED, State.QUARANTINED), (State.CANCELLED,)),
    Trigger.EXPIRE: Transition(PENDING_STATES, (State.EXPIRED,)),
    Trigger.RETENTION: Transition(PENDING_STATES, (State.EXPIRED,)),
    Trigger.REDRIVE: Transition((State.QUARANTINED,), (State.CLAIMABLE, State.WAITING)),
    Trigger.DISCARD: Transition((State.QUARANTINED,), (State.CANCELLED,)),
}
ENDS_CLAIM_WITHOUT_ACK = frozenset(
    {Trigger.RELEASE, Trigger.ASK, Trigger.FAIL, Trigger.LEASE_END, Trigger.REVOKE, Trigger.REJECT}
)

MAX_ASKS = 100
"""The number of questions that an event may ask. A redrive resets its count."""

MAX_FAILED_ATTEMPTS = 100
"""The failed attempts after which an event is quarantined, even if it has made progress."""

ATTEMPTS_EXHAUSTED = "attempts_exhausted"
CANCEL_REQUESTED = "cancel_requested"
RELEASE_LOOP = "release_loop"
SUPERSEDED = "superseded"
RECIPIENT_REMOVED = "recipient_removed"


@dataclass(slots=True, eq=False)
class EventRow:
    """An event's row of `agent_inbox`, as it was read. `models.inbox` describes the columns.

    Statements select the fields of this class and its subclasses by name (see `rows.columns_of`).
    A scheduled event has the sequence number 0.
    """

    recipient_id: bytes
    sequence_number: int
    event_id: bytes
    project_id: bytes
    state: int
    rank: int
    payload_bytes: int
    is_assignment: bool
    has_task: bool
    # Times
    available_at: datetime
    not_before: datetime | None
    waiting_since: datetime | None
    due_at: datetime | None
    expires_at: datetime | None
    finished_at: datetime | None
    # Claims
    claim_generation: int
    first_claimed_at: datetime | None
    claimed_at: datetime | None
    claim_ref: bytes | None
    consumer: str | None
    resumable: bool
    claim_ended_by: int
    attempts: int
    max_attempts: int
    forgiven_attempts: int
    releases: int
    # Ordering key
    key_hash: bytes | None
    ordering_sequence: int | None
    ordering_gap: int | None
    fence_base: int | None
    # Departures from the normal path
    cancel_requested: bool
    superseded: bool
    redriven: bool
    # Steps and questions
    steps: int
    step_bytes: int
    asks: int
    question_id: bytes | None

    @property
    def attempt_limit(self) -> int:
        """The `max_attempts` that applies now, which is lower close to `MAX_FAILED_ATTEMPTS`."""
        return min(self.max_attempts, MAX_FAILED_ATTEMPTS - self.forgiven_attempts)


@dataclass(slots=True, eq=False)
class LockedEvent(EventRow):
    """An event that is locked together with its row of `event_content`.

    A scheduled event has no `key_hash` here, because it has not joined its ordering key yet.
    """

    envelope: bytes
    options: bytes | None


EventT = TypeVar("EventT", bound=EventRow)


class TimedEvent(Protocol):
    """Any row with the columns that decide an event's `effective_state`."""

    @property
    def state(self) -> int: ...
    @property
    def due_at(self) -> datetime | None: ...
    @property
    def expires_at(self) -> datetime | None: ...


class Step(NamedTuple):
    """An event's next state. `reason` is set if the server, and not the caller, ends the event."""

    trigger: Trigger
    state: State
    reason: str | None = None


def next_state(
    event: EventRow,
    trigger: Trigger,
    now: datetime,
    *,
    not_before: datetime | None = None,
    max_releases: int | None = None,
) -> Step | None:
    """Choose the state to which a trigger moves an event, or return None if it has no effect.

    The choice starts from `effective_state`, so it never contradicts what a reader has seen.

    Args:
        event: The event. A settlement must have passed `check_fence`.
        trigger: What happened.
        now: The database's time, read after the event was locked.
        not_before: When the event may be claimed again, if its claim ends.
        max_releases: The number of undelayed releases in a row that an event survives.
    """
    seen = effective_state(event, now)
    if seen is State.EXPIRED:
        # A scheduled event is left to its timer, which first gives it a sequence number.
        is_pending = event.state in PENDING_STATES
        return Step(Trigger.EXPIRE, State.EXPIRED, "expires_at") if is_pending else None
    if event.state not in TRANSITIONS[trigger].sources or _is_exempt(event, trigger, seen):
        return None
    if trigger in ENDS_CLAIM_WITHOUT_ACK:
        is_delayed = trigger is Trigger.ASK or (not_before is not None and not_before > now)
        ending = _find_ending(event, trigger, now, None if is_delayed else max_releases)
        return ending or Step(trigger, State.DELAYED if is_delayed else State.CLAIMABLE)
    if trigger is Trigger.RESUME:  # The event may have expired or been superseded in quarantine.
        return _find_ending(event, trigger, now, None) or Step(trigger, State.CLAIMED)
    if trigger is Trigger.REDRIVE and event.key_hash is not None:
        return Step(trigger, State.WAITING)  # Its ordering key promotes it, perhaps at once.
    return Step(trigger, TRANSITIONS[trigger].targets[0])


def _is_exempt(event: EventRow, trigger: Trigger, seen: State) -> bool:
    if trigger in (Trigger.CANCEL, Trigger.SUPERSEDE):
        return seen is State.CLAIMED  # The holder of a live lease may finish.
    if trigger is Trigger.COMMIT:
        return event.first_claimed_at is not None or event.is_assignment
    if trigger in (Trigger.RETRY, Trigger.ANSWER):  # Each ends only its own kind of delay.
        return awaits_answer(event) != (trigger is Trigger.ANSWER)
    if trigger is Trigger.REOPEN:  # An attempt may already have acted on the earlier answer.
        return event.claim_ended_by != ClaimEnd.ASKED and event.attempts > 0
    if trigger is Trigger.RETENTION:
        return event.redriven
    return trigger is Trigger.EXPIRE  # Its time has not come.


def _find_ending(
    event: EventRow, trigger: Trigger, now: datetime, max_releases: int | None
) -> Step | None:
    """Return how an event ends after a claim without an ack, or None if it gets another claim."""
    if event.cancel_requested:
        return Step(trigger, State.CANCELLED, CANCEL_REQUESTED)
    if trigger is Trigger.REJECT:
        return Step(trigger, State.QUARANTINED, "rejected")
    if trigger in (Trigger.FAIL, Trigger.LEASE_END) and event.attempts >= event.attempt_limit:
        return Step(trigger, State.QUARANTINED, ATTEMPTS_EXHAUSTED)
    if has_passed(event.expires_at, now):
        return Step(trigger, State.EXPIRED, "expires_at")
    if max_releases is not None and event.releases >= max_releases:
        return Step(trigger, State.QUARANTINED, RELEASE_LOOP)
    if event.superseded:
        return Step(trigger, State.CANCELLED, SUPERSEDED)
    asks_too_often = trigger is Trigger.ASK and event.asks >= MAX_ASKS
    return Step(trigger, State.QUARANTINED, RELEASE_LOOP) if asks_too_often else None


def forgive_failures(event: EventT) -> EventT:
    """Return an event as it is after a new step or an answer. A running attempt becomes the first."""
    attempts = min(event.attempts, 1 if event.state == State.CLAIMED else 0)
    forgiven = event.forgiven_attempts + event.attempts - attempts
    return replace(event, attempts=attempts, forgiven_attempts=forgiven, releases=0)


def awaits_answer(event: EventRow) -> bool:
    """Return whether an event is delayed until its question has ended."""
    return event.state == State.DELAYED and event.claim_ended_by == ClaimEnd.ASKED


def has_failed(event: EventRow) -> bool:
    """Return whether the last claim of a pending event ended in a failure."""
    return event.attempts > 0 and event.claim_ended_by in FAILED_CLAIM_ENDS


def find_wait_start(event: EventRow, now: datetime) -> datetime | None:
    """Return when an event began to wait for its agent, or None if it does not.

    It does not wait for its agent before a time that its sender or handler chose, or before an answer.
    """
    since = event.waiting_since or event.available_at
    return None if since > now or awaits_answer(event) else since


def check_transition(before: int, trigger: Trigger, after: State) -> None:
    """Raise ValueError unless `TRANSITIONS` allows a change of state."""
    if before not in TRANSITIONS[trigger].sources or after not in TRANSITIONS[trigger].targets:
        raise ValueError(f"`{trigger}` cannot change {State(before).name} to {after.name}.")


def effective_state(event: TimedEvent, now: datetime) -> State:
    """Return the state that a reader sees at `now`, even if a due timer has not run yet."""
    state = _STATES[event.state]
    if state in ENDED_STATES:
        return state
    if state is State.CLAIMED:
        return state if event.due_at and event.due_at > now else State.CLAIMABLE
    if state in (State.DELAYED, State.SCHEDULED) and has_passed(event.due_at, now):
        state = State.CLAIMABLE
    return State.EXPIRED if state in PENDING_STATES and has_passed(event.expires_at, now) else state


def has_passed(moment: datetime | None, now: datetime) -> bool:
    """Return whether a deadline is set and has been reached."""
    return moment is not None and moment <= now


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
    ASKED = 3
    CONSUMER_EXITED = 4  # A release that `restore_lease` can undo.
    FAILED = 5  # A release with an error, which has used an attempt.


FAILED_CLAIM_ENDS = (ClaimEnd.FAILED, ClaimEnd.LEASE_EXPIRED)
# A dict lookup is five times as fast as calling the enum.
_STATES = {state.value: state for state in State}
STALE_REASONS = {
    State.COMPLETED: StaleReason.COMPLETED,
    State.CANCELLED: StaleReason.CANCELLED,
    State.QUARANTINED: StaleReason.QUARANTINED,
    State.EXPIRED: StaleReason.EXPIRED,
}


def check_fence(event: EventRow, generation: int, now: datetime) -> StaleReason | None:
    """Return why a claim generation may not settle an event, or None if it holds the live lease.

    Every settlement must pass this check. Lock the row first, and read `now` after that.
    """
    state = effective_state(event, now)
    if state in STALE_REASONS:
        return STALE_REASONS[state]
    if generation > event.claim_generation or generation < 1:
        return StaleReason.NEVER_CLAIMED
    if generation < event.claim_generation:
        return StaleReason.RECLAIMED
    if state is State.CLAIMED:
        return None
    was_released = event.claim_ended_by not in (ClaimEnd.NONE, ClaimEnd.LEASE_EXPIRED)
    return StaleReason.RELEASED if was_released else StaleReason.LEASE_EXPIRED
