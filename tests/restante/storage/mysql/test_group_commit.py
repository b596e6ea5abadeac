"""Calls that wait share a transaction: who waits, who leads, and what becomes of them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from restante.errors import NotFound
from restante.storage.mysql import group_commit
from restante.storage.mysql.group_commit import (
    LARGE_REQUEST_EVENTS,
    MAX_CONCURRENCY,
    MAX_GROUP_REQUESTS,
    GroupAborted,
    GroupCommitter,
    GroupingKey,
    RequestKind,
    RequestOutcome,
)
from restante.storage.transaction import Database
from tests.support.waiting import wait_until

PATIENCE_SECONDS = 20


class House:
    """A database that runs nothing but what it is given, and notes which calls shared."""

    def __init__(self, patch: pytest.MonkeyPatch, **arguments: Any) -> None:
        self.engine = SimpleNamespace(dialect=SimpleNamespace(name="mysql"))
        self.shared: list[list[bytes]] = []
        self.alone: list[str] = []
        self.error: BaseException | None = None
        patch.setattr(group_commit, "run_group", self.run_together)
        database: Any = self
        self.combiner = GroupCommitter(
            database, **{"max_wait_seconds": PATIENCE_SECONDS} | arguments
        )
        self.gate = threading.Event()
        self.threads: list[threading.Thread] = []
        self.answers: dict[str, Any] = {}

    def run(self, work: Callable[[Any], Any]) -> Any:
        return work(None)

    def run_together(self, _: Database, works: Sequence[tuple[Any, Any]]) -> list[RequestOutcome]:
        if self.error is not None:
            raise self.error
        outcomes = []
        for work, context in works:
            try:
                outcomes.append(RequestOutcome(context.run(work, "shared")))
            except NotFound as refusal:
                outcomes.append(RequestOutcome(error=refusal))
        self.shared.append([answer.result for answer in outcomes])
        return outcomes

    def call(self, name: str, work: Callable[[Any], Any] | None = None, **sharing: Any) -> None:
        """A call in a thread of its own; it answers its name."""

        def plain(session: Any) -> str:
            if session is None:
                self.alone.append(name)
            return name

        terms = {"kind": RequestKind.CLAIM, "order": name.encode(), "events": 1} | sharing

        def play() -> None:
            try:
                self.answers[name] = self.combiner.run(work or plain, GroupingKey(**terms))
            except BaseException as error:  # noqa: BLE001 - an answer like another
                self.answers[name] = error

        thread = threading.Thread(target=play, daemon=True)
        self.threads.append(thread)
        thread.start()

    def fill(self) -> None:
        """Calls that run until the gate opens, in every lane."""
        inside = threading.Semaphore(0)

        def hold(_: Any) -> None:
            inside.release()
            assert self.gate.wait(PATIENCE_SECONDS)

        for number in range(MAX_CONCURRENCY):
            self.call(f"lane {number}", hold)
            assert inside.acquire(timeout=PATIENCE_SECONDS)

    def wait(self, *names: str, **sharing: Any) -> None:
        """Calls that wait, one after the other."""
        for name in names:
            before = self.waiting
            self.call(name, **sharing)
            wait_until(lambda before=before: self.waiting > before, "the call waits")

    @property
    def waiting(self) -> int:
        return len(self.combiner._queue)

    def end(self) -> None:
        self.gate.set()
        for thread in self.threads:
            thread.join(PATIENCE_SECONDS)
            assert not thread.is_alive()


def test_those_that_wait_share_a_transaction_in_the_order_of_their_inboxes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    house = House(monkeypatch)
    house.fill()
    house.wait("c", "a", "b")
    house.end()
    assert house.shared == [["a", "b", "c"]]
    assert [house.answers[n] for n in "abc"] == ["a", "b", "c"]


def test_who_finds_room_runs_alone_and_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    house = House(monkeypatch)
    house.call("a")
    house.end()
    assert (house.alone, house.shared) == (["a"], [])


def test_a_transaction_has_its_bounds(monkeypatch: pytest.MonkeyPatch) -> None:
    house = House(monkeypatch)
    house.fill()
    house.wait(*(f"{n:02}" for n in range(MAX_GROUP_REQUESTS + 3)))
    house.end()
    assert [len(batch) for batch in house.shared] == [MAX_GROUP_REQUESTS, 3]


def test_large_calls_wait_for_nobody(monkeypatch: pytest.MonkeyPatch) -> None:
    house = House(monkeypatch)
    house.fill()
    house.call("large", events=LARGE_REQUEST_EVENTS + 1)
    wait_until(lambda: "large" in house.answers, "the large call is answered")
    house.end()


def test_failed_group_runs_its_operations_one_by_one(monkeypatch: pytest.MonkeyPatch) -> None:
    house = House(monkeypatch)
    house.error = GroupAborted()
    house.fill()
    house.wait("a", "b", "c")
    house.end()
    assert sorted(house.alone) == ["a", "b", "c"]
    assert [house.answers[n] for n in "abc"] == ["a", "b", "c"]


def test_a_refusal_is_told_to_the_one_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: Any) -> None:
        raise NotFound

    house = House(monkeypatch)
    house.fill()
    house.wait("a", "b")
    house.call("c", refuse)
    wait_until(lambda: house.waiting == 3, "the third waits")
    house.end()
    assert (house.answers["a"], house.answers["b"]) == ("a", "b")
    assert isinstance(house.answers["c"], NotFound)


def test_where_the_leader_is_killed_the_others_run_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    house = House(monkeypatch)
    house.error = KeyboardInterrupt()
    house.fill()
    house.wait("a", "b", "c")
    house.end()
    assert isinstance(house.answers["a"], KeyboardInterrupt)
    assert sorted(house.alone) == ["b", "c"]
    house.call("d")  # the lane is free again
    house.end()
    assert house.answers["d"] == "d"


def test_nobody_waits_behind_what_hangs(monkeypatch: pytest.MonkeyPatch) -> None:
    house = House(monkeypatch, max_wait_seconds=0)
    house.fill()
    house.call("a")
    wait_until(lambda: "a" in house.answers, "it runs alone, though both lanes hang")
    house.end()
    assert house.alone == ["a"]
