"""Publish events to an agent on a real server, and read how they ended."""

from __future__ import annotations

from typing import Any

import restante_agent as sdk
from tests.sdk.python.real_server import PROJECT

INVALID, TOO_LARGE = "result_invalid", "result_too_large"


def publish_to_self(client: sdk.Client, count: int = 1, **payload: Any) -> list[str]:
    publications = [
        sdk.Publication(
            recipients=[client.agent_id], project=PROJECT, payload={"type": "t", "n": n, **payload}
        )
        for n in range(count)
    ]
    return [event.event_id for event in client.publish_many(publications).events]


def read_outcome(client: sdk.Client, event_id: str) -> Any:
    """Return the stored result, or the code at the start of the reason for the rejection."""
    receipt = client.receipts.get(event_id)
    if receipt.status == "completed":
        return receipt.result
    assert (receipt.status, receipt.attempts) == ("quarantined", 1)
    assert receipt.last_error is not None
    assert "this endpoint" not in receipt.last_error["message"], "it names the result's own limit"
    return receipt.last_error["message"].partition(":")[0]
