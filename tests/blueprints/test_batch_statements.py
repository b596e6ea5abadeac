"""A batch's statements do not grow with its events, whatever their keys, recipients and outcomes."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from sqlalchemy import event

from restante.ids import Prefix, parse_id
from restante.inbox.events.timeline import (
    MAX_TIMELINE_ENTRIES,
    TimelineEntry,
    TimelineKind,
    add_entries,
)
from restante.storage.clock import database_now
from tests.blueprints.support.hot_requests import build_acks, finish
from tests.support.databases.statements import collect_statements
from tests.support.world import Caller, World, verbs

pytestmark = [
    pytest.mark.usefixtures("database"),
    pytest.mark.innodb_only(
        reason="OceanBase needs a statement for each ordering key that moves on"
    ),
]

Fields = Callable[[int], dict[str, Any]]

KEYS: dict[str, Fields] = {
    "idempotency_key": lambda n: {"idempotency_key": f"key-{n}"},
    "supersedes_key": lambda n: {"supersedes_key": f"key-{n}"},
    "ordering_key": lambda n: {"ordering_key": f"key-{n}"},
    "shared keys": lambda n: {"ordering_key": f"key-{n // 2}", "supersedes_key": f"key-{n // 2}"},
    "other fields": lambda n: {
        "title": f"Event {n}",
        "priority": n,
        "correlation_id": f"conversation-{n}",
        "expires_in_seconds": 600 + n,
        "delay_seconds": 600 * (n % 2),
        "report": ["completed"],
    },
}
OUTCOMES: dict[str, tuple[str, Fields]] = {
    "result": ("ack", lambda n: {"result": {"number": n}, "run": {"turns": n}}),
    "unknown event": ("ack", lambda n: {"event_id": f"evt_{n:032x}"}),
    "delay": ("release", lambda n: {"delay_seconds": 600 + n}),
    "error": ("release", lambda n: {"error": {"code": f"code_{n}", "message": f"Error {n}."}}),
    "outage": ("release", lambda n: {"outage": {"reason": f"Outage {n}."}}),
    "rejection": ("reject", lambda n: {"reason": f"Reason {n}."}),
    "renewal": ("renew", lambda n: {"lease_seconds": 600 + n, "progress": {"step": n}}),
}
_CACHED_TABLES = re.compile("restante_(presence|grant|server_key)")


@contextmanager
def count_statements(world: World) -> Iterator[Counter[str]]:
    """Count the block's statements by verb and table, apart from those that refresh a cache."""
    engine, counts = world.state.database.engine, Counter[str]()

    def add_repeats(statement: str, parameters: Any, executemany: bool, **_others: Any) -> None:  # noqa: FBT001 - SQLAlchemy calls it
        if executemany and engine.dialect.name != "sqlite" and not statement.startswith("INSERT"):
            statements.extend([statement] * (len(parameters) - 1))  # PyMySQL sends each by itself.

    with collect_statements(engine) as statements:
        event.listen(engine, "before_cursor_execute", add_repeats, named=True)
        yield counts
        event.remove(engine, "before_cursor_execute", add_repeats)
    for statement in statements:
        if not _CACHED_TABLES.search(statement) and not statement.startswith("SET @"):
            counts[
                " ".join(statement.split()[:1] + re.findall(r"restante_\w+", statement)[:1])
            ] += 1


def assert_no_growth(measure: Callable[[int], Counter[str]], large: int = 60) -> None:
    few, many = measure(4), measure(large)
    assert few.total() > 2
    assert many - few == {}


def add_agent(world: World, name: str) -> Caller:
    agent = world.agent("acme", name, verbs("main"))
    agent.claim()  # This fetches its token.
    return agent


def publish(sender: Caller, recipients: list[Caller], fields: Fields) -> None:
    events = [
        {"recipients": [recipient.id], "project": "main", "payload": {"type": "t"}, **fields(n)}
        for n, recipient in enumerate(recipients)
    ]
    finish(sender.post("events", {"events": events}))


def settle(agent: Caller, events: list[dict[str, Any]], verb: str, fields: Fields) -> list[Any]:
    assert events
    items = [item | fields(n) for n, item in enumerate(build_acks(events))]
    return list(finish(agent.post("A/inbox/settle", {verb: items}))["results"])


