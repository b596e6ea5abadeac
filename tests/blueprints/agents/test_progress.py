"""The last progress of a renewal is readable wherever its event is."""

from __future__ import annotations

from typing import Any

import orjson
import pytest

from tests.blueprints.api.test_cloud_events import BATCH, SINGLE
from tests.blueprints.support.world import Caller, World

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


def test_cloud_event_carries_the_progress_as_json_text(alice: Caller, event_id: str) -> None:
    text = '{\n\t"n": 1180591620717411303424, "note": "a\x85b"}'
    body = f'{{"claim_generation": 1, "progress": {text}}}'.encode()
    alice.post(f"A/inbox/{event_id}/renew", data=body, content_type="application/json")
    (held,) = orjson.loads(alice.get("A/inbox/claims", headers={"Accept": BATCH}).data)
    single = orjson.loads(alice.get(f"A/inbox/{event_id}", headers={"Accept": SINGLE}).data)
    expected = '{  "n": 1180591620717411303424, "note": "a\\u0085b"}'
    assert held["restanteprogress"] == single["restanteprogress"] == expected
