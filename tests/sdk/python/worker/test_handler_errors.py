"""A handler's mistake fails one attempt with a clear error, and the worker continues."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import restante_agent as sdk
from tests.sdk.python.real_server import PROJECT, SdkServer


class UnreadableError(Exception):
    def __str__(self) -> str:
        raise ValueError


INVALID: Any = "timeout"
FORBIDDEN_PUBLICATION = sdk.Publication(
    recipients=["agt_x"], project="other", payload={"type": "t"}
)
MISTAKES: list[tuple[Any, str]] = [
    (sdk.Turn(publish=[FORBIDDEN_PUBLICATION]), "agent:other:publish"),
    (sdk.Release(-1), "delay_seconds"),
    (sdk.Release(float("nan")), "delay_seconds"),
    (sdk.AttemptFailed("c", outcome=INVALID), "/error/outcome"),
    (sdk.Turn(reject=INVALID), "a Reject"),
    (UnreadableError(), "UnreadableError"),
]


def test_handler_mistake_fails_one_attempt_and_is_named(
    real_server: SdkServer, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def handle(delivery: sdk.Delivery) -> Any:
        mistake, _ = MISTAKES[delivery.event.payload["n"]]
        if isinstance(mistake, BaseException):
            raise mistake
        return mistake

    account = real_server.agent()
    once: dict[str, Any] = {
        "recipients": [account.client_id],
        "project": PROJECT,
        "max_attempts": 1,
    }
    with account.client() as client:
        sent = [
            client.publish(sdk.Publication(payload={"type": "t", "n": n}, **once)).events[0]
            for n in range(len(MISTAKES))
        ]
        summary = sdk.Agent(client, handle, state_dir=tmp_path).run(until_empty=True)
        assert summary.claimed == summary.failed == len(MISTAKES)
        for event, (_, expected) in zip(sent, MISTAKES, strict=True):
            assert expected in str(client.events.get(event.event_id).last_error)
    assert "[invalid_scope]" in caplog.text
