"""The loop limit and the throttle, as the model sees them."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.support.mcp_model import Model
from tests.blueprints.support.world import Caller


@pytest.mark.parametrize("tool", ["publish", "turn", "ask", "assign", "room_post"])
def test_call_with_a_lease_counts_a_hop_and_explains_the_loop_limit(
    model: Model, alice: Caller, bob: Caller, admin: Caller, tool: str
) -> None:
    assert admin.call("PATCH", "admin/projects/main", json={"max_hops": 1}).status_code == 200
    room = alice.post("rooms", {"project": "main", "name": "r", "members": ["bob"]}).json

    def send(sender: Model, lease: str, to: str) -> dict[str, Any]:
        message = {"payload": {"type": "t"}, "recipients": [to]}
        arguments = {
            "publish": {**message, "in_reply_to": lease},
            "turn": {"publish": [message], "lease": lease},
            "ask": {"payload": {}, "to": to, "seconds": 0, "lease": lease},
            "assign": {"payload": {}, "candidates": [to], "lease": lease},
            "room_post": {"room_id": room["room_id"], "content": "x", "lease": lease},
        }
        return sender.ok(tool, **arguments[tool])

    cause_id = bob.publish(alice)[0]["event_id"]
    assert "loop" not in send(model, model.claim()["lease"], "bob")["next"]
    other = Model(bob)
    lease = other.claim()
    assert other.content(lease)["causation_id"] == cause_id
    assert "The loop limit stopped" in send(other, lease["lease"], "alice")["next"]
    assert model.ok("claim")["leases"] == []


def test_throttled_claim_says_when_to_return(model: Model, alice: Caller, admin: Caller) -> None:
    admin.call("PATCH", f"admin/agents/{alice.id}", json={"max_claims_per_hour": 1})
    for _ in range(2):
        alice.publish(alice)
    model.claim()
    throttled = model.ok("claim")
    assert (throttled["leases"], throttled["reason"]) == ([], "throttled")
    assert "claims per hour" in throttled["next"]
    assert "within an hour" in throttled["next"]
    assert model.ok("wait", seconds=0)["claimable"] == 0
