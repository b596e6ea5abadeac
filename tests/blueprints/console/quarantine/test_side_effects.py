"""The console says whether a failed event may have had its effect."""

from __future__ import annotations

import pytest

from restante.inbox.events.timeline import MAX_TIMELINE_ENTRIES
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.failures import fail_next
from tests.blueprints.console.support.payloads import set_redacted_paths
from tests.support.world import Caller, World

pytestmark = pytest.mark.quick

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
        browser.submit(f"/events/{event_id}/amend"),
        browser.get(f"/quarantine/redrive?event={event_id}"),
        browser.get("/quarantine/redrive?all=yes"),
    ):
        assert page.status_code == 200
        assert [name for name, text in TEXTS.items() if text in page.text] == [outcome]


@pytest.mark.parametrize("earlier", ["unknown", "failed", "lapse", "trimmed", "none"])
def test_redrive_warns_if_any_attempt_may_have_had_an_effect(
    world: World, alice: Caller, bob: Caller, earlier: str
) -> None:
    event_id = alice.publish(bob, max_attempts=2)[0]["event_id"]
    if earlier == "lapse":
        bob.claim(lease_seconds=1)
        world.pass_time(120)
    else:
        fail_next(bob, outcome=earlier.replace("trimmed", "unknown"))
    for _ in range(MAX_TIMELINE_ENTRIES if earlier == "trimmed" else 1):
        (event,) = bob.claim()
        bob.post(f"A/inbox/{event_id}/release", {"claim_generation": event["claim_generation"]})
    fail_next(bob, outcome="none")
    browser = signed_in(world)
    for path in (f"/events/{event_id}", "/quarantine/redrive?all=yes"):
        assert (TEXTS["unknown"] in browser.get(path).text) == (earlier != "none")


def test_timeline_keeps_each_reference_from_senders_and_redacted_readers(
    world: World, alice: Caller, bob: Caller
) -> None:
    event_id = alice.publish(bob)[0]["event_id"]
    attempts = [("unknown", "<charge 1>"), ("failed", "<charge 2>")]
    for outcome, reference in attempts:
        fail_next(bob, outcome=outcome, reference=reference)
    timeline = bob.get(f"A/inbox/{event_id}").json["timeline"]
    assert [(entry["outcome"], entry["reference"]) for entry in timeline] == attempts
    assert "charge" not in alice.get(f"events/{event_id}").text
    browser = signed_in(world)
    assert browser.get(f"/events/{event_id}").text.count("&lt;charge") == 2
    set_redacted_paths(world, "/n")
    assert "charge" not in browser.get(f"/events/{event_id}").text
