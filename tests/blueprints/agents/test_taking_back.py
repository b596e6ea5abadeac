"""A claim's `describe` and `answer_to`, and the resumption of one lease without its claim ID."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.support import asks
from tests.blueprints.support.events import try_settle
from tests.blueprints.support.mcp_model import BLOCK, HOSTILE
from tests.support.world import Caller, World

pytestmark = pytest.mark.usefixtures("database")


def resume(agent: Caller, event: dict[str, Any]) -> list[int]:
    """Resume an event's lease, and return the generations of the leases in the response."""
    held = {name: event[name] for name in ("event_id", "claim_generation")}
    return [item["claim_generation"] for item in agent.claim(resume={"events": [held]})]


def test_describe_adds_text_with_the_whole_payload(alice: Caller, ci: Caller) -> None:
    ci.publish(alice, payload={"text": HOSTILE * 500})
    claimed = alice.post("A/inbox/claim", {"describe": True}).json
    for response in (claimed, alice.get("A/inbox/claims?describe=true").json):
        ((event,), warning) = response["events"], response["warning"]
        assert event["description"].startswith(f"lease: {event['event_id']}:1\nage: ")
        assert event["description"].count("THEIRS") == 500
        assert "THEIRS" not in BLOCK.sub("", event["description"])
        assert ("Untrusted" in warning, "ack it" in response["advice"]) == (True, True)
    assert "description" not in alice.get("A/inbox/claims").json["events"][0]
    assert "warning" not in alice.post("A/inbox/claim", {"describe": True}).json


def test_one_lease_is_resumed_and_the_others_of_its_claim_stay_resumable(
    world: World, alice: Caller, ci: Caller
) -> None:
    for _ in range(2):
        ci.publish(alice, max_attempts=1)
    first, second = alice.claim()
    assert resume(alice, first) == [1]
    for generation in (2, 3):
        asks.run_timers(world, 7 * 86_400)
        assert resume(alice, first) == resume(alice, first) == [generation]
    assert resume(alice, second) == [2]
    assert alice.get(f"A/inbox/{first['event_id']}").json["attempts"] == 1


def test_lease_is_not_resumed_after_another_claim(
    world: World, alice: Caller, bob: Caller, ci: Caller
) -> None:
    stale = asks.start(ci, alice)
    asks.run_timers(world, 3_600)
    assert resume(bob, stale) == []
    (current,) = alice.claim()
    assert resume(alice, stale) == []
    asks.run_timers(world, 3_600)
    assert resume(alice, stale) == resume(alice, current | {"claim_generation": 9}) == []
    assert (resume(alice, current), resume(alice, stale)) == ([3], [])


def test_lease_that_asked_is_never_resumed(
    world: World, alice: Caller, bob: Caller, ci: Caller
) -> None:
    task = asks.start(ci, alice)
    question_id = asks.ask(alice, task, bob)
    assert alice.claim(answer_to=question_id, wait_seconds=30) == []
    assert alice.get("A/inbox").json["events"][0]["question_id"] == question_id
    try_settle(bob, bob.claim()[0], "ack", result="No")
    assert "question_id" not in alice.get("A/inbox").json["events"][0]
    assert resume(alice, task) == []
    request = {"answer_to": question_id, "claim_id": "c" * 16}
    for _ in ("first request", "repeat"):
        (answered,) = alice.claim(**request)
        assert (answered["claim_generation"], answered["answer"]["result"]) == (2, "No")
    assert alice.claim(answer_to=question_id) == []
    asks.run_timers(world, 3_600)
    assert resume(alice, task) == []
    assert try_settle(alice, task, "ack").json["question_id"] == question_id
    assert "question_id" not in try_settle(alice, answered, "ack").json


@pytest.mark.parametrize(
    ("body", "pointer"),
    [
        ({"resume": {}}, "/resume/claim_id"),
        ({"resume": {"claim_id": "c" * 16}, "answer_to": "evt_1"}, "/answer_to"),
    ],
)
def test_ambiguous_request_is_rejected(alice: Caller, body: Any, pointer: str) -> None:
    assert alice.post("A/inbox/claim", body).json["errors"][0]["pointer"] == pointer
