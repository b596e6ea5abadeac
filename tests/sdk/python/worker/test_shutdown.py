"""Stopping a worker, and starting one after a crash."""

from __future__ import annotations

import sqlite3
from pathlib import Path
from threading import Event
from typing import Any

import pytest

from restante_agent import Agent, Client, Delivery, NotFound
from restante_agent.types import StopReason
from tests.sdk.python.agents import claim_requests, make_agent, noop_handler, running
from tests.sdk.python.fake_responses import AGENT, SECRET, Reply, problem
from tests.sdk.python.fake_server import FakeServer


def test_inherited_lease_is_released_as_a_failed_attempt(
    server: FakeServer, tmp_path: Path
) -> None:
    inbox, names = server.inbox, []
    started, known = inbox.publish(), inbox.publish()

    def handle(delivery: Delivery) -> dict[str, int]:
        names.append(claim_requests(inbox)[0]["consumer"])
        return {"n": 1}

    make_agent(server, handle, tmp_path).run(until_empty=True)
    with (
        inbox.lock
    ):  # Simulate a crash with one event in progress and one completed but not acknowledged.
        for row in inbox.rows.values():
            row.status, row.deadline, row.consumer = "claimed", inbox.now() + 60, names[0]
        agent = make_agent(server, handle, tmp_path)
        record = agent.state_dir / "record.sqlite3"
    with sqlite3.connect(record) as db:
        db.execute("DELETE FROM finished WHERE event_id = ?", (started,))
    db.close()
    agent.run(until_empty=True)
    assert inbox.all_completed()
    assert inbox.rows[started].last_error["code"] == "consumer_lost"
    assert inbox.rows[started].last_error["outcome"] == "unknown"
    assert inbox.rows[started].generation == 2
    assert inbox.rows[known].generation == 1


def test_renamed_worker_recovers_the_leases_of_its_predecessor(
    server: FakeServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    inbox, agent = server.inbox, make_agent(server, noop_handler, tmp_path)

    def run_on(host: str) -> str:
        monkeypatch.setattr("socket.gethostname", lambda: host)
        agent.run(until_empty=True)
        return claim_requests(inbox)[-1]["consumer"]

    name = run_on("first")
    row = inbox.rows[inbox.publish()]
    Client(server.url, AGENT, SECRET).claim(consumer=name, lease_seconds=3600)
    inbox.before = lambda _, path, __: problem(404, "not-found") if "/claims" in path else None
    with pytest.raises(NotFound):
        run_on("second")
    inbox.before = lambda *_: None
    assert run_on("third").startswith("third-")
    assert (row.status, row.last_error["code"]) == ("completed", "consumer_lost")
    inbox.requests.clear()
    run_on("third")
    assert inbox.count("/claims") == 1, "the earlier name is forgotten"


def test_inherited_result_that_is_refused_does_not_block_startup(
    server: FakeServer, tmp_path: Path
) -> None:
    """The journal holds a result that the server refuses."""
    inbox = server.inbox
    event_id = inbox.publish()

    def before(method: str, path: str, body: Any) -> Reply | None:
        return problem(400, "malformed-json") if body and body.get("result") else None

    summary = make_agent(server, lambda _: {"a": 1}, tmp_path).run(until_empty=True)
    assert (summary.acked, inbox.rows[event_id].result) == (1, {"a": 1})
    inbox.before = before
    agent = make_agent(server, noop_handler, tmp_path)
    inbox.rows[event_id].status = "claimed"
    inbox.rows[event_id].deadline = inbox.now() + 60
    agent.run(until_empty=True)
    assert (inbox.rows[event_id].status, inbox.rows[event_id].result) == ("quarantined", {"a": 1})


def test_stop_lets_the_handler_finish_and_claims_no_more(
    server: FakeServer, tmp_path: Path
) -> None:
    inbox, started, proceed = server.inbox, Event(), Event()
    first, second = inbox.publish(), inbox.publish()

    def handle(delivery: Delivery) -> None:
        started.set()
        proceed.wait(30)

    with running(make_agent(server, handle, tmp_path)) as run:
        assert started.wait(30)
        run.agent.stop()
        proceed.set()
        assert run.stop().acked == 1
    assert (inbox.rows[first].status, inbox.rows[second].status) == ("completed", "pending")


def test_second_stop_releases_held_events(server: FakeServer, tmp_path: Path) -> None:
    inbox, started = server.inbox, Event()
    event_id = inbox.publish()

    def handle(delivery: Delivery) -> None:
        started.set()
        delivery.wait_stopped(30)
        assert delivery.stop_reason is StopReason.SHUTDOWN

    with running(make_agent(server, handle, tmp_path, drain_seconds=600)) as run:
        assert started.wait(30)
        run.agent.stop()
        run.stop()
    row = inbox.rows[event_id]
    assert row.status == "pending"
    assert row.event["attempts"] == 0
    assert row.last_error is None


def test_lease_of_a_stuck_handler_is_released_at_shutdown(
    server: FakeServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    inbox, started, never = server.inbox, Event(), Event()
    event_id = inbox.publish()

    def handle(delivery: Delivery) -> None:
        started.set()
        never.wait(30)

    agent = make_agent(server, handle, tmp_path, drain_seconds=0.1)
    monkeypatch.setattr("restante_agent.worker.loop.STOP_GRACE_SECONDS", 0.2)
    with running(agent) as run:
        assert started.wait(30)
        run.stop()
        assert inbox.rows[event_id].status == "pending"
        assert inbox.count("/inbox/release") == 2  # The first was sent at the start.
        never.set()


def test_unknown_agent_ends_the_run_with_an_error(server: FakeServer, tmp_path: Path) -> None:
    client = Client(server.url, AGENT, SECRET, agent_id="agt_other")
    with pytest.raises(NotFound):
        Agent(client, noop_handler, state_dir=tmp_path).run(handle_signals=False)
