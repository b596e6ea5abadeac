"""The claim field `resume`, and how the console shows a resumed event."""

from __future__ import annotations

import pytest

from tests.blueprints.console.support.browser import signed_in
from tests.support.world import Caller, World

pytestmark = pytest.mark.quick


def test_resume_claims_nothing_new_and_a_night_is_one_timeline_entry(
    world: World, alice: Caller
) -> None:
    (event,), _ = alice.publish(alice, max_attempts=1), alice.publish(alice)
    claim_id = alice.post("A/inbox/claim", {"limit": 1, "consumer": "laptop"}).json["claim_id"]
    for generation in (1, 2, 3):
        world.pass_time(900)
        held = [{"event_id": event["event_id"], "claim_generation": generation}]
        (resumed,) = alice.claim(consumer="laptop", resume={"claim_id": claim_id, "events": held})
        assert (resumed["claim_generation"], resumed["attempts"]) == (generation + 1, 1)

    browser = signed_in(world)
    browser.get(f"/events/{event['event_id']}")
    assert (
        "Resumed after its lease expired, without using an attempt (3 times)" in browser.page.text
    )
    assert "Quarantined:" not in browser.page.text


def test_resume_without_a_claim_id_names_the_field(alice: Caller) -> None:
    response = alice.post("A/inbox/claim", {"resume": {"events": []}})
    assert (response.status_code, response.json["errors"][0]["pointer"]) == (
        422,
        "/resume/claim_id",
    )
