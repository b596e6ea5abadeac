"""Count the work that events cause in a server process.

The count runs in a new process, so that it does not depend on other tests. As in production, that
process uses gevent and the check for lost commits. Its clocks and the
database's clock stand still, so that no cache expires.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import nullcontext
from datetime import UTC, datetime
from pathlib import Path
from types import FrameType
from typing import Any

import time_machine
from sqlalchemy.engine.default import DefaultDialect

from restante.notifications.hub import Deduplicator
from restante.operations import epochs
from restante.storage import sqlite_statements
from restante.storage.mysql.lost_commits import LostCommitDetector
from restante_server.jobs.base import JobGroup
from restante_server.jobs.notifications import NotificationPollJob
from restante_server.jobs.runtime import make_maintenance_jobs, make_process_jobs
from tests.blueprints.support.hot_requests import SETTINGS, AgentWorkload, build_acks, finish
from tests.support.databases.statements import collect_statements
from tests.support.paths import ROOT
from tests.support.world import World, open_world

Work = dict[str, Counter[str]]
"""The `requests`, `transactions` and `statements`, each counted by name."""

# Modules keep references to the clocks, so replace them before anything is imported.
_PROGRAM = f"""
import sys, time, gevent.monkey
gevent.monkey.patch_all()
time.monotonic = time.perf_counter = time.thread_time = lambda: 1000.0
from {__name__} import write_costs
write_costs(*sys.argv[1:])
"""
_SQL_ARGUMENTS = {
    sqlite_statements.execute.__code__: "sql",
    DefaultDialect.do_execute.__code__: "statement",
    DefaultDialect.do_executemany.__code__: "statement",
}
"""The calls that send SQL to SQLite. With a listener, the server would take a slower path."""


def measure_costs(database_url: str, folder: Path) -> dict[str, Work]:
    """Return the work of each scenario, on an empty database."""
    settings = ("RESTANTE_", "OTEL_", "PROMETHEUS_")
    environment = {k: v for k, v in os.environ.items() if not k.startswith(settings)}
    environment["PYTHONHASHSEED"] = "0"
    command = [sys.executable, "-c", _PROGRAM, database_url, str(folder)]
    subprocess.run(command, cwd=ROOT, env=environment, check=True)
    costs: dict[str, Work] = json.loads((folder / "costs.json").read_text(), object_hook=Counter)
    return costs


def write_costs(database_url: str, folder: str) -> None:
    """Run the scenarios in this process, and save their work in `folder`."""
    with (
        time_machine.travel(datetime(2030, 1, 1, tzinfo=UTC), tick=False) as clock,
        open_world(database_url, {**SETTINGS, "instance": folder}, populate=False) as world,
    ):
        meter = _CostMeter(world, clock.shift)
        costs = {}
        for size in (1, 1, 1, 100, 100):  # The earlier runs of each size fill the caches.
            costs |= meter.measure_requests(size)
        for size, batches in ((1, 1), (1, 1), (100, 10)):
            costs[f"jobs for {size * batches}"] = meter.measure_jobs(size, batches)
    Path(folder, "costs.json").write_text(json.dumps(costs))


class _CostMeter:
    """Counts the work of an application and its jobs, for an agent that signs its requests."""

    def __init__(self, world: World, shift_clock: Callable[[float], None]) -> None:
        state, database = world.state, world.state.database
        self._engine, self._shift_clock = database.engine, shift_clock
        self._pass_time(0)
        database.run(epochs.current)
        database.detect_lost_commits(LostCommitDetector())
        poll = NotificationPollJob(database, state.hub, Deduplicator())
        jobs = [poll, *make_process_jobs(database, state), *make_maintenance_jobs(database)]
        # The passes of "stats" differ from each other, whatever the traffic.
        self._jobs = JobGroup([job for job in jobs if job.name != "stats"])
        world.tenant("acme", "main")
        world.keep_no_payloads()
        self._workload = AgentWorkload(world)

    def measure_requests(self, size: int) -> dict[str, Work]:
        publish = self._measure(lambda: self._workload.publish(size))
        separate = self._measure(lambda: self._ack(self._claim(size)))
        self._workload.publish(2 * size)
        first, second = self._claim(size), list[Any]()
        combined = self._measure(lambda: second.extend(self._claim(size, ack=first)))
        self._ack(second)
        return {
            f"publish {size}": publish,
            f"claim, then ack {size}": separate,
            f"ack with claim {size}": combined,
        }

    def measure_jobs(self, size: int, batches: int) -> Work:
        """Count a pass over pending events and a pass over completed ones, less two idle passes."""
        self._run_jobs()
        idle = self._run_jobs()
        for _ in range(batches):
            self._workload.publish(size)
        pending = self._run_jobs()
        for _ in range(batches):
            self._ack(self._claim(size))
        completed = self._run_jobs()
        return {name: pending[name] + completed[name] - idle[name] - idle[name] for name in pending}

    def _claim(self, size: int, **fields: Any) -> list[Any]:
        body = {"limit": size, "claim_id": secrets.token_hex(16), **fields}
        events = finish(self._workload.post_signed("A/inbox/claim", body))["events"]
        assert len(events) == size
        return build_acks(events)

    def _ack(self, acks: list[Any]) -> None:
        results = finish(self._workload.post_signed("A/inbox/settle", {"ack": acks}))["results"]
        assert {result["status"] for result in results} == {"completed"}

    def _run_jobs(self) -> Work:
        self._pass_time(15)  # The sampler needs a new slot.
        return self._measure(self._jobs.run_once)

    def _pass_time(self, seconds: float) -> None:
        self._shift_clock(seconds)
        if self._engine.dialect.name != "sqlite":
            with self._engine.connect() as connection:  # The pool has only this one.
                connection.exec_driver_sql(f"SET timestamp = {time.time()}")

    def _measure(self, scenario: Callable[[], object]) -> Work:
        work: Work = defaultdict(Counter)

        def note(frame: FrameType, kind: str, _argument: object) -> None:
            if kind != "call":
                return
            if frame.f_code.co_qualname == "Flask.wsgi_app":
                work["requests"][frame.f_locals["environ"]["PATH_INFO"]] += 1
            elif frame.f_code.co_qualname == "Database.new_session":
                work["transactions"]["new session"] += 1
            elif is_sqlite and (name := _SQL_ARGUMENTS.get(frame.f_code)):
                statements.append(frame.f_locals[name])

        is_sqlite = self._engine.dialect.name == "sqlite"
        with nullcontext([]) if is_sqlite else collect_statements(self._engine) as statements:
            sys.setprofile(note)
            scenario()
            sys.setprofile(None)
        work["statements"].update(_name_statement(s) for s in statements if "BEGIN" not in s)
        return work


def _name_statement(statement: str) -> str:
    """Return a statement's verb and first table."""
    verb = re.sub(r"^SET STATEMENT \S+ FOR ", "", statement).split()[0]
    return " ".join([verb, *re.findall(r"restante_[a-z]\w+", statement)[:1]])
