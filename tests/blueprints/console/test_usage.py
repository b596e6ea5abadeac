"""Test that Overview and /metrics count each reported dollar and token once."""

from __future__ import annotations

import re
from collections.abc import Callable
from secrets import token_hex
from typing import Any

import pytest
from sqlalchemy import delete

from blueprints.console import overview
from restante.models.inbox import EventRun
from restante_server.jobs import stats
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.support.asks import redrive
from tests.blueprints.support.erasure import erase
from tests.blueprints.support.events import settle, try_settle
from tests.blueprints.support.route_requests import ALL_TENANT
from tests.support.databases.per_worker import TestDatabase
from tests.support.jobs import make_job
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.quick

NO_BACKOFF = {"base_seconds": 0, "max_seconds": 0}
DASH = "\N{EN DASH}"


@pytest.fixture
def world_database_url(database: TestDatabase) -> str:
    return database.url


def save_history(world: World) -> None:
    stats.save_history(make_job("cleanup", world.state.database), world.state.counters)


def read_usage(world: World, query: str = "", tenant: str = "acme") -> dict[str, list[str]]:
    """Return the cost, input tokens and output tokens in each row of Overview's table."""
    save_history(world)
    browser = signed_in(world, tenant=tenant, email=f"{token_hex(4)}@example.com")
    assert browser.get(f"/overview{query}").status_code == 200
    rows = browser.page.one("div", id="usage").all("tr")[1:]
    return {row.one("th").text: [cell.text.split()[0] for cell in row.all("td")] for row in rows}


def read_counters(world: World) -> list[float]:
    text = world.state.metrics.render().decode()
    names = ("cost_usd_total", 'tokens_total{kind="input"}', 'tokens_total{kind="output"}')
    return [float(re.findall(rf"(?m)^run_{re.escape(name)} (.+)", text)[0]) for name in names]


def spent(dollars: int) -> dict[str, int]:
    return {"cost_usd": dollars, "input_tokens": 1_000 * dollars, "output_tokens": 10 * dollars}


def complete(agent: Caller, project: str = "main", **run: float) -> None:
    agent.publish(agent, project=project)
    settle(agent, agent.claim()[0], "ack", run=run)


def test_nothing_is_shown_without_reported_usage(world: World, bob: Caller) -> None:
    complete(bob, turns=3, cost_usd=0)
    assert read_usage(world) == {}


def test_total_covers_every_event_and_outlives_them(world: World, bob: Caller) -> None:
    for _ in range(12):
        batch = [{"recipients": [bob.id], "project": "main", "type": "t", "payload": {}}] * 100
        assert bob.post("events", {"events": batch}).status_code == 201
        acks = [
            {"event_id": event["event_id"], "claim_generation": 1, "run": spent(1)}
            for event in bob.claim(limit=100)
        ]
        assert bob.post("A/inbox/settle", {"ack": acks}).status_code == 200
        save_history(world)
    world.state.database.run(lambda s: s.execute(delete(EventRun)))
    expected = ["$1,200.00", "1,200,000", "12,000"]
    assert read_usage(world) == {"bob": expected, "Total reported": expected}


@pytest.mark.all_databases
def test_each_report_of_a_long_job_counts_once(world: World, alice: Caller, bob: Caller) -> None:
    before, admin = read_counters(world), world.service("acme", "admin", ALL_TENANT)
    bob.publish(alice, backoff=NO_BACKOFF)
    (event,) = alice.claim()
    for name, dollars in (("a", 1), ("c", 3), ("b", 2), ("c", 3)):  # Overtaken and repeated.
        settle(alice, event, "renew", step={"name": name, "result": 1}, run=spent(dollars))
    world.pass_time(61)  # The worker has crashed.
    (second,) = alice.claim()
    assert try_settle(alice, event, "ack", run=spent(500)).status_code == 409
    settle(alice, second, "renew", run=spent(5))
    save_history(world)
    settle(alice, second, "release", run=spent(10), error={"code": "down"})
    (event,) = alice.claim()
    for _ in range(2):
        question = {"recipients": [bob.id], "type": "question", "payload": {}}
        settle(alice, event, "release", run=spent(20), ask=question)
    settle(bob, bob.claim()[0], "ack", result="Yes")
    settle(alice, alice.claim()[0], "reject", run=spent(40))
    assert read_usage(world)["alice"][0] == "$73.00"
    redrive(world, admin, event["event_id"])
    (event,) = alice.claim()
    for _ in range(2):
        settle(alice, event, "ack", run=spent(100))
    assert read_usage(world, "?range=1h")["Total reported"] == ["$173.00", "173,000", "1,730"]
    grown = [now - then for now, then in zip(read_counters(world), before, strict=True)]
    assert grown == pytest.approx([173, 173_000, 1_730])


