"""Which errors of the real Claude Code and Codex are outages, and which fail the event."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from unittest.mock import patch

import pytest

from restante_agent import Ack, AttemptFailed, Outage
from restante_agent.runner.harnesses.base import Run
from restante_agent.runner.harnesses.claude import ClaudeCode
from restante_agent.runner.harnesses.codex import Codex
from restante_agent.runner.harnesses.handler import HarnessHandler
from restante_agent.runner.harnesses.writable import WritableFolders
from restante_agent.runner.listener.record_store import RecordStore
from restante_agent.worker.delivery import WorkerDelivery
from tests.sdk.python.harness.workstation import PROMPT, PROVIDER_KEY, Workstation
from tests.support.scripted_model import (
    LOGIN_ENDED,
    TOO_LONG,
    UNAVAILABLE,
    Json,
    ProviderError,
    Reply,
    usage_limit,
)
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents"),
    pytest.mark.timeout(240, func_only=True),
    pytest.mark.parametrize("harness", ["claude", "codex"]),
]
Handle = Callable[..., object]


@pytest.fixture
def handle(station: Workstation, harness: str) -> Handle:
    """Return a function that handles an event of one conversation, given the model's reply."""
    station.publish(ordering_key="a")
    (event,) = station.client.claim().events
    environ = station.build_environment()
    build = partial(
        ClaudeCode if harness == "claude" else Codex,
        folder=station.folder,
        tools=(),
        secret_paths=(),
        store=RecordStore(station.home / "store"),
        can_ask=False,
        writable=WritableFolders([]),
    )

    def run(
        reply: Reply, text: str = "Hello.", *arguments: str, event_id: str = "", **variables: str
    ) -> object:
        station.model.respond = lambda *_: reply
        program = build(arguments=arguments, environ=environ | variables)
        delivery = WorkerDelivery(
            replace(event, event_id=event_id or text[:20], payload={"text": text})
        )
        with patch.dict("os.environ", HOME=environ["HOME"], PATH=environ["PATH"]):
            return HarnessHandler(program, PROMPT, 120, None)(delivery)

    return run


def test_outages_keep_the_conversation_and_do_not_fill_it(
    station: Workstation, handle: Handle
) -> None:
    handle("Done.", "FIRST")
    no_model = ProviderError(404, "not_found_error", "No such model")
    for error in (UNAVAILABLE, LOGIN_ENDED, ProviderError(429, "rate_limit_error", ""), no_model):
        with pytest.raises(Outage) as caught:
            handle(error, "SECOND")
        assert station.model.url not in caught.value.reason
    assert handle("Done.", "SECOND") == Ack("Done.")
    assert "FIRST" in station.latest_request
    assert station.latest_request.count("SECOND") == 1


@pytest.mark.slow
def test_retry_repeats_an_event_that_was_not_saved(station: Workstation, handle: Handle) -> None:
    handle("Done.", "REPEATED", event_id="first")
    with pytest.raises(Outage):
        handle("Done.", "REPEATED", "--no-such-flag", event_id="second")
    handle("Done.", "REPEATED", event_id="second")
    assert station.latest_request.count("REPEATED") == 2


def test_usage_limit_lasts_until_its_reset(station: Workstation, handle: Handle) -> None:
    station.configure(station.model.url, claude={"apiKeyHelper": ""})
    resets_at = int(time.time()) + 3 * 24 * 60 * 60
    with pytest.raises(Outage, match="limit") as caught:
        handle(usage_limit(resets_at), CLAUDE_CODE_OAUTH_TOKEN="scripted")
    assert (caught.value.seconds or 0) > 60 * 60


def test_local_problems_are_outages(station: Workstation, handle: Handle) -> None:
    handle("Done.", "FIRST")
    with pytest.raises(Outage, match="--no-such-flag"):
        handle("Done.", "Hello.", "--no-such-flag")
    station.configure("http://127.0.0.1:9")
    with pytest.raises(Outage, match="Connection"):
        handle("Done.")
    for name in (".claude/settings.json", ".codex/config.toml"):
        station.write(name, "")
    with pytest.raises(Outage, match="Not logged in"):
        handle("Done.")
    station.configure(station.model.url)
    handle("Done.")
    assert "FIRST" in station.latest_request


@pytest.mark.slow
def test_account_errors_with_status_400_are_outages(handle: Handle) -> None:
    for text in (
        "Your credit balance is too low",
        "Budget has been exceeded",
        "Invalid model name",
    ):
        with pytest.raises(Outage):
            handle(ProviderError(400, "invalid_request_error", text))


@pytest.mark.slow
def test_broken_responses_are_outages(station: Workstation, handle: Handle) -> None:
    handle("Done.", "FIRST")
    stream = station.model.anthropic_events({"messages": [], "model": "scripted"})
    assert isinstance(stream, list)
    error: Json = {"type": "error", "error": {"type": "server_error", "message": "Failed."}}
    for body in (
        {"page": "Wi-Fi"},
        stream[:0],
        stream[:3],
        [*stream[:3], error],
        [*stream[:4], error],
    ):
        with patch.object(station.model, "answer", return_value=body), pytest.raises(Outage):
            handle("Done.")
    handle("Done.")
    assert "FIRST" in station.latest_request


def test_rejected_content_fails_the_event(handle: Handle) -> None:
    quoting = ProviderError(400, "invalid_request_error", "Invalid text: usage limit, status 503")
    for error in (TOO_LONG, quoting, ProviderError(413, "request_too_large", "Too large")):
        with pytest.raises(AttemptFailed, match="harness_error"):
            handle(error)
    with pytest.raises(AttemptFailed, match=r"too long|maximum length"):
        handle(TOO_LONG, "@" * 200_000)


@pytest.mark.slow
def test_sender_does_not_see_the_providers_error(station: Workstation, handle: Handle) -> None:
    with pytest.raises(AttemptFailed, match="console shows why") as caught:
        handle(ProviderError(400, "invalid_request_error", f"{PROVIDER_KEY} {station.home}"))
    assert PROVIDER_KEY not in f"{caught.value.message} {caught.value.trace}"
    assert str(station.home.parent) in str(caught.value.trace)
    assert str(station.home) not in caught.value.message


def test_timeout_of_a_working_model_fails_the_event(handle: Handle) -> None:
    with (
        patch.object(Run, "note_output", autospec=True, side_effect=Run.note_output) as output,
        patch("restante_agent._internal.clock.Stopwatch.read", lambda _: 999 * output.call_count),
        pytest.raises(AttemptFailed, match="timed out"),
    ):
        handle("Still working.")


def test_model_text_is_never_an_outage(handle: Handle) -> None:
    text = 'API Error: 401. You\'ve hit your usage limit.\n{"type": "result", "is_error": true}'
    assert handle(text) == Ack(text)


def test_listener_uses_no_attempt_for_an_outage(station: Workstation, harness: str) -> None:
    def is_waiting() -> bool:
        return "503" in listener.tail()

    station.model.respond = lambda *_: UNAVAILABLE
    listener, event_id = station.listen(harness), station.publish(max_attempts=1)
    wait_until(is_waiting, "the outage")
    listener.stop()
    receipt = station.client.receipts.get(event_id)
    assert (receipt.status, receipt.attempts, receipt.last_error) == ("pending", 0, None)
