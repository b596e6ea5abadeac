"""The console says whether a failed event may have had its effect."""

from __future__ import annotations

import pytest

from tests.blueprints.console.inboxes.test_stack_traces import fail_next
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.support.world import Caller, World

TEXTS = {"unknown": "may have taken effect", "failed": "part of the work", "none": "had no effect"}


@pytest.mark.parametrize("outcome", TEXTS)
def test_outcome_is_shown_on_the_event_and_before_each_kind_of_redrive(
    world: World, alice: Caller, bob: Caller, outcome: str
) -> None:
    event_id = alice.publish(bob, max_attempts=1)[0]["event_id"]
    fail_next(bob, outcome=outcome)
    browser = signed_in(world)
    for page in (
        browser.get(f"/events/{event_id}"),
        browser.send(f"/events/{event_id}/amend"),
        browser.get(f"/quarantine/redrive?event={event_id}"),
        browser.get("/quarantine/redrive?all=yes"),
    ):
        assert page.status_code == 200
        assert [name for name, text in TEXTS.items() if text in page.text] == [outcome]


def test_last_attempt_without_effect_does_not_vouch_for_earlier_ones(
    world: World, alice: Caller, bob: Caller
) -> None:
    event_id = alice.publish(bob, max_attempts=2)[0]["event_id"]
    fail_next(bob, outcome="unknown")
    fail_next(bob, outcome="none")
    assert "earlier attempt may have" in signed_in(world).get(f"/events/{event_id}").text
