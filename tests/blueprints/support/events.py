"""Publish, settle and quarantine events through the API."""

from __future__ import annotations

from typing import Any

from werkzeug.test import TestResponse

from tests.support.world import Caller

JSON = "application/json"
EVERY_REPORT = ["completed", "cancelled", "expired", "quarantined"]


def try_settle(agent: Caller, event: dict[str, Any], action: str = "ack", **fields: Any) -> Any:
    """Ack, release, reject or renew a claimed event, and return the response."""
    body = {"claim_generation": event["claim_generation"], **fields}
    return agent.post(f"A/inbox/{event['event_id']}/{action}", body)


def settle(agent: Caller, event: dict[str, Any], action: str = "ack", **fields: Any) -> Any:
    """Settle a claimed event, assert success and return the response's JSON."""
    response = try_settle(agent, event, action, **fields)
    assert response.status_code == 200, response.text
    return response.json


def quarantine_events(agent: Caller, producer: Caller, *messages: str) -> list[str]:
    """Publish and reject one event per message, and return the event ids."""
    ids = [producer.publish(agent)[0]["event_id"] for _ in messages]
    for event, message in zip(agent.claim(limit=100), messages, strict=True):
        settle(agent, event, "reject", reason=message)
    return ids


def publication(recipient: Caller, **overrides: Any) -> dict[str, Any]:
    return {"recipients": [recipient.id], "project": "main", "payload": {"type": "t"}, **overrides}


def settle_next(agent: Caller, action: str, **fields: Any) -> None:
    """Claim the agent's only available event, and settle it."""
    (event,) = agent.claim()
    settle(agent, event, action, **fields)


def post_text(caller: Caller, path: str, text: str) -> TestResponse:
    return caller.post(path, data=text, content_type=JSON)
