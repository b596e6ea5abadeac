"""The statement and round-trip counts in bench/RESULTS.md match what each request sends."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

import pymysql
import pytest
from sqlalchemy import event

from restante.notifications.hub import Subscription
from restante.operations import epochs
from restante.storage.mysql.batch import SEPARATOR
from restante.storage.mysql.lost_commits import LostCommitDetector
from tests.blueprints.support import hot_requests
from tests.blueprints.support.hot_requests import AgentWorkload, PreparedRequest, finish
from tests.support.clock import FakeClock
from tests.support.databases.per_worker import TestDatabase
from tests.support.paths import ROOT
from tests.support.waiting import PATIENCE_SECONDS, wait_until
from tests.support.world import World

pytestmark = [pytest.mark.servers_only, pytest.mark.innodb_only(reason="counts pipelined queries")]
PAGE = ROOT / "bench/RESULTS.md"
WARMUP_REQUESTS = 6
"""Requests needed to fill the caches of keys, tokens, recipients and presence."""
ROW = re.compile(r"^\| ([^|]+?) +\| +(\d+) \| +(\d+) \|", re.MULTILINE)
LONG_POLL = "Long poll, after an event arrives"
CALLS: dict[str, Callable[[AgentWorkload], PreparedRequest]] = {
    "Publish": hot_requests.publish,
    "Publish with an `Idempotency-Key` header": hot_requests.publish_with_key,
    "Claim": hot_requests.claim,
    "Claim from an empty inbox": hot_requests.empty_claim,
    "Acknowledge through the batch endpoint": hot_requests.settle,
    "Acknowledge and claim in one request": hot_requests.settle_and_claim,
    "Acknowledge one event": hot_requests.ack,
    "Turn (acknowledge, write memory and publish)": hot_requests.turn,
    "Read a page of events": hot_requests.read,
    "Get the agent's state": hot_requests.state,
    "Open a stream": hot_requests.subscribe,
    "Get an access token": hot_requests.token,
    "Claim with a signature": hot_requests.signed_claim,
}


@dataclass
class RequestCost:
    """Database work done by one thread. A COMMIT is a round trip but not a statement."""

    statements: int = 0
    trips: int = 0


class QueryCounter:
    """Counts the statements and round trips of each thread."""

    def __init__(self) -> None:
        self._costs: dict[int, RequestCost] = {}

    def start(self) -> RequestCost:
        cost = self._costs[threading.get_ident()] = RequestCost()
        return cost

    def stop(self) -> None:
        self._costs.pop(threading.get_ident())

    def statement(self, _connection: Any, _cursor: Any, sql: str, *_: Any) -> None:
        if cost := self._costs.get(threading.get_ident()):
            cost.statements += len(sql.split(SEPARATOR))

    def trip(self) -> None:
        if cost := self._costs.get(threading.get_ident()):
            cost.trips += 1


@pytest.fixture
def settings() -> dict[str, object]:
    return hot_requests.SETTINGS


@pytest.fixture
def workload(world: World, database: TestDatabase) -> AgentWorkload:
    state = world.state
    state.database.run(epochs.current)
    state.database.detect_lost_commits(LostCommitDetector())  # As in every server process.
    state.presence_cache._clock = FakeClock()  # Its entries must not expire.
    return AgentWorkload(world)


@pytest.fixture
def counter(world: World, monkeypatch: pytest.MonkeyPatch) -> Iterator[QueryCounter]:
    counter = QueryCounter()
    event.listen(world.state.database.engine, "before_cursor_execute", counter.statement)
    for owner, name in (
        (pymysql.cursors.Cursor, "execute"),
        (pymysql.Connection, "commit"),
        (pymysql.Connection, "rollback"),
    ):
        monkeypatch.setattr(owner, name, _counted(getattr(owner, name), counter))
    yield counter
    event.remove(world.state.database.engine, "before_cursor_execute", counter.statement)


def _counted(original: Callable[..., Any], counter: QueryCounter) -> Callable[..., Any]:
    def wrapper(*args: Any) -> Any:
        counter.trip()
        return original(*args)

    return wrapper


def _documented_costs() -> dict[str, tuple[int, int]]:
    """Return the documented (statements, round trips) for each request."""
    section = PAGE.read_text().partition("## Database load per request")[2]
    return {name: (int(count), int(trips)) for name, count, trips in ROW.findall(section)}


@pytest.mark.slow
@pytest.mark.parametrize("name", CALLS)
def test_request_cost_matches_the_documentation(
    workload: AgentWorkload, counter: QueryCounter, name: str
) -> None:
    for _ in range(WARMUP_REQUESTS):
        finish(CALLS[name](workload)())
    request = CALLS[name](workload)
    cost = counter.start()
    finish(request())
    assert (cost.statements, cost.trips) == _documented_costs()[name]


def test_long_poll_cost_matches_the_documentation(
    workload: AgentWorkload, counter: QueryCounter, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Count only the work after the notification, by subtracting the cost of an empty read."""
    waits, wait = threading.Event(), Subscription.wait
    workload.claim()
    cursor = finish(workload.agent.get("A/inbox?limit=100"))["next_cursor"]
    path = f"A/inbox?after_cursor={cursor}"

    def waiting(bell: Subscription, seconds: float | None = None) -> None:
        waits.set()
        wait(bell, seconds)

    def measure(path: str) -> RequestCost:
        cost = counter.start()
        finish(workload.agent.get(path))
        counter.stop()
        return cost

    monkeypatch.setattr(Subscription, "wait", waiting)
    before = measure(path)
    with ThreadPoolExecutor(1) as pool:
        poll = pool.submit(measure, f"{path}&wait_seconds=20")
        wait_until(lambda: poll.done() or waits.is_set(), "the poll to wait")
        workload.publish()
        total = poll.result(timeout=PATIENCE_SECONDS)
    extra = total.statements - before.statements, total.trips - before.trips
    assert extra == _documented_costs()[LONG_POLL]


def test_every_documented_request_is_tested() -> None:
    assert _documented_costs().keys() == CALLS.keys() | {LONG_POLL}
