"""The loop limit and the throttle, as the model sees them."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.support.mcp_model import ToolCaller
from tests.support.world import Caller


@pytest.mark.parametrize("tool", ["publish", "ack", "ask", "room_post"])
def test_call_with_a_lease_counts_a_hop_and_explains_the_loop_limit(
    model: ToolCaller, alice: Caller, bob: Caller, admin: Caller, tool: str
) -> None:
    assert admin.call("PATCH", "admin/projects/main", json={"max_hops": 1}).status_code == 200
    room = alice.post("rooms", {"project": "main", "name": "r", "members": ["bob"]}).json

    def send(sender: ToolCaller, lease: str, to: str) -> dict[str, Any]:
        message = {"payload": {"type": "t"}, "to": [to]}
        arguments = {
            "publish": {**message, "lease": lease},
            "ack": {"publish": [message], "lease": lease},
            "ask": {"payload": {}, "to": to, "seconds": 0, "lease": lease},
            "room_post": {"room_id": room["room_id"], "payload": "x", "lease": lease},
        }
        return sender.ok(tool, **arguments[tool])

    cause_id = bob.publish(alice)[0]["event_id"]
    assert "loop" not in send(model, model.claim()["lease"], "bob")["next"]
    other = ToolCaller(bob)
    lease = other.claim()
    assert other.content(lease)["causation_id"] == cause_id
    assert "The loop limit stopped" in send(other, lease["lease"], "alice")["next"]
    assert model.claim_all() == []


def test_throttled_claim_says_when_to_return(
    model: ToolCaller, alice: Caller, admin: Caller
) -> None:
    admin.call("PATCH", f"admin/agents/{alice.id}", json={"max_claims_per_hour": 1})
    for _ in range(2):
        alice.publish(alice)
    model.claim()
    throttled = model.ok("claim")
    assert (throttled.get("leases"), throttled["reason"]) == (None, "throttled")
    assert "claims per hour" in throttled["next"]
    assert "within an hour" in throttled["next"]
    assert "claimable" not in model.ok("claim", seconds=55)


@pytest.mark.parametrize("to", ["bob", ["bob", "alice"]])
def test_question_rejected_for_a_loop_is_not_rerouted_and_tells_the_asker_to_reject(
    model: ToolCaller, bob: Caller, to: str | list[str]
) -> None:
    sent = model.ok("ask", payload={}, to=to, seconds=0)
    other = ToolCaller(bob) if sent.get("recipient_id", bob.id) == bob.id else model
    other.ok("reject", lease=other.claim()["lease"], reason="loop: Too far.")
    ended = model.ok("receipt", event_id=sent["event_id"])
    assert ended["status"] == ("quarantined" if to == "bob" else "unroutable")
    assert "Do not ask again" in ended["next"]
    assert "call reject" in ended["next"]
