"""Test every transition of the callback state machine."""

from __future__ import annotations

import re

import pytest

from restante.callbacks.callbacks import (
    STATUS_TRANSITIONS,
    CallbackTransition,
    explain_invalid_transition,
)
from restante.models.callbacks import CallbackStatus

pytestmark = pytest.mark.quick

# passed, failed: the challenge
MATRIX = """
            passed    failed   change approve reject   suspend   resume remove
failed      pending   failed   failed -       rejected -         -      removed
pending     pending   failed   failed active  rejected -         -      removed
active      active    active   failed -       rejected suspended -      removed
suspended   suspended suspended failed -      rejected -         active removed
rejected    -         -        failed -       -        -         -      removed
removed     -         -        -      -       -        -         -      -
"""
SHORT = {"failed": CallbackStatus.CHALLENGE_FAILED, "pending": CallbackStatus.PENDING_APPROVAL}
SHORT_STEPS = {
    "passed": CallbackTransition.CHALLENGE_PASSED,
    "failed": CallbackTransition.CHALLENGE_FAILED,
}


def state(word: str) -> CallbackStatus | None:
    return None if word == "-" else SHORT.get(word) or CallbackStatus(word)


def cells() -> list[tuple[CallbackStatus | None, CallbackTransition, CallbackStatus | None]]:
    head, *lines = [line.split() for line in MATRIX.strip().splitlines()]
    steps = [SHORT_STEPS.get(word) or CallbackTransition(word) for word in head]
    return [
        (state(line[0]), step, state(to))
        for line in lines
        for step, to in zip(steps, line[1:], strict=True)
    ]


@pytest.mark.parametrize(("status", "step", "to"), cells())
def test_transition_leads_to_expected_status(
    status: CallbackStatus | None, step: CallbackTransition, to: CallbackStatus | None
) -> None:
    assert STATUS_TRANSITIONS[step].get(status) is to


def test_every_state_and_step_is_in_the_matrix() -> None:
    assert len(cells()) == len(CallbackStatus) * len(CallbackTransition)
    assert {to for moves in STATUS_TRANSITIONS.values() for to in moves.values()} == set(
        CallbackStatus
    )


def test_only_approve_and_resume_activate_a_callback() -> None:
    entered = {
        step
        for step, moves in STATUS_TRANSITIONS.items()
        for before, to in moves.items()
        if to == "active" != before
    }
    assert entered == {CallbackTransition.APPROVE, CallbackTransition.RESUME}


def test_invalid_transition_message_includes_a_remedy() -> None:
    assert explain_invalid_transition(CallbackStatus.REJECTED, CallbackTransition.APPROVE) == (
        "The callback cannot be approved, because its status is rejected. This action requires the "
        "status pending_approval. To request approval again, the agent can change the callback's "
        "url, mode or projects, or delete it and register a new callback."
    )
    refused = [
        (status, step)
        for status in CallbackStatus
        for step in CallbackTransition
        if STATUS_TRANSITIONS[step].get(status) is None
    ]
    for status, step in refused:
        message = explain_invalid_transition(status, step)
        assert re.match(
            rf"The callback cannot be [a-z]+, because its status is {status}\.", message
        )
        assert re.fullmatch(r".* requires the status [a-z_]+( or [a-z_]+)*\. [A-Z].*\.", message)
        assert CallbackTransition.CHALLENGE_PASSED not in message
