"""Test a relay with real threads, against an endpoint whose requests end when the test says so."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from threading import Event
from typing import Any

import pytest

from restante.callbacks.delivery.capacity import Capacity
from restante.egress.errors import CallFailed, FailureCause
from restante.storage.clock import database_now
from restante_server.jobs.callbacks import WebhookJob, start_threads
from tests.blueprints.support.callbacks import http, right
from tests.restante.callbacks.fakes import VERBS, Hooks
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import make_tenant, pass_time
from tests.support.waiting import wait_until


class SlowEndpoint:
    """Events are numbered from 1. A challenge times out while all `threads` are busy."""

    def __init__(self, database: TestDatabase) -> None:
        self.threads, self.unanswered_challenges = 100, 0
        self.started: list[int] = []
        self.working: set[int] = set()
        self.times_out: set[int] = set()
        self.gates = {number: Event() for number in range(1, 20)}
        self.event_ids: list[bytes] = []
        self.hooks, self.inbox = Hooks(database), make_tenant(database).agent(verbs=VERBS)
        self.callback = self.hooks.active(self.inbox, timeout_seconds=600)
        self.hooks.receiver.answering = self._respond
        self.relay = self.hooks.relay()
        self.relay.start_tasks = start_threads
        self.job = WebhookJob(self.relay)
        self.job.pause_seconds = 0.02

    def publish(self, count: int = 1) -> None:
        events = self.inbox.publish_many([self.inbox.publication() for _ in range(count)])
        self.event_ids += [event.event_id for event in events]

    def read(self, number: int) -> tuple[str, int]:
        event = self.inbox.read(self.event_ids[number - 1])
        return event["status"], event["attempts"]

    def wait_for_start(self, number: int) -> None:
        wait_until(lambda: number in self.working, f"the request for event {number}")

    def complete(self, number: int) -> None:
        self.gates[number].set()
        wait_until(lambda: self.read(number) == ("completed", 1), f"event {number} to complete")

    def pass_time(self, seconds: float) -> None:
        pass_time(self.inbox.database, seconds)
        self.hooks.clock.now += seconds
        self.inbox.run_due()

    def _respond(self, body: dict[str, Any]) -> bytes:
        if "challenge" in body:
            if len(self.working) < self.threads:
                return right()(body)
            self.unanswered_challenges += 1
            raise CallFailed(FailureCause.TIMEOUT, "all threads are busy")
        self.started.append(number := body["sequence_number"])
        if number in self.times_out:
            self.times_out.remove(number)
            raise CallFailed(FailureCause.TIMEOUT, "the handler hangs")
        self.working.add(number)
        assert self.gates[number].wait(120)
        self.working.remove(number)
        return http(b"")


@pytest.fixture
def endpoint(database: TestDatabase, monkeypatch: pytest.MonkeyPatch) -> Iterator[SlowEndpoint]:
    for name in ("SLOW_SECONDS", "POLL_SECONDS", "HEAD_START_SECONDS"):
        monkeypatch.setattr(f"restante.callbacks.delivery.window.{name}", 0.02)
    endpoint = SlowEndpoint(database)
    yield endpoint
    for gate in endpoint.gates.values():
        gate.set()
    endpoint.job.stop()


@pytest.mark.all_databases
def test_slow_request_keeps_its_leases_and_holds_back_no_other_event(
    endpoint: SlowEndpoint,
) -> None:
    def is_renewed() -> bool:
        remaining = endpoint.hooks.row(endpoint.callback).due_at - endpoint.inbox.run(database_now)
        return bool(remaining > timedelta(seconds=40))

    endpoint.publish()
    endpoint.job.start()
    endpoint.wait_for_start(1)
    for _ in range(5):
        endpoint.pass_time(20)
        wait_until(is_renewed, "the renewal")
    endpoint.publish()
    endpoint.complete(2)
    endpoint.complete(1)
    assert endpoint.started == [1, 2]


def test_slow_requests_overlap_up_to_max_in_flight(endpoint: SlowEndpoint) -> None:
    endpoint.publish(11)
    endpoint.job.start()
    wait_until(lambda: len(endpoint.working) == 10, "ten open requests")
    assert endpoint.read(11) == ("pending", 0)
    endpoint.complete(3)
    endpoint.complete(11)


def test_endpoint_with_one_thread_gets_one_slow_request_at_a_time(endpoint: SlowEndpoint) -> None:
    endpoint.threads = 0  # A challenge that overtakes a delivery is not answered either.
    endpoint.publish(3)
    endpoint.job.start()
    for number in (1, 2):
        endpoint.wait_for_start(number)
        wait_until(lambda n=number: endpoint.unanswered_challenges == n, "a challenge")  # type: ignore[misc]  # mypy cannot infer a lambda with a default.
        assert endpoint.read(number + 1) == ("pending", 0)
        endpoint.complete(number)
    endpoint.complete(3)


def test_new_event_passes_a_retry_that_hangs_but_another_such_retry_waits(
    endpoint: SlowEndpoint,
) -> None:
    endpoint.times_out = {1, 2}
    endpoint.publish(2)
    for _ in range(2):
        assert endpoint.hooks.pass_once() == 1
        endpoint.pass_time(60)
    endpoint.job.start()
    endpoint.wait_for_start(1)
    endpoint.publish()
    endpoint.complete(3)
    assert endpoint.read(2) == ("pending", 0)
    endpoint.complete(1)
    endpoint.pass_time(2)
    endpoint.complete(2)


def test_stop_hands_an_open_request_to_the_next_relay_without_an_attempt(
    endpoint: SlowEndpoint,
) -> None:
    endpoint.publish()
    endpoint.job.start()
    endpoint.wait_for_start(1)
    endpoint.job.request_stop()
    endpoint.pass_time(3)
    endpoint.job.stop()
    assert (endpoint.read(1), endpoint.working) == (("pending", 0), {1})
    endpoint.pass_time(2)
    assert len(endpoint.hooks.relay().acquire_leases(Capacity()).leases) == 1
    assert endpoint.hooks.attempts(endpoint.callback) == [("failed", None)]
    assert endpoint.hooks.row(endpoint.callback).failures == 0
    endpoint.gates[1].set()
    wait_until(lambda: len(endpoint.hooks.attempts(endpoint.callback)) == 2, "the late response")
    assert endpoint.read(1) == ("pending", 0)


def test_stop_still_settles_a_request_that_ends_in_time(endpoint: SlowEndpoint) -> None:
    endpoint.publish()
    endpoint.job.start()
    endpoint.wait_for_start(1)
    endpoint.job.request_stop()
    endpoint.complete(1)
