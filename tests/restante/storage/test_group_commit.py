"""Tests for the queues of `GroupCommitter`, with a database that only calls the operation."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pytest

from restante.errors import NotFound, OutcomeUnknown, Overloaded
from restante.storage import group_commit
from restante.storage.group_commit import (
    MAX_GROUP_REQUESTS,
    MAX_GROUP_SIZE,
    GroupCommitter,
    Postponed,
)
from tests.support.waiting import wait_until

pytestmark = pytest.mark.quick

TIMEOUT_SECONDS = 20


class Requests:
    """Sends named requests from threads, and records the groups in which they ran.

    A request's name decides what it does. `slow` blocks its group until `finish`. `invalid` is
    rejected. A name that starts with `locked` is postponed, and then blocks until `finish`.
    """

    def __init__(self) -> None:
        database: Any = self
        self.committer = GroupCommitter(database)
        self.groups: list[list[str]] = []
        self.outcomes: dict[str, Any] = {}
        self.group_error: BaseException | None = None
        self._gate = threading.Event()
        self._threads: list[threading.Thread] = []

    def run(self, work: Callable[[Any], Any], *, delivery: bool, wait: bool = True) -> Any:
        """Stand in for `Database.run`. The session is just the `wait` flag."""
        return work(wait)

    def operation(self, waits: Any, names: Sequence[str]) -> list[Any]:
        self.groups.append(list(names))
        if "slow" in names or (waits and names[0].startswith("locked")):
            assert self._gate.wait(TIMEOUT_SECONDS)
        if len(names) > 1 and self.group_error is not None:
            raise self.group_error
        return [self._get_outcome(name, waits=waits) for name in names]

    @staticmethod
    def _get_outcome(name: str, *, waits: bool) -> Any:
        if name.startswith("locked") and not waits:
            return Postponed(b"inbox")
        if name == "invalid":
            return NotFound()
        return None if name.startswith("none") else name.upper()

    def send(self, name: str, size: int = 1) -> None:
        def request() -> None:
            try:
                self.outcomes[name] = self.committer.run(self.operation, name, size)
            except BaseException as error:  # noqa: BLE001 - The test inspects it.
                self.outcomes[name] = error

        self._threads.append(threading.Thread(target=request, daemon=True))
        self._threads[-1].start()

    def start_slow_group(self) -> None:
        self.send("slow")
        wait_until(lambda: self.groups == [["slow"]], "the slow group runs")

    def enqueue(self, *names: str, size: int = 1, inbox: bytes | None = None) -> None:
        queue = self.committer._queues[self.operation, inbox, None]
        for name in names:
            before = len(queue)
            self.send(name, size)
            wait_until(lambda before=before: len(queue) > before, "the request is queued")

    def wait_for(self, name: str) -> Any:
        wait_until(lambda: name in self.outcomes, f"{name} has an outcome")
        return self.outcomes[name]

    def finish(self) -> None:
        self._gate.set()
        for thread in self._threads:
            thread.join(TIMEOUT_SECONDS)
            assert not thread.is_alive()


@pytest.fixture
def requests(monkeypatch: pytest.MonkeyPatch) -> Iterator[Requests]:
    monkeypatch.setattr(group_commit, "MAX_QUEUE_SECONDS", TIMEOUT_SECONDS)
    requests = Requests()
    yield requests
    requests.finish()
    assert requests.committer._queues == {}


def test_lone_request_runs_at_once(requests: Requests) -> None:
    requests.send("a")
    assert requests.wait_for("a") == "A"
    assert requests.groups == [["a"]]


def test_queued_requests_share_a_group_and_get_their_own_outcomes(requests: Requests) -> None:
    requests.start_slow_group()
    requests.enqueue("c", "invalid", "b")
    requests.finish()
    assert requests.groups[1:] == [["c", "invalid", "b"]]
    assert (requests.outcomes["c"], requests.outcomes["b"]) == ("C", "B")
    assert isinstance(requests.outcomes["invalid"], NotFound)


@pytest.mark.parametrize(
    ("count", "size", "expected"),
    [(MAX_GROUP_REQUESTS + 3, 1, [MAX_GROUP_REQUESTS, 3]), (3, MAX_GROUP_SIZE // 2, [2, 1])],
)
def test_group_is_limited_in_requests_and_size(
    requests: Requests, count: int, size: int, expected: list[int]
) -> None:
    requests.start_slow_group()
    requests.enqueue(*map(str, range(count)), size=size)
    requests.finish()
    assert [len(group) for group in requests.groups[1:]] == expected


def test_none_is_a_valid_result_for_every_request_of_a_group(requests: Requests) -> None:
    requests.start_slow_group()
    requests.enqueue("none 1", "none 2")
    requests.finish()
    assert (requests.outcomes["none 1"], requests.outcomes["none 2"]) == (None, None)


def test_large_request_does_not_queue(requests: Requests) -> None:
    requests.start_slow_group()
    requests.send("large", MAX_GROUP_SIZE + 1)
    assert requests.wait_for("large") == "LARGE"


def test_request_runs_alone_if_the_group_ahead_is_too_slow(
    requests: Requests, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(group_commit, "MAX_QUEUE_SECONDS", 0)
    requests.start_slow_group()
    requests.send("a")
    assert requests.wait_for("a") == "A"


def test_failed_group_runs_each_request_alone(requests: Requests) -> None:
    requests.group_error = ValueError("a bug")
    requests.start_slow_group()
    requests.enqueue("a", "b")
    requests.finish()
    assert sorted(requests.groups[2:]) == [["a"], ["b"]]
    assert (requests.outcomes["a"], requests.outcomes["b"]) == ("A", "B")


@pytest.mark.parametrize("error", [OutcomeUnknown, Overloaded])
def test_database_failure_reaches_every_request_without_a_rerun(
    requests: Requests, error: type[Exception]
) -> None:
    requests.group_error = error()
    requests.start_slow_group()
    requests.enqueue("a", "b")
    requests.finish()
    assert requests.groups[1:] == [["a", "b"]]
    assert [type(requests.outcomes[name]) for name in "ab"] == [error, error]


def test_interrupted_leader_leaves_the_outcome_unknown(requests: Requests) -> None:
    requests.group_error = KeyboardInterrupt()
    requests.start_slow_group()
    requests.enqueue("a", "b")
    requests.finish()
    assert isinstance(requests.outcomes["a"], KeyboardInterrupt)
    assert isinstance(requests.outcomes["b"], OutcomeUnknown)
    assert requests.groups[1:] == [["a", "b"]]


def test_postponed_requests_wait_together_while_others_proceed(requests: Requests) -> None:
    requests.send("locked 1")
    wait_until(lambda: len(requests.groups) == 2, "the request waits for its inbox")
    requests.enqueue("locked 2", "locked 3", inbox=b"inbox")
    requests.send("a")
    assert requests.wait_for("a") == "A"
    requests.finish()
    assert requests.groups[-1] == ["locked 2", "locked 3"]
    assert requests.outcomes["locked 3"] == "LOCKED 3"


def test_postponed_request_gives_up_without_taking_a_connection(
    requests: Requests, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(group_commit, "MAX_POSTPONED_SECONDS", 0)
    requests.send("locked 1")
    wait_until(lambda: len(requests.groups) == 2, "the request waits for its inbox")
    requests.send("locked 2")
    assert isinstance(requests.wait_for("locked 2"), Overloaded)
    assert requests.groups[2:] == [["locked 2"]]
