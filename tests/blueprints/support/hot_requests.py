"""Prepare the most frequent requests, so that a test can measure each one alone.

Each function creates the data that its request needs, and returns a function that sends it.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Callable
from functools import partial
from typing import Any

from werkzeug.test import TestResponse

from tests.blueprints.support.events import publication, try_settle
from tests.blueprints.support.memory import put_memory
from tests.blueprints.support.signed_requests import AUTHORITY, create_signer, signed
from tests.support.world import Caller, World, verbs

PreparedRequest = Callable[[], TestResponse]

SETTINGS = {"public_url": f"https://{AUTHORITY}"}
"""The settings that signed requests need."""
PAYLOAD = {"type": "note", "text": "x" * 270}
PAGE = 10
KEYS = 50
"""The number of memory keys per agent."""
LEASE_SECONDS = 600
"""Long enough that no lease expires during a measurement."""
ONE = {"limit": 1, "lease_seconds": LEASE_SECONDS}


class AgentWorkload:
    """A producer, an agent with a signing key, and the agent's peer."""

    def __init__(self, world: World) -> None:
        self.producer = world.service("acme", "producer", ["tenant:events:publish"])
        self.agent = world.agent("acme", "agent", verbs("main"))
        self.peer = world.agent("acme", "peer", verbs("main"))
        self._signer = create_signer(self.agent)

    def publish(self, count: int = 1) -> None:
        """Publish `count` events to the agent."""
        if count:
            finish(self.producer.post("events", {"events": [_build_event(self.agent)] * count}))

    def claim(self) -> list[dict[str, Any]]:
        """Claim up to 100 events, and return their acks."""
        return build_acks(self.agent.claim(limit=100, lease_seconds=LEASE_SECONDS))

    def post_signed(self, path: str, body: Any) -> TestResponse:
        return signed(self.agent, self._signer, "POST", path, json.dumps(body).encode())


def finish(response: TestResponse) -> Any:
    """Assert success, close the response and return its JSON. A stream is left unread."""
    with response:
        assert response.status_code in (200, 201), response.text
        return response.json


def build_acks(events: list[dict[str, Any]]) -> list[dict[str, Any]]:
    return [{name: event[name] for name in ("event_id", "claim_generation")} for event in events]


def _build_event(recipient: Caller) -> dict[str, Any]:
    return publication(recipient, payload=PAYLOAD)


def publish(workload: AgentWorkload) -> PreparedRequest:
    return partial(workload.producer.post, "events", _build_event(workload.agent))


def publish_with_key(workload: AgentWorkload) -> PreparedRequest:
    headers = {"Idempotency-Key": secrets.token_hex(16)}
    return partial(workload.producer.post, "events", _build_event(workload.agent), headers=headers)


def claim(workload: AgentWorkload) -> PreparedRequest:
    workload.publish()
    return partial(workload.agent.post, "A/inbox/claim", ONE)


def empty_claim(workload: AgentWorkload) -> PreparedRequest:
    workload.claim()
    return partial(workload.agent.post, "A/inbox/claim", ONE)


def settle(workload: AgentWorkload) -> PreparedRequest:
    workload.publish()
    return partial(workload.agent.post, "A/inbox/settle", {"ack": workload.claim()})


def settle_and_claim(workload: AgentWorkload) -> PreparedRequest:
    workload.publish()
    held = workload.claim()
    workload.publish()
    return partial(workload.agent.post, "A/inbox/claim", {**ONE, "ack": held})


def ack(workload: AgentWorkload) -> PreparedRequest:
    workload.publish()
    return partial(try_settle, workload.agent, workload.claim()[-1], "ack")


def turn(workload: AgentWorkload) -> PreparedRequest:
    """Prepare a turn with an ack, a memory write and a publish."""
    workload.publish()
    body = {
        "ack": workload.claim()[-1:],
        "memory": [{"project": "main", "key": "last", "value": PAYLOAD}],
        "publish": [_build_event(workload.peer)],
    }
    headers = {"Idempotency-Key": secrets.token_hex(8)}
    return partial(workload.agent.post, "A/inbox/turn", body, headers=headers)


def read(workload: AgentWorkload) -> PreparedRequest:
    """Prepare the request for a full page."""
    read_page = partial(workload.agent.get, f"A/inbox?limit={PAGE}")
    workload.publish(PAGE - len(finish(read_page())["events"]))
    return read_page


def state(workload: AgentWorkload) -> PreparedRequest:
    """Fill the agent's memory, and prepare the request for its state."""
    if not finish(workload.agent.get("A/memory"))["entries"]:
        for number in range(KEYS):
            finish(put_memory(workload.agent, f"key-{number}", {"text": "x" * 100}))
    return partial(workload.agent.get, "A/state")


def token(workload: AgentWorkload) -> PreparedRequest:
    return workload.agent.request_token


def subscribe(workload: AgentWorkload) -> PreparedRequest:
    return partial(workload.agent.get, "A/subscribe")


def signed_claim(workload: AgentWorkload) -> PreparedRequest:
    workload.publish()
    return partial(workload.post_signed, "A/inbox/claim", ONE)
