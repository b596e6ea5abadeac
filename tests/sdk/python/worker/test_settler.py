"""Batches of settlements: their limits, their failures, and when they are sent."""

from __future__ import annotations

import json
from pathlib import Path
from threading import Event
from typing import Any

import pytest

from restante_agent import Ack, AttemptFailed, Delivery, Reject, Release
from restante_agent.client import run_blocking
from restante_agent.worker.journal import Position
from restante_agent.worker.settlement_queue import MAX_BATCH_BYTES
from tests.sdk.python.agents import (
    FetcherFactory,
    ManualFetcher,
    claim_requests,
    make_agent,
    make_delivery,
    running,
)
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import Reply, problem
from tests.sdk.python.fake_server import ConnectionBroken, FakeServer
from tests.support.waiting import wait_until

pytestmark = pytest.mark.usefixtures("handlers_count_as_fast")


def finish_events(run: ManualFetcher, inbox: FakeInbox, *actions: Any) -> list[str]:
    """Publish and claim one event for each action, and queue the actions."""
    ids = [inbox.publish() for _ in actions]
    claim = run.fetch()
    assert claim is not None
    deliveries = run.state.add_leases(claim)
    for delivery, action in zip(deliveries, actions, strict=True):
        run_blocking(run.settler.settle(delivery, action))
    return ids


@pytest.mark.parametrize(("count", "result"), [(1500, None), (20, "x" * 60_000)], ids=["n", "size"])
def test_batches_stay_within_the_request_limits(
    make_fetcher: FetcherFactory, inbox: FakeInbox, count: int, result: Any
) -> None:
    run = make_fetcher()
    for number in range(count):
        run_blocking(run.settler.settle(make_delivery(number), Ack(result)))
    run.fetch()
    run.send_everything()
    bodies = [body for *_, body in inbox.requests if "ack" in (body or ())]
    assert sum(len(body["ack"]) for body in bodies) == count
    assert max(len(body["ack"]) for body in bodies) <= 1000
    assert max(len(json.dumps(body)) for body in bodies) <= MAX_BATCH_BYTES


def test_journal_is_synced_once_before_a_batch_leaves(
    make_fetcher: FetcherFactory, inbox: FakeInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    run, claims_at_sync = make_fetcher(), []
    monkeypatch.setattr("os.fsync", lambda _: claims_at_sync.append(inbox.count("/claim")))
    finish_events(run, inbox, Ack(), Ack(), Ack())
    run.fetch()
    assert (claims_at_sync, inbox.count("/claim"), inbox.all_completed()) == ([1], 2, True)


def test_stale_item_affects_only_its_event(
    make_fetcher: FetcherFactory, inbox: FakeInbox, caplog: pytest.LogCaptureFixture
) -> None:
    run = make_fetcher()
    failed = AttemptFailed("c", "m", delay_seconds=600)
    ids = finish_events(run, inbox, Reject("no"), Ack(), failed, Ack())
    inbox.rows[ids[1]].generation += 1
    run.fetch()
    run.send_everything()
    assert run.state.counts == {"claimed": 4, "rejected": 1, "stale": 1, "failed": 1, "acked": 1}
    assert sum(message.startswith("Quarantined") for message in caplog.messages) == 1


@pytest.mark.parametrize("refusal", ["item", "request", "proxy", "crash"])
def test_refused_result_affects_only_its_event(
    make_fetcher: FetcherFactory, inbox: FakeInbox, refusal: str
) -> None:
    run, too_large = make_fetcher(), problem(413, "payload-too-large")
    ids = finish_events(run, inbox, Ack("good"), Ack("bad"), Ack("good"))
    settle = inbox._settle
    inbox._settle = lambda event_id, action, body: (  # type: ignore[method-assign]  # a size limit
        too_large if body.get("result") == "bad" else settle(event_id, action, body)
    )
    replies: dict[str, Reply] = {
        "request": too_large,
        "proxy": (413, {"content-type": "text/html"}, b"<html>"),
        "crash": problem(500, "internal-error"),
    }
    inbox.before = lambda _method, _path, body: replies.get(refusal) if "ack" in body else None
    run.fetch()
    run.send_everything()
    assert list(inbox.statuses().values()) == ["completed", "quarantined", "completed"]
    assert run.state.counts == {"claimed": 3, "acked": 2, "rejected": 1}
    assert run.journal.find(ids[1]) is None


def test_lost_response_is_retried_with_the_same_claim_id(
    make_fetcher: FetcherFactory, inbox: FakeInbox
) -> None:
    run = make_fetcher()
    finish_events(run, inbox, Ack(), Release(600), Reject("no"))
    following = inbox.publish()

    def lose_response(*_: object) -> None:
        inbox.after = lambda *_: None
        raise ConnectionBroken

    inbox.after = lose_response
    assert run.fetch() is None
    run.send_everything()
    assert run.once() == 1
    assert run.state.counts == {"claimed": 3, "acked": 1, "released": 1, "rejected": 1}
    lost, repeated = [body for body in claim_requests(inbox) if "resume" not in body][-2:]
    assert (lost["claim_id"], inbox.rows[following].generation) == (repeated["claim_id"], 1)
    assert inbox.count("/settle") == 1


def test_results_of_a_410_are_not_sent_again(
    make_fetcher: FetcherFactory, inbox: FakeInbox
) -> None:
    run = make_fetcher()
    finish_events(run, inbox, Ack(), Release(600))
    run.fetcher._position = Position(0, "ep_0")
    assert run.fetch() is None
    assert run.state.counts == {"claimed": 2, "acked": 1, "released": 1}
    assert run.settler.backlog == 0


def test_ack_does_not_wait_for_a_claim_that_hangs(
    server: FakeServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante_agent.worker.settlement_queue.FLUSH_SECONDS", 0.01)
    inbox, hanging, proceed, handle_request = server.inbox, Event(), Event(), server.inbox.handle
    inbox.publish()

    def hang_second_claim(method: str, path: str, *rest: Any) -> Reply:
        if path.endswith("/claim") and inbox.count("/claim"):
            hanging.set()
            proceed.wait(60)
        return handle_request(method, path, *rest)

    def handle(_: Delivery) -> None:
        inbox.rung()  # The free slot claims again.
        hanging.wait(30)

    monkeypatch.setattr(inbox, "handle", hang_second_claim)
    with running(make_agent(server, handle, tmp_path, concurrency=2)):
        wait_until(inbox.all_completed, "the event is acknowledged")
        assert inbox.count("/claim") == 1
        proceed.set()


@pytest.mark.usefixtures("polls_are_rare")
def test_idle_worker_acks_without_waiting_for_the_timer(server: FakeServer, tmp_path: Path) -> None:
    server.inbox.publish()
    with running(make_agent(server, lambda _: None, tmp_path, concurrency=2, stream=False)):
        wait_until(server.inbox.all_completed, "the event is acknowledged")
    assert server.inbox.count("/claim") == 1
