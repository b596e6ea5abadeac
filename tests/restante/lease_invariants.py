"""Invariants of the lease model and an exhaustive search of its states."""

from __future__ import annotations

from collections import deque

from restante.lifecycle import (
    FINAL_STATES,
    PENDING_STATES,
    STATUS_BY_STATE,
    Trigger,
)
from restante.lifecycle import (
    State as EventState,
)
from tests.restante.event_states import STATUS_CHANGES
from tests.restante.lease_model import INITIAL_STATE, MAX_ATTEMPTS, Machine, Row, State, Step

MAX_STATES = 400_000
SETTLES = (Trigger.ACK, Trigger.RELEASE, "renew")
INACTIVE_STATES = (*FINAL_STATES, EventState.QUARANTINED)


def find_violation(before: State, step: Step, after: State) -> str | None:
    """Return the invariant that a step violates, or None."""
    was, now = before.rows[step.event], after.rows[step.event]
    return (
        _broken_by_verb(was, step, now)
        or _broken_by_fence(before, step)
        or _broken_in_key(before, step, after)
    )


def _broken_by_verb(was: Row, step: Step, now: Row) -> str | None:
    status, ends = STATUS_BY_STATE[was.gate], STATUS_BY_STATE[now.gate]
    held = was.gate is EventState.CLAIMED and was.lease > 0
    is_holder = held and step.claim == len(was.claims) - 1
    claimed = step.verb == Trigger.CLAIM
    lives_on = now.gate in (*PENDING_STATES, EventState.QUARANTINED)
    invariants = {
        f"{status} to {ends} by {step.verb} is no transition": status is not ends
        and (status, step.verb, ends) not in STATUS_CHANGES,
        "a generation went back": now.generation < was.generation,
        "more attempts than there may be": now.attempts > MAX_ATTEMPTS,
        "a consumer settled an event that it does not hold": step.verb in SETTLES and not is_holder,
        "started after its expiry": claimed and was.start_within == 0,
        "handed out before its time": claimed and was.delay > 0,
        "a live claim was ended by somebody else": step.verb in (Trigger.CANCEL, Trigger.LEASE_END)
        and held
        and now.gate is not EventState.CLAIMED,
        "a cancel request was ignored": was.cancel and was.gate is EventState.CLAIMED and lives_on,
    }
    return next((invariant for invariant, is_broken in invariants.items() if is_broken), None)


def _broken_by_fence(before: State, step: Step) -> str | None:
    if step.fence is not None and step.fence <= before.handed:
        return "a fence is not above those that were given"
    return None


def _broken_in_key(before: State, step: Step, after: State) -> str | None:
    active = [
        e
        for e, row in enumerate(after.rows)
        if row.gate not in (*INACTIVE_STATES, EventState.WAITING)
    ]
    if len(active) > 1:
        return "two of a key are in flight"
    if active and after.head != active[0]:
        return "the key does not know its head"
    if any(row.gate is EventState.WAITING for row in after.rows) and not active:
        return "an event is waiting but its key has no head"
    first, second = before.rows
    early = step.verb == Trigger.CLAIM and step.event == 1 and first.gate not in INACTIVE_STATES
    if early and not (first.redriven or second.redriven):
        return "the second of a key came before the first"
    return None


def counterexample(machine: Machine) -> tuple[list[Step], str] | None:
    """Return the shortest path to a violated invariant, or None if there is none."""
    parents: dict[State, tuple[State, Step] | None] = {INITIAL_STATE: None}
    waiting = deque([INITIAL_STATE])
    while waiting:
        state = waiting.popleft()
        for step, after in machine.steps(state):
            if (violation := find_violation(state, step, after)) is not None:
                return [*_path_to(parents, state), step], violation
            if after not in parents:
                parents[after] = (state, step)
                waiting.append(after)
        if len(parents) > MAX_STATES:
            raise AssertionError("the machine has more states than are worth a test")
    return None


def count_states(machine: Machine) -> int:
    """Return the number of reachable states."""
    seen, waiting = {INITIAL_STATE}, [INITIAL_STATE]
    while waiting:
        for _, after in machine.steps(waiting.pop()):
            if after not in seen:
                seen.add(after)
                waiting.append(after)
    return len(seen)


def _path_to(parents: dict[State, tuple[State, Step] | None], state: State) -> list[Step]:
    path: list[Step] = []
    while (link := parents[state]) is not None:
        state, step = link
        path.append(step)
    return path[::-1]
