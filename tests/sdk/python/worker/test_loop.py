"""`Agent` against a fake server on a real socket: claim, renew, handle and settle."""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Any

import pytest

from restante_agent import Ack, AskFailed, AttemptFailed, Delivery, Reject, Release
from restante_agent.types import FailureOutcome, StopReason
from tests.sdk.python.agents import (
    LONG_LEASE_SECONDS,
    is_streaming,
    make_agent,
    noop_handler,
    running,
)
from tests.sdk.python.fake_responses import Reply, problem
from tests.sdk.python.fake_server import ConnectionBroken, FakeServer
from tests.support.waiting import wait_until

pytestmark = pytest.mark.quick


@pytest.mark.usefixtures("polls_are_rare")
def test_idle_agent_handles_a_published_event(server: FakeServer, tmp_path: Path) -> None:
    inbox, seen = server.inbox, []

    def handle(delivery: Delivery) -> dict[str, Any]:
        seen.append((delivery.event.payload, delivery.generation, delivery.fence))
        assert 0 < delivery.lease_remaining_ms <= 60_000
        return {"done": delivery.event.payload["n"]}

    with running(make_agent(server, handle, tmp_path)) as run:
        wait_until(lambda: is_streaming(server), "the stream is open")
        wait_until(lambda: inbox.count("/claim") >= 1, "the first look")
        first = inbox.publish(ordering_key="k")
        wait_until(lambda: inbox.rows[first].status == "completed", "acked")
        assert run.stop().acked == 1
    assert seen == [({"n": 1}, 1, 1)]
    assert inbox.rows[first].result == {"done": 1}
    left = [t for t in threading.enumerate() if t.name == "restante"]
    assert left == []


def test_backlog_is_handled_in_key_order(server: FakeServer, tmp_path: Path) -> None:
    inbox, seen = server.inbox, []
    for number in range(12):
        inbox.publish({"n": number}, ordering_key=f"k{number % 3}")
    agent = make_agent(server, lambda d: seen.append(d.event.payload["n"]), tmp_path, concurrency=4)
    summary = agent.run(until_empty=True)
    assert summary.acked == 12
    assert inbox.all_completed()
    for key in range(3):
        assert [n for n in seen if n % 3 == key] == sorted(n for n in seen if n % 3 == key)


@pytest.mark.usefixtures("renewals_start_early")
def test_lease_is_renewed_while_the_handler_runs(server: FakeServer, tmp_path: Path) -> None:
    inbox = server.inbox
    event_id = inbox.publish()

    def handle(delivery: Delivery) -> None:
        delivery.report({"step": 1})
        wait_until(lambda: inbox.rows[event_id].effects.count("renew") >= 4, "renewals")
        assert not delivery.stopped

    summary = make_agent(server, handle, tmp_path, lease_seconds=LONG_LEASE_SECONDS).run(
        until_empty=True
    )
    assert summary.acked == 1
    assert inbox.rows[event_id].generation == 1
    renewals = [body for _, path, _, body in inbox.requests if path.endswith("/renew")]
    assert renewals[0]["progress"] == {"step": 1}
    assert "progress" not in renewals[1]


@pytest.mark.usefixtures("renewals_start_early")
def test_rejected_renewal_stops_the_handler_and_settles_nothing(
    server: FakeServer, tmp_path: Path
) -> None:
    inbox, stopped = server.inbox, []
    event_id = inbox.publish()

    def before(method: str, path: str, body: Any) -> Reply | None:
        if path.endswith("/renew"):
            inbox.rows[event_id].generation += 1
        return None

    inbox.before = before

    def handle(delivery: Delivery) -> None:
        if delivery.wait_stopped(10):
            stopped.append(delivery.stop_reason)

    with running(make_agent(server, handle, tmp_path, lease_seconds=LONG_LEASE_SECONDS)) as run:
        wait_until(lambda: stopped, "the handler is told")
        summary = run.stop()
    assert stopped[0] is StopReason.LEASE_LOST
    assert summary.stopped >= 1
    assert "ack" not in inbox.rows[event_id].effects


@pytest.mark.usefixtures("renewals_start_early")
def test_cancel_request_stops_the_handler_and_releases_the_event(
    server: FakeServer, tmp_path: Path
) -> None:
    inbox = server.inbox
    event_id = inbox.publish(cancel_requested=True)

    def handle(delivery: Delivery) -> None:
        delivery.wait_stopped(10)
        assert delivery.stop_reason is StopReason.CANCEL_REQUESTED
        delivery.raise_if_stopped()

    with running(make_agent(server, handle, tmp_path, lease_seconds=LONG_LEASE_SECONDS)):
        wait_until(lambda: "release" in inbox.rows[event_id].effects, "released")
    assert inbox.rows[event_id].last_error is None


