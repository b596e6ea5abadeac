"""Publish, settle and quarantine events through the API."""

from __future__ import annotations

from typing import Any

from tests.support.world import Caller

JSON = "application/json"


def settle(
    agent: Caller, event: dict[str, Any], action: str = "ack", **fields: Any
) -> dict[str, Any]:
    """Settle a claimed event, assert success and return the response."""
    body = {"claim_generation": event["claim_generation"], **fields}
    response = agent.post(f"A/inbox/{event['event_id']}/{action}", body)
    assert response.status_code == 200, response.text
    settled: dict[str, Any] = response.json
    return settled


def quarantine_events(agent: Caller, producer: Caller, *messages: str) -> list[str]:
    """Publish and reject one event per message, and return the event ids."""
    ids = [producer.publish(agent)[0]["event_id"] for _ in messages]
    for event, message in zip(agent.claim(limit=100), messages, strict=True):
        response = agent.post(
            f"A/inbox/{event['event_id']}/reject",
            {"claim_generation": event["claim_generation"], "reason": message},
        )
        assert response.status_code == 200, response.text
    return ids


def publication(recipient: Caller, **overrides: Any) -> dict[str, Any]:
    return {"recipients": [recipient.id], "project": "main", "payload": {"type": "t"}, **overrides}
