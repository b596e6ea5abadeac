"""The worker with a broken stream, without a stream, and after `CursorGone`."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.sdk.python.agents import claim_requests, is_streaming, make_agent, noop_handler, running
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import problem
from tests.sdk.python.fake_server import FakeServer
from tests.support.waiting import wait_until


def test_agent_polls_without_a_stream(server: FakeServer, tmp_path: Path) -> None:
    inbox = server.inbox
    server.refuse_streams = problem(503, "overloaded", retry_after=60)
    inbox.next_poll_ms = 0
    with running(make_agent(server, noop_handler, tmp_path)):
        wait_until(lambda: inbox.count("/claim") >= 1, "the first look")
        inbox.publish()
        wait_until(inbox.all_completed, "found by polling")
    assert server.streams_opened == 0


@pytest.mark.usefixtures("polls_are_rare")
def test_stream_reopens_after_reconnect_frame_and_after_silence(
    live_inbox: FakeInbox, server: FakeServer, tmp_path: Path
) -> None:
    server.heartbeat_seconds = 0.2
    with running(make_agent(server, noop_handler, tmp_path)):
        wait_until(lambda: is_streaming(server), "open")
        server.say("reconnect", reason="shutdown", retry_after_ms=10)
        wait_until(lambda: server.streams_opened == 2, "opened again")
        server.silent = True
        wait_until(lambda: server.streams_opened >= 3, "a silent stream is given up")
        server.silent = False
        live_inbox.publish()
        wait_until(live_inbox.all_completed, "rung again")


def test_reconnecting_after_a_server_restart_adds_nothing_to_the_log(
    server: FakeServer, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("DEBUG", "restante_agent")
    with running(make_agent(server, noop_handler, tmp_path)):
        wait_until(lambda: is_streaming(server), "open")
        server.refuse_streams = problem(503, "overloaded")
        server.say("reconnect", reason="shutdown", retry_after_ms=10)
        wait_until(lambda: "Stream lost" in caplog.text, "a refused stream")
        server.refuse_streams = None
        wait_until(lambda: caplog.text.count("Stream is ready") >= 2, "opened again")
    shown = [r.message for r in caplog.records if r.module == "stream" and r.levelname != "DEBUG"]
    assert shown == ["Stream is ready head=0 claimable=0"]


def test_revoked_stream_fetches_a_new_token(server: FakeServer, tmp_path: Path) -> None:
    with running(make_agent(server, noop_handler, tmp_path)):
        wait_until(lambda: is_streaming(server), "open")
        assert server.inbox.tokens_issued == 1
        server.say("revoked")
        wait_until(lambda: server.streams_opened == 2, "opened again")
        assert server.inbox.tokens_issued == 2


@pytest.mark.parametrize("has_state", [True, False])
def test_cursor_gone_calls_recovery_and_discards_the_cursor(
    server: FakeServer, tmp_path: Path, *, has_state: bool
) -> None:
    inbox, recovered = server.inbox, []
    inbox.has_state = has_state
    inbox.publish()
    with running(make_agent(server, noop_handler, tmp_path)):
        wait_until(lambda: is_streaming(server), "open")
        wait_until(inbox.all_completed, "worked")
        inbox.publish()
        wait_until(inbox.all_completed, "worked")
        # An empty claim after the frame for event 2 saves the position.
        wait_until(lambda: any(b.get("after_cursor") == 2 for b in claim_requests(inbox)), "kept")
    with inbox.lock:
        inbox.epoch = "ep_2"
        inbox.requests.clear()
        inbox.publish()
    agent = make_agent(
        server,
        noop_handler,
        tmp_path,
        recovery=lambda gone, state: recovered.append((gone, state)),
    )
    assert agent.run(until_empty=True).acked == 1
    ((gone, state),) = recovered
    assert (gone.reason, gone.epoch) == ("epoch", "ep_2")
    assert (state is not None) is has_state
    assert inbox.count("/state") == 1
    epochs = [body.get("epoch") for body in claim_requests(inbox)]
    assert epochs[0] == "ep_1"
    assert set(epochs[1:]) == {"ep_2"}
