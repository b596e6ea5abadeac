"""Test that a request killed during its commit is atomic and can be retried."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest
from sqlalchemy import Engine, event, select

from blueprints.api_common.endpoint import find_endpoint
from restante.bulk.runner import run_batch
from restante.coordination.rerouting import due_assignments, run_timer
from restante.models.bulk import BulkJob
from tests.blueprints.support.killed_requests import (
    Moment,
    count_changes,
    counted_commits,
    die_in_commit,
    restore_snapshot,
)
from tests.blueprints.support.resources import Resources, create_resources
from tests.blueprints.support.route_requests import MEMORY, ROOM, SCHEDULE, A, Route, routes
from tests.restante.snapshot import snapshot
from tests.support.databases.per_worker import empty_tables
from tests.support.world import Caller, World, open_world, verbs

pytestmark = pytest.mark.long_simulation(reason="kills many requests during their commit")

PATH_PREFIXES = (
    *(f"{A}/inbox", f"{A}/events", f"{A}/memory", "/api/v1/events", "/api/v1/rooms"),
    *("/api/v1/assignments", "/api/v1/admin/quarantine", "/api/v1/admin/events"),
    "/api/v1/schedules",
)
KEYED = {"Idempotency-Key": "once"}
PUBLICATION = {"project": "main", "type": "t", "payload": {"n": 1}}


@dataclass(frozen=True)
class RetryResult:
    """The expected result of retrying a committed request. None means the original status."""

    status: int | None = None
    # True if the retry writes again, as a PUT or a lease renewal does.
    changes: bool = False


RETRY_RESULTS: dict[tuple[str, str], RetryResult] = {
    ("POST", f"{A}/inbox/<event_id>/release"): RetryResult(409),
    ("POST", f"{A}/inbox/<event_id>/reject"): RetryResult(409),
    ("POST", f"{A}/inbox/<event_id>/renew"): RetryResult(changes=True),
    ("POST", f"{A}/inbox/commit"): RetryResult(200),
    ("POST", f"{A}/inbox/release"): RetryResult(200),
    ("PUT", MEMORY): RetryResult(200, changes=True),
    ("PATCH", MEMORY): RetryResult(200, changes=True),
    ("DELETE", MEMORY): RetryResult(404),
    ("DELETE", SCHEDULE): RetryResult(404),
    # The agent has left the room and can no longer see it.
    ("DELETE", f"{ROOM}/members/<agent_id>"): RetryResult(404),
    ("POST", "/api/v1/events/<event_id>/cancel"): RetryResult(409),
    ("POST", "/api/v1/assignments/<assignment_id>/cancel"): RetryResult(409),
    # Every request to erase is audited.
    ("POST", "/api/v1/admin/events/<event_id>/erase"): RetryResult(changes=True),
}
SEARCHES_FIRST = "POST /api/v1/admin/events/cancel"
"""This request reads in several short transactions. Only its last one may write."""
BODIES: dict[str, Any] = {
    f"{A}/inbox/claim": {"limit": 1, "claim_id": "a-claim-that-is-repeated"},
    f"{A}/inbox/commit": {"through_cursor": 3},
}


@dataclass
class KillCase:
    """A request to test. `act` returns the status and response body."""

    name: str
    act: Callable[[], tuple[int, Any]]
    again: RetryResult = field(default_factory=RetryResult)


@dataclass
class Home:
    """Test data: a set of resources, two workers, and their claimed events and assignments."""

    world: World
    resources: Resources
    worker: Caller
    second: Caller
    work: dict[str, Any]
    inbox: list[dict[str, Any]]

    def cases(self) -> Iterator[KillCase]:
        walked = [route for route in routes(self.world.app) if _is_covered(route)]
        for route in walked:
            yield self.of_route(route)
        assert {(r.method, r.rule) for r in walked} >= RETRY_RESULTS.keys()
        told = {"recipients": [self.worker.id, self.second.id], **PUBLICATION}
        many = {"events": [told | {"ordering_key": "k"}, told | {"delay_seconds": 60}]}
        yield self.of_call("publish many", self.worker, "POST", "events", many, headers=KEYED)
        ack, release, reject, renew = (
            {"event_id": taken["event_id"], "claim_generation": 1} for taken in self.inbox
        )
        parts = {"ack": [ack], "release": [release], "reject": [reject | {"reason": "no"}]}
        settle = "A/inbox/settle"
        yield self.of_call(
            "settle many", self.worker, "POST", settle, parts, again=RetryResult(200)
        )
        work = f"A/inbox/{self.work['event_id']}"
        held = {"claim_generation": 1}
        yield self.of_call("complete work", self.worker, "POST", f"{work}/ack", held)
        failed = held | {"reason": "no"}
        yield self.of_call(
            "fail work", self.worker, "POST", f"{work}/reject", failed, again=RetryResult(409)
        )
        turn = {"ack": renew, "memory": [{"project": "main", "key": "k", "value": 1}]}
        turn["publish"] = [told]
        yield self.of_call("turn", self.worker, "POST", "A/inbox/turn", turn, headers=KEYED)
        one = self.resources.agent.id
        yield self.of_call(
            "tell of memory",
            self.worker,
            "PUT",
            f"agents/{one}/memory/main/k",
            {"value": 1},
            again=RetryResult(changes=True),
        )
        room = self.resources.ids.room_id
        yield self.of_call("read posts", self.resources.agent, "GET", f"rooms/{room}/posts?after=1")
        run = self.world.state.database.run
        (due,) = run(lambda s: due_assignments(s, limit=10))
        # The assignment is no longer due after it has been rerouted.
        yield KillCase(
            "route on", lambda: (200, run(lambda s: run_timer(s, due))), RetryResult(200)
        )
        job_id = run(lambda s: s.execute(select(BulkJob.job_id)).scalar_one())
        yield KillCase(
            "redrive",
            lambda: (200, run(lambda s: run_batch(s, job_id))),
            RetryResult(200, changes=True),  # the job's end is a transaction of its own
        )

    def of_route(self, route: Route) -> KillCase:
        view: Any = find_endpoint(self.world.app.view_functions[_endpoint(self.world, route)])
        given: dict[str, Any] = {"headers": KEYED} if view.idempotent else {}
        if route.rule in BODIES:
            given["json"] = BODIES[route.rule]
        who = self.resources.caller(route)

        def act() -> tuple[int, Any]:
            answer = route.call(who, self.resources.ids, **given)
            return answer.status_code, answer.json

        return KillCase(
            str(route), act, RETRY_RESULTS.get((route.method, route.rule), RetryResult())
        )

    def of_call(
        self,
        name: str,
        who: Caller,
        method: str,
        path: str,
        body: Any = None,
        *,
        again: RetryResult | None = None,
        **given: Any,
    ) -> KillCase:
        def act() -> tuple[int, Any]:
            answer = who.call(method, path, json=body, **given)
            return answer.status_code, answer.json

        return KillCase(name, act, again or RetryResult())


@pytest.fixture
def engine(backend: str, tables_on: Callable[[str], tuple[str, Engine]]) -> Engine:
    return tables_on(backend)[1]


@pytest.fixture
def home(
    backend: str, engine: Engine, tables_on: Callable[[str], tuple[str, Engine]]
) -> Iterator[Home]:
    empty_tables(engine)
    with open_world(tables_on(backend)[0], {}) as world:
        if backend == "sqlite":  # processes die here, not machines
            event.listen(world.state.database.engine, "connect", _sync_nothing)
        resources = create_resources(world, "acme", "one")
        grants = [*verbs("main"), "agent:main:peer_memory"]
        worker, second = (world.agent("acme", name, grants) for name in ("w", "s"))
        inbox = [worker.publish(worker)[0] for _ in range(4)]
        worker.claim(limit=4, lease_seconds=43_200)
        wanted = {"project": "main", "policy": "in_order", "payload": {}}
        wanted["candidates"] = [worker.id, second.id]
        work = resources.agent.post("assignments", wanted).json
        worker.claim(lease_seconds=43_200)
        unread = resources.agent.post("assignments", wanted | {"unread_timeout_seconds": 60})
        assert unread.status_code == 201, unread.text
        assert resources.agent.post(f"rooms/{resources.ids.room_id}/posts", {"content": "a"}).json
        world.pass_time(61)
        # A token's first request loads its state in a transaction of its own.
        assert {
            caller.get("A/inbox/stats").status_code for caller in (resources.agent, worker)
        } == {200}
        assert resources.admin_service.get("admin/tenant").status_code == 200
        yield Home(world, resources, worker, second, work, inbox)


@pytest.mark.timeout(300)
def test_request_killed_during_commit_is_atomic(home: Home, engine: Engine) -> None:
    database = home.world.state.database
    engines = [database.engine, engine]
    base = snapshot(database)
    for case in home.cases():
        with counted_commits(database.engine) as commits:
            status, first = case.act()
        assert status in (200, 201, 202), (case.name, first)
        assert len(commits) == 1 or case.name == SEARCHES_FIRST, (
            f"{case.name} has {len(commits)} commits"
        )
        now = snapshot(database)
        whole = count_changes(base, now)
        restore_snapshot(database, base, now)

        die_in_commit(case.act, engines, Moment.BEFORE, len(commits))
        assert count_changes(base, snapshot(database)) == {}, case.name
        die_in_commit(case.act, engines, Moment.AFTER, len(commits))
        left = snapshot(database)
        assert count_changes(base, left) == whole != {}, case.name
        again, response = case.act()
        assert again == (case.again.status or status), (case.name, response)
        if case.again.status is None:
            assert masked(response) == masked(first), case.name
        now = snapshot(database)
        assert case.again.changes or count_changes(left, now) == {}, case.name
        restore_snapshot(database, base, now)


_VOLATILE_FIELDS = (
    *("presence", "lease_remaining_ms", "next_poll_ms", "claimable"),
    *("version", "memory_revision"),
)
_GENERATED_VALUE = re.compile(r"\b[a-z]{2,4}_[0-9a-f]{32}\b|\d{4}-\d\d-\d\dT[\d:.]+Z")


def masked(response: Any) -> Any:
    """Return a response without the values that differ between requests."""
    if isinstance(response, dict):
        return {
            name: masked(value) for name, value in response.items() if name not in _VOLATILE_FIELDS
        }
    if isinstance(response, list):
        return [masked(value) for value in response]
    return _GENERATED_VALUE.sub("made", response) if isinstance(response, str) else response


def _sync_nothing(connection: Any, record: object) -> None:
    connection.execute("PRAGMA synchronous=OFF")


def _is_covered(route: Route) -> bool:
    return route.method != "GET" and route.rule.startswith(PATH_PREFIXES)


def _endpoint(world: World, route: Route) -> str:
    (found,) = (
        rule.endpoint
        for rule in world.app.url_map.iter_rules()
        if rule.rule == route.rule and route.method in (rule.methods or ())
    )
    return found
