"""What a handler gets wrong costs one attempt and is named: it neither hangs nor ends the runner."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import restante_agent as sdk
from restante_agent.runtime.work import End, Pause, Settle
from tests.sdk.real_server import PROJECT, Server
from tests.sdk.test_turns import TURN
from tests.sdk.test_work import refusal, walk


class UnreadableError(Exception):
    def __str__(self) -> str:
        raise ValueError


WRONG: Any = "timeout"
ELSEWHERE = sdk.Publication(recipients=["agt_x"], project="other", payload={"type": "t"})
MISTAKES: list[tuple[Any, str]] = [
    (sdk.Turn(publish=[ELSEWHERE]), "agent:other:publish"),
    (sdk.Release(-1), "delay_seconds"),
    (sdk.Release(float("nan")), "delay_seconds"),
    (sdk.Release(error=sdk.Failure("c", "m", WRONG)), "/error/outcome"),
    (sdk.Release(error=WRONG), "AttributeError"),
    (sdk.AttemptFailed("c", outcome=WRONG), "/error/outcome"),
    (sdk.Turn(reject=WRONG), "a Reject"),
    (UnreadableError(), "UnreadableError"),
]


def test_a_mistake_is_one_failed_attempt_that_names_it(
    real_server: Server, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def handle(delivery: sdk.Delivery) -> Any:
        mistake, _ = MISTAKES[delivery.event.payload["n"]]
        if isinstance(mistake, Exception):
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
        for event, (_, named) in zip(sent, MISTAKES, strict=True):
            assert named in str(client.event(event.event_id).last_error)
    assert "error=invalid_scope" in caplog.text


@pytest.mark.parametrize(
    "error", [refusal(sdk.InsufficientScope, 403), sdk.InvalidScope("invalid_scope", "")]
)
def test_a_turn_without_a_grant_fails_unless_the_claim_has_none_either(error: Exception) -> None:
    assert walk(None, TURN, [error])[0] is End.FAILED
    end, effects, _ = walk(None, TURN, [error, error])
    assert (type(effects[-2]), effects[-1], end) == (Pause, Settle(TURN), End.ACKED)
