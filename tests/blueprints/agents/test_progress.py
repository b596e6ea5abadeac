"""The last progress of a renewal is readable wherever its event is."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.world import Caller, World

STEP = {"step": 3, "payload": [1]}


def renew(agent: Caller, event_id: str, **body: Any) -> None:
    response = agent.post(f"A/inbox/{event_id}/renew", {"claim_generation": 1, **body})
    assert response.status_code == 200, response.text


@pytest.fixture
def event_id(alice: Caller, bob: Caller) -> str:
    """An event of Alice's, claimed for 60 seconds, without progress."""
    bob.publish(alice, correlation_id="c", backoff={"base_seconds": 0, "max_seconds": 0})
    (event,) = alice.claim(claim_id="a-claim-of-alice-1", lease_seconds=60)
    assert event["progress"] is None
    assert bob.get(f"events/{event['event_id']}").json["progress"] is None
    return str(event["event_id"])


def test_last_progress_appears_in_receipts_and_reads(
    alice: Caller, bob: Caller, event_id: str
) -> None:
    renew(alice, event_id, progress={"step": 1})
    renew(alice, event_id, progress=STEP)
    renew(alice, event_id)
    views = [
        bob.get(f"events/{event_id}").json,
        *bob.get("events?correlation_id=c").json["events"],
        alice.get(f"A/inbox/{event_id}").json,
        *alice.get("A/inbox/claims").json["events"],
        *alice.claim(claim_id="a-claim-of-alice-1"),
    ]
    assert [view["progress"] for view in views] == [STEP] * 5


@pytest.mark.parametrize("end", ["release", "lease expiry"])
def test_next_claim_carries_the_progress(
    world: World, alice: Caller, event_id: str, end: str
) -> None:
    renew(alice, event_id, progress=STEP)
    if end == "release":
        alice.post(f"A/inbox/{event_id}/release", {"claim_generation": 1})
    else:
        world.pass_time(61)
    (again,) = alice.claim()
    assert (again["claim_generation"], again["progress"]) == (2, STEP)
