"""A tool that changes its run's context is refused, because a replay would lose the change."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cached_property
from types import SimpleNamespace

import pytest
from pydantic import BaseModel

from restante_agent import Reject
from restante_agent.contrib.context_changes import MAX_VALUES, find_changes, list_lost, read_values
from tests.sdk.python.contrib.frameworks import SEND, Script
from tests.sdk.python.contrib.replays import Job


class Connection:
    def __init__(self):
        self.queries = 0

    def close(self):
        pass


class Order(BaseModel, extra="allow"):
    total: Decimal = Decimal(5)


@dataclass(slots=True)
class Line:
    count: int = 1


class Case:
    def __init__(self):
        self.account, self.order, self.owner, self.ratio = "default", Order(), None, float("nan")
        self.lines, self.tags, self.notes = [Line()], {"new"}, {"a": 1}
        self.catalog = [{"id": number} for number in range(2 * MAX_VALUES)]
        self.db, self._calls, self.loop = Connection(), 0, self

    @cached_property
    def client(self):
        return Connection()


@pytest.mark.parametrize(
    ("change", "fields"),
    [
        (lambda case: setattr(case, "account", "A-17"), ["account"]),
        (lambda case: setattr(case, "owner", Order()), ["owner"]),
        (lambda case: setattr(case, "db", Connection()), ["db"]),
        (lambda case: setattr(case, "extra", 1), ["extra"]),
        (lambda case: delattr(case, "account"), ["account"]),
        (lambda case: setattr(case.order, "total", Decimal(6)), ["order.total"]),
        (lambda case: setattr(case.order, "extra", 1), ["order.extra"]),
        (lambda case: setattr(case.lines[0], "count", 2), ["lines"]),
        (lambda case: case.tags.symmetric_difference_update({"new", "old"}), ["tags"]),
        (lambda case: case.notes.update(a=True, b=None), ["notes.a", "notes.b"]),
        (lambda case: case.catalog.append({}), ["catalog"]),
        (lambda case: setattr(case, "order", Order()), []),
        (lambda case: setattr(case.db, "queries", 1), []),
        (lambda case: setattr(case, "_calls", 1), []),
        (lambda case: case.notes.update(_cache=1), []),
        (lambda case: case.client, []),
    ],
)
def test_only_a_change_of_plain_data_is_found(change, fields):
    before = read_values(case := Case())
    change(case)
    changes = find_changes(before, read_values(case))
    assert (list(changes), list_lost(changes, Case())) == (fields, fields)
    assert len(before) == MAX_VALUES


def test_class_of_many_rows_is_inspected_once():
    lookups = []

    class Counting(type):
        def __getattribute__(cls, name):
            lookups.append(name)
            return super().__getattribute__(name)

    @dataclass
    class Row(metaclass=Counting):
        number: int

    rows = [Row(number) for number in range(1_000)]
    before = read_values({"rows": rows})
    rows[-1].number = 0
    assert find_changes(before, read_values({"rows": rows})) == {"rows": "rows"}
    assert len(lookups) < len(rows)


def test_unchanged_context_is_compared_without_looking_up_its_paths():
    hashed = []

    class Key(str):
        __slots__ = ()

        def __hash__(self):
            hashed.append(self)
            return super().__hash__()

    context = {Key("rows"): [{"id": number} for number in range(1_000)]}
    before, after = read_values(context), read_values(context)
    hashed.clear()
    assert (find_changes(before, after), len(hashed)) == ({}, 0)


def test_renamed_key_is_a_change_but_a_moved_one_is_not():
    before = read_values({"a": 1, "b": 2})
    assert list(find_changes(before, read_values({"a": 1, "c": 2}))) == ["b", "c"]
    assert not find_changes(before, read_values({"b": 2, "a": 1}))


def test_context_can_itself_be_a_connection():
    before = read_values(connection := Connection())
    connection.queries += 1
    assert not find_changes(before, read_values(connection))


@pytest.mark.anyio
@pytest.mark.parametrize("start", [{"account": "default"}, {}])
async def test_no_run_goes_on_without_the_change_or_repeats_the_tool(build, send, sent, start):
    chosen, context = [], {}

    def choose() -> str:
        chosen.append("A-17")
        context["account"] = "A-17"
        return "chosen"

    def handle(_):
        context.clear()
        context.update(start)
        return run("Go", context)

    run = build(Script([[("choose", {})], [SEND]]), choose, send)
    job = Job(handle)
    for _ in range(2):
        with pytest.raises(Reject, match=r"not_durable.*'account'.*choose.*'bot:tool:1.1:choose'"):
            await job.run()
    assert (chosen, sent) == (["A-17"], [])
    job.handler = lambda _: run("Go")
    assert (await job.run(), chosen) == ("Go | chosen | sent Hello", ["A-17"])


@pytest.mark.anyio
async def test_job_goes_on_once_a_counter_has_an_underscore(build):
    context = SimpleNamespace(calls=0)

    def count() -> str:
        context.calls += 1
        return "counted"

    run = build(Script([[("count", {})]]), count)
    job = Job(lambda _: run("Go", context))
    with pytest.raises(Reject, match="'calls'"):
        await job.run()
    context = SimpleNamespace(_calls=0)
    assert await job.run() == "Go | counted"


@pytest.mark.anyio
async def test_error_names_all_tools_that_were_running(build):
    context, barrier = {"total": 0}, asyncio.Barrier(2)

    async def read() -> str:
        await barrier.wait()
        return "read"

    async def write() -> str:
        context["total"] = 900
        await barrier.wait()
        return "written"

    run = build(Script([[("read", {}), ("write", {})]]), read, write)
    job = Job(lambda _: run("Go", context))
    with pytest.raises(Reject, match="these tools ran: read, write"):
        await job.run()
    assert {"bot:tool:1.1:read", "bot:tool:1.2:write"} <= job.steps.keys()


@pytest.mark.anyio
async def test_tool_that_changes_the_context_and_fails_is_refused(build):
    context = {"total": 0}

    def write() -> str:
        context["total"] = 900
        raise OSError("No route")

    with pytest.raises(Reject, match="'total'"):
        await Job(lambda _: build(Script([[("write", {})]]), write)("Go", context)).run()


@pytest.mark.anyio
async def test_tool_can_use_a_connection_in_the_context(build):
    @dataclass
    class Dependencies:
        db: sqlite3.Connection = field(default_factory=lambda: sqlite3.connect(":memory:"))

    async def write() -> str:
        context.db.execute("CREATE TABLE refund (amount)")
        return "written"

    with closing((context := Dependencies()).db):
        job = Job(lambda _: build(Script([[("write", {})]]), write)("Go", context))
        assert await job.run() == await job.run() == "Go | written"