@pytest.mark.parametrize("end", ["cancel", "expiry", "erasure"])
def test_event_that_never_completes_keeps_its_cost(world: World, bob: Caller, end: str) -> None:
    admin = world.service("acme", "admin", ALL_TENANT)
    bob.publish(bob, expires_in_seconds=30)
    (event,) = bob.claim()
    settle(bob, event, "renew", run=spent(2))
    if end == "cancel":
        assert bob.post(f"events/{event['event_id']}/cancel", {}).status_code in (200, 202)
    elif end == "expiry":
        world.pass_time(31)
    else:
        erase(admin, event)
    try_settle(bob, event, "release", run=spent(2))
    assert bob.claim() == []
    assert read_usage(world)["Total reported"][0] == "$2.00"


def test_final_report_corrects_an_estimate(world: World, bob: Caller) -> None:
    before = read_counters(world)
    bob.publish(bob)
    (event,) = bob.claim()
    settle(bob, event, "renew", run=spent(5), lease_seconds=3_600)
    save_history(world)
    world.pass_time(3_500)
    settle(bob, event, "ack", run=spent(3))
    world.pass_time(600)
    assert read_usage(world, "?range=6h")["Total reported"] == ["$3.00", "3,000", "30"]
    assert read_usage(world, "?range=1h") == {}
    assert read_counters(world)[1] - before[1] == 5_000  # A counter never falls.


@pytest.mark.all_databases
def test_period_project_and_tenant_limit_the_figures(world: World) -> None:
    world.tenant("shop", "main", "mail")
    world.tenant("rival", "main")
    writer = world.agent("shop", "writer", [*verbs("main"), *verbs("mail")])
    complete(world.agent("rival", "spy", verbs("main")), cost_usd=1_000)
    complete(writer, cost_usd=1)
    complete(writer, "mail", cost_usd=2)
    save_history(world)
    world.pass_time(2 * 86_400)
    complete(world.agent("shop", "reader", verbs("main")), cost_usd=4)
    for query, expected in {
        "?range=24h": {"reader": "$4.00", "Total reported": "$4.00"},
        "?range=7d": {"reader": "$4.00", "writer": "$3.00", "Total reported": "$7.00"},
        "?range=30d&project=mail": {"writer": "$2.00", "Total reported": "$2.00"},
    }.items():
        costs = [(name, row[0]) for name, row in read_usage(world, query, "shop").items()]
        assert costs == list(expected.items())


@pytest.mark.parametrize(
    ("run", "expected"),
    [
        ({"input_tokens": 7}, [DASH, "14", DASH]),
        ({"cost_usd": 0.0000123}, ["$0.0000246", DASH, DASH]),
        ({"cost_usd": 0.1}, ["$0.20", DASH, DASH]),
        (
            {"cost_usd": 1e12, "output_tokens": 10**12},
            ["$2,000,000,000,000.00", DASH, "2,000,000,000,000"],
        ),
    ],
)
@pytest.mark.all_databases
def test_unusual_amounts(
    world: World, bob: Caller, run: dict[str, float], expected: list[str]
) -> None:
    for _ in range(2):
        complete(bob, **run)
        save_history(world)
    assert read_usage(world)["Total reported"] == expected


@pytest.mark.all_databases
def test_total_includes_the_agents_that_are_not_listed(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(overview, "MAX_WAITING", 1)
    for dollars in (1, 4, 2):
        complete(world.agent("acme", f"agent-{dollars}", verbs("main")), cost_usd=dollars)
    costs = {name: row[0] for name, row in read_usage(world).items()}
    assert costs == {"agent-4": "$4.00", "2 other agents": "$3.00", "Total reported": "$7.00"}
    assert list(read_usage(world, "?needs=all")) == [
        "agent-4",
        "agent-2",
        "agent-1",
        "Total reported",
    ]


def test_counting_adds_no_statement(bob: Caller, record_statements: Callable[[], Any]) -> None:
    def list_statements(**run: float) -> list[str]:
        with record_statements() as statements:
            complete(bob, **run)
        return [text for text in statements if not re.search("_(presence|grant|server_key)", text)]

    list_statements(turns=1)
    plain, counted = list_statements(turns=1), list_statements(**spent(1))
    assert len(counted) == len(plain)
    assert not re.search("(inbox|tenant)_history", " ".join(counted))
