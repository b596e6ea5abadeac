"""An agent that plays the scenarios of the A2A compatibility kit.

The kit selects a scenario with the prefix of `messageId`. The agent reads its credentials from the
environment.
"""

from __future__ import annotations

import base64
from typing import Any

from restante_agent import Agent, Client, Delivery, Reject

FILE = {"filename": "output.txt", "mediaType": "text/plain"}
INLINE_FILE = {**FILE, "raw": base64.b64encode(b"Generated file content").decode()}


def reply_with_message(text: str, state: str = "TASK_STATE_COMPLETED") -> dict[str, Any]:
    """Return a result that sets the task's state and status message."""
    return {"a2a": {"state": state, "message": text}}


def reply_with_artifact(*parts: dict[str, Any]) -> dict[str, Any]:
    """Return a result that completes the task with one artifact."""
    return {"a2a": {"artifacts": [{"parts": list(parts)}]}}


# The first matching prefix wins.
RESULTS: dict[str, object] = {
    "tck-artifact-text": "Generated text content",
    "tck-artifact-data": {"key": "value", "count": 42},
    "tck-artifact-file-url": reply_with_artifact({**FILE, "url": "https://example.com/output.txt"}),
    "tck-artifact-file": reply_with_artifact(INLINE_FILE),
    "tck-message-response": reply_with_message("Direct message response"),
    "tck-input-required": reply_with_message("Tell me more.", "TASK_STATE_INPUT_REQUIRED"),
    "tck-reject-task": Reject("rejected"),
    "tck-stream-001": "Stream hello from TCK",
    "tck-stream-003": "Stream task lifecycle",
    "tck-stream-ordering-001": "Ordered output",
    "tck-stream-artifact-text": "Streamed text content",
    "tck-stream-artifact-file": reply_with_artifact(INLINE_FILE),
    "tck-stream-artifact-chunked": reply_with_artifact({"text": "chunk-1 "}, {"text": "chunk-2"}),
}


def handle(delivery: Delivery) -> object:
    """Return the result of the message's scenario."""
    if delivery.event.type != "a2a.request":  # The demo server's sample event.
        return None
    message_id = delivery.event.payload["message"]["messageId"]
    for prefix, result in RESULTS.items():
        if message_id.startswith(prefix):
            return result
    return reply_with_message("Hello from TCK")


if __name__ == "__main__":
    Agent(Client(), handle).run()