@pytest.mark.parametrize("keys", KEYS)
def test_statements_do_not_grow_with_keys(world: World, bob: Caller, keys: str) -> None:
    def measure(size: int) -> Counter[str]:
        agent = add_agent(world, f"agent-{size}")
        with count_statements(world) as counts:
            publish(bob, [agent] * size, KEYS[keys])
            claimed = agent.claim(limit=size)
            publish(bob, [agent] * size, KEYS[keys])  # These keys belong to claimed events,
            publish(bob, [agent] * size, KEYS[keys])  # and these to pending ones.
            results = settle(agent, claimed, *OUTCOMES["result"])
        assert {result["status"] for result in results} == {"completed"}
        return counts

    assert_no_growth(measure)


def test_statements_do_not_grow_with_recipients(world: World, bob: Caller) -> None:
    def measure(size: int) -> Counter[str]:
        agents = [world.agent("acme", f"agent-{size}-{n}", verbs("main")) for n in range(size)]
        recipients = [agent for n, agent in enumerate(agents) for _ in range(2 * n + 2)]
        with count_statements(world) as counts:
            for fields in KEYS.values():
                publish(bob, recipients, fields)
                publish(bob, recipients, fields)
        return counts

    assert_no_growth(measure, large=8)


@pytest.mark.parametrize("outcome", OUTCOMES)
def test_statements_do_not_grow_with_outcomes(world: World, bob: Caller, outcome: str) -> None:
    """Each event has failed before, and has another one waiting behind it."""
    failure = {"error": {"code": "c", "message": "m"}, "delay_seconds": 0, "run": {"turns": 1}}

    def measure(size: int) -> Counter[str]:
        agent = add_agent(world, f"agent-{size}")
        publish(bob, [agent] * 2 * size, lambda n: {"ordering_key": f"key-{n // 2}"})
        settle(agent, agent.claim(limit=size), "release", lambda _: failure)
        with count_statements(world) as counts:
            results = settle(agent, agent.claim(limit=size), *OUTCOMES[outcome])
        assert ["problem" in result for result in results] == [outcome == "unknown event"] * size
        return counts

    assert_no_growth(measure)


def test_statements_do_not_grow_with_full_timelines(world: World, bob: Caller) -> None:
    def measure(size: int) -> Counter[str]:
        agent = add_agent(world, f"agent-{size}")
        publish(bob, [agent] * size, lambda _: {})
        claimed = agent.claim(limit=size)
        event_ids = [parse_id(Prefix.EVENT, each["event_id"]) for each in claimed]
        entries = [TimelineEntry(id_, TimelineKind.OUTAGE, 1) for id_ in event_ids]
        world.state.database.run(
            lambda s: add_entries(s, entries * MAX_TIMELINE_ENTRIES, database_now(s))
        )
        with count_statements(world) as counts:
            settle(agent, claimed, *OUTCOMES["outage"])
        return counts

    assert_no_growth(measure, large=8)


@pytest.mark.parametrize("ending", ["answered", "superseded"])
def test_statements_do_not_grow_with_ended_questions(
    world: World, bob: Caller, ending: str
) -> None:
    def measure(size: int) -> Counter[str]:
        asker, expert = add_agent(world, f"asker-{size}"), add_agent(world, f"expert-{size}")
        publish(bob, [asker] * size, KEYS["supersedes_key"])
        ask = {"ask": {"recipients": [expert.id], "payload": {"type": "question"}}}
        settle(asker, asker.claim(limit=size), "release", lambda _: ask)
        questions = expert.claim(limit=size // 2)
        with count_statements(world) as counts:
            if ending == "answered":
                settle(expert, questions, *OUTCOMES["result"])
            else:
                publish(bob, [asker] * size, KEYS["supersedes_key"])
        if ending == "answered":
            answers = [each["answer"]["result"]["number"] for each in asker.claim(limit=size)]
            assert answers == list(range(size // 2))
        else:
            assert expert.claim() == []
            renewed = settle(expert, questions, *OUTCOMES["renewal"])
            assert all(result["cancel_requested"] for result in renewed)
        return counts

    assert_no_growth(measure, large=8)