@pytest.mark.parametrize(
    ("result", "status", "error"),
    [
        (None, "completed", None),
        (Ack({"a": 1}), "completed", None),
        (Release(delay_seconds=600), "pending", None),
        (Reject("never"), "quarantined", None),
        (ValueError("odd"), "pending", ("ValueError", "odd", "failed")),
        (SystemExit(3), "pending", ("SystemExit", "3", "failed")),
        (
            AttemptFailed("upstream", "down", outcome=FailureOutcome.NONE, delay_seconds=600),
            "pending",
            ("upstream", "down", "none"),
        ),
        (AttemptFailed("upstream", "down"), "pending", ("upstream", "down", "failed")),
        ("text", "completed", None),
    ],
)
def test_handler_outcomes_reach_the_server(
    server: FakeServer, tmp_path: Path, result: Any, status: str, error: Any
) -> None:
    inbox = server.inbox
    event_id = inbox.publish(max_attempts=1 if status == "never" else 5)

    def handle(delivery: Delivery) -> Any:
        if delivery.event.attempts > 1:
            return Release(delay_seconds=600)
        if isinstance(result, BaseException):
            raise result
        return result

    make_agent(server, handle, tmp_path).run(until_empty=True)
    row = inbox.rows[event_id]
    assert row.status == status
    if error is None:
        assert row.last_error is None
    else:
        assert row.last_error["code"] == error[0]
        assert row.last_error["outcome"] == error[2]
        assert error[1] is None or row.last_error["message"] == error[1]


def test_error_caused_by_the_loop_limit_rejects_the_event(
    server: FakeServer, tmp_path: Path
) -> None:
    event_id = server.inbox.publish()

    def handle(_: Delivery) -> None:
        raise RuntimeError from AskFailed("unroutable", "loop", event_id=None)

    make_agent(server, handle, tmp_path).run(until_empty=True)
    assert server.inbox.rows[event_id].status == "quarantined"


def test_last_failed_attempt_is_logged_as_quarantined(
    server: FakeServer, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    last = server.inbox.publish(max_attempts=1)
    again = server.inbox.publish(max_attempts=5)

    def fail(delivery: Delivery) -> Release:
        return AttemptFailed("odd", "it fails", delay_seconds=600)

    make_agent(server, fail, tmp_path).run(until_empty=True)
    assert [server.inbox.rows[one].status for one in (last, again)] == ["quarantined", "pending"]
    messages = [r.getMessage() for r in caplog.records if r.getMessage().startswith("Quarantined")]
    assert len(messages) == 1
    assert f"event_id={last} attempts=1" in messages[0]


def test_lost_ack_does_not_run_the_handler_twice(server: FakeServer, tmp_path: Path) -> None:
    inbox, worked = server.inbox, []
    event_id = inbox.publish()

    def before(method: str, path: str, body: Any) -> Reply | None:
        return (
            problem(422, "validation-error")
            if path.endswith("/ack") or "ack" in (body or {})
            else None
        )

    def work(delivery: Delivery) -> dict[str, int]:
        worked.append(1)
        return {"n": 9}

    def never(delivery: Delivery) -> None:
        worked.append(2)

    inbox.before = before  # The ack never reaches the server.
    agent = make_agent(server, work, tmp_path, lease_seconds=1)
    with running(agent):
        wait_until(lambda: worked, "worked once")
        wait_until(lambda: inbox.count("/ack") >= 1, "tried")
    inbox.before = lambda *_: None
    wait_until(lambda: len(inbox._claimable()) == 1, "the lease is over")
    summary = make_agent(server, never, tmp_path).run(until_empty=True)
    assert summary.known == 1
    assert worked == [1]
    assert inbox.rows[event_id].result == {"n": 9}
    assert inbox.rows[event_id].generation == 2


def test_stale_ack_is_counted_not_raised(server: FakeServer, tmp_path: Path) -> None:
    inbox = server.inbox
    event_id = inbox.publish()

    def handle(delivery: Delivery) -> None:
        with inbox.lock:  # Another worker has claimed and completed the event.
            inbox.rows[event_id].generation += 1
            inbox.rows[event_id].status = "completed"

    assert make_agent(server, handle, tmp_path).run(until_empty=True).stale == 1


def test_claim_with_lost_response_is_repeated(server: FakeServer, tmp_path: Path) -> None:
    inbox, lost = server.inbox, []
    event_id = inbox.publish()

    def after(method: str, path: str, reply: Reply) -> Reply | None:
        if path.endswith("/claim") and not lost:
            lost.append(path)
            raise ConnectionBroken
        return None

    inbox.after = after
    assert make_agent(server, noop_handler, tmp_path).run(until_empty=True).acked == 1
    assert inbox.rows[event_id].generation == 1
    ids = [body["claim_id"] for _, path, _, body in inbox.requests if path.endswith("/claim")]
    assert ids[0] == ids[1]
