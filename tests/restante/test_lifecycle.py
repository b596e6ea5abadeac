from __future__ import annotations

from datetime import datetime, timedelta
from types import SimpleNamespace

import pytest

from restante.lifecycle import (
    FINAL_STATES,
    FINAL_STATUSES,
    PENDING_STATES,
    STATUS_BY_STATE,
    TRANSITIONS,
    State,
    Status,
    Trigger,
    effective_state,
)

pytestmark = pytest.mark.quick

NOW = datetime(2026, 1, 1, 12)
TICK = timedelta(microseconds=1)


def test_states_and_statuses_map_onto_each_other() -> None:
    assert set(STATUS_BY_STATE) == set(State)
    assert set(STATUS_BY_STATE.values()) == set(Status)
    assert {g for g in State if STATUS_BY_STATE[g] is Status.PENDING} == set(PENDING_STATES)
    assert (
        {STATUS_BY_STATE[g] for g in FINAL_STATES}
        == FINAL_STATUSES
        == {"completed", "cancelled", "expired"}
    )


def test_only_final_statuses_have_no_transitions() -> None:
    left = {STATUS_BY_STATE[state] for sources, _ in TRANSITIONS.values() for state in sources}
    assert left == set(Status) - FINAL_STATUSES


def test_every_status_except_scheduled_is_a_transition_target() -> None:
    entered = {STATUS_BY_STATE[state] for _, targets in TRANSITIONS.values() for state in targets}
    assert entered == set(Status) - {Status.SCHEDULED}


def test_every_trigger_has_a_transition() -> None:
    assert set(TRANSITIONS) == set(Trigger)


def test_claimed_and_completed_have_only_expected_triggers() -> None:
    into = {
        state: {trigger for trigger, (_, targets) in TRANSITIONS.items() if state in targets}
        for state in State
    }
    assert into[State.CLAIMED] == {Trigger.CLAIM, Trigger.RESUME}
    assert into[State.COMPLETED] == {Trigger.ACK, Trigger.COMMIT}


@pytest.mark.parametrize(
    ("state", "instants", "shown"),
    [
        (State.CLAIMED, {"due_at": NOW + TICK}, State.CLAIMED),
        (State.CLAIMED, {"due_at": NOW}, State.CLAIMABLE),
        (State.CLAIMED, {"due_at": NOW + TICK, "expires_at": NOW}, State.CLAIMED),
        (State.CLAIMABLE, {"expires_at": NOW + TICK}, State.CLAIMABLE),
        (State.CLAIMABLE, {"expires_at": NOW, "due_at": NOW}, State.EXPIRED),
        (State.WAITING, {"expires_at": NOW, "due_at": NOW}, State.EXPIRED),
        (State.WAITING, {"expires_at": NOW + TICK, "due_at": NOW + TICK}, State.WAITING),
        (State.DELAYED, {"due_at": NOW + TICK}, State.DELAYED),
        (State.DELAYED, {"due_at": NOW}, State.CLAIMABLE),
        (State.DELAYED, {"due_at": NOW, "expires_at": NOW}, State.EXPIRED),
        (State.DELAYED, {"due_at": NOW, "expires_at": NOW + TICK}, State.CLAIMABLE),
        (State.SCHEDULED, {"due_at": NOW + TICK}, State.SCHEDULED),
        (State.SCHEDULED, {"due_at": NOW}, State.CLAIMABLE),
        (State.SCHEDULED, {"due_at": NOW - TICK, "expires_at": NOW}, State.EXPIRED),
        (State.QUARANTINED, {"expires_at": NOW}, State.QUARANTINED),
        (State.COMPLETED, {"expires_at": NOW}, State.COMPLETED),
        (State.CANCELLED, {"expires_at": NOW}, State.CANCELLED),
    ],
    ids=str,
)
def test_effective_state_accounts_for_elapsed_timers(
    state: State, instants: dict[str, datetime], shown: State
) -> None:
    event = SimpleNamespace(**{"state": state, "due_at": None, "expires_at": None, **instants})
    assert effective_state(event, NOW) is shown
