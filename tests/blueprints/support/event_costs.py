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
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any, TypeVar

import time_machine
from sqlalchemy.engine.default import DefaultDialect
from werkzeug.test import create_environ

from app import create_app
from restante.notifications.hub import Deduplicator
from restante.operations import epochs
from restante.storage import sqlite_statements
from restante.storage.mysql.lost_commits import LostCommitDetector
from restante_server.config import Settings
from restante_server.jobs.base import JobGroup
from restante_server.jobs.notifications import NotificationPollJob
from restante_server.jobs.runtime import make_maintenance_jobs, make_process_jobs
from tests.blueprints.support.hot_requests import Answer, Request, RequestBuilder, create_accounts
from tests.support.databases.statements import collect_statements
from tests.support.paths import ROOT

T = TypeVar("T")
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
    with time_machine.travel(datetime(2030, 1, 1, tzinfo=UTC), tick=False) as clock:
        server = _Server(database_url, Path(folder), clock.shift)
        costs = {}
        for size in (1, 1, 1, 100, 100):  # The earlier runs of each size fill the caches.
            costs |= _measure_requests(server, size)
        for size, batches in ((1, 1), (1, 1), (100, 10)):
            costs[f"jobs for {size * batches}"] = _measure_jobs(server, size, batches)
    Path(folder, "costs.json").write_text(json.dumps(costs))


def _measure_requests(server: _Server, size: int) -> dict[str, Work]:
    publish = server.measure(lambda: server.builder.publish(size))
    separate = server.measure(lambda: server.ack(server.claim(size)))
    server.builder.publish(2 * size)
    first, second = server.claim(size), list[Any]()
    combined = server.measure(lambda: second.extend(server.claim(size, ack=first)))
    server.ack(second)
    return {
        f"publish {size}": publish,
        f"claim, then ack {size}": separate,
        f"ack with claim {size}": combined,
    }


def _measure_jobs(server: _Server, size: int, batches: int) -> Work:
    """Count a pass over pending events and a pass over completed ones, less two idle passes."""
    server.run_jobs()
    idle = server.measure(server.run_jobs)
    for _ in range(batches):
        server.builder.publish(size)
    pending = server.measure(server.run_jobs)
    for _ in range(batches):
        server.ack(server.claim(size))
    completed = server.measure(server.run_jobs)
    return {name: pending[name] + completed[name] - idle[name] - idle[name] for name in pending}


class _Server:
    """The application and its jobs, with a producer and an agent that signs its requests."""

    def __init__(self, url: str, folder: Path, shift_clock: Callable[[float], None]) -> None:
        values: dict[str, Any] = {"database_url": url, "secret_key": secrets.token_hex(32)}
        self._settings = Settings(**values, instance=folder)
        self._app, self._shift_clock = create_app(self._settings), shift_clock
        state = self._app.extensions["restante"]
        database = self._database = state.database
        self._work: Work | None = None
        self._pass_time(0)
        database.run(epochs.current)
        database.detect_lost_commits(LostCommitDetector())
        poll = NotificationPollJob(database, state.hub, Deduplicator())
        jobs = [poll, *make_process_jobs(database, state), *make_maintenance_jobs(database)]
        # The passes of "stats" differ from each other, whatever the traffic.
        self._jobs = JobGroup([job for job in jobs if job.name != "stats"])
        (account,) = database.run(partial(create_accounts, count=1))
        authority = self._settings.public_url.partition("://")[2]
        self.builder = RequestBuilder(self._send, account, authority=authority)

    def claim(self, size: int, **fields: Any) -> list[Any]:
        body = {"limit": size, "claim_id": secrets.token_hex(16), **fields}
        events = self.builder.done(self.builder.signed("POST", "A/inbox/claim", body)).json[
            "events"
        ]
        assert len(events) == size
        return [{name: e[name] for name in ("event_id", "claim_generation")} for e in events]

    def ack(self, events: list[Any]) -> None:
        response = self.builder.done(self.builder.signed("POST", "A/inbox/settle", {"ack": events}))
        assert {result["status"] for result in response.json["results"]} == {"completed"}

    def run_jobs(self) -> None:
        self._pass_time(15)  # The sampler needs a new slot.
        self._count(self._jobs.run_once)

    def measure(self, scenario: Callable[[], object]) -> Work:
        """Return the server's part of the work of a scenario."""
        work = self._work = defaultdict(Counter)
        scenario()
        self._work = None
        return work

    def _pass_time(self, seconds: float) -> None:
        self._shift_clock(seconds)
        if self._database.engine.dialect.name != "sqlite":
            with self._database.engine.connect() as connection:  # The pool has only this one.
                connection.exec_driver_sql(f"SET timestamp = {time.time()}")

    def _send(self, request: Request) -> Answer:
        environ = create_environ(
            request.path,
            self._settings.public_url,
            method=request.method,
            data=request.body,
            headers=dict(request.headers),
        )
        statuses: list[str] = []

        def start_response(status: str, *_: Any) -> Any:
            statuses.append(status)

        def respond() -> bytes:
            response = self._app(environ, start_response)
            body = b"".join(response)
            if hasattr(response, "close"):
                response.close()
            return body

        body = self._count(respond)
        if self._work is not None:
            self._work["requests"][request.path] += 1
        return Answer(int(statuses[0][:3]), body)

    def _count(self, action: Callable[[], T]) -> T:
        if (work := self._work) is None:
            return action()

        def note(frame: FrameType, kind: str, _argument: object) -> None:
            if kind != "call":
                return
            if frame.f_code.co_qualname == "Database.new_session":
                work["transactions"]["new session"] += 1
            elif is_sqlite and (name := _SQL_ARGUMENTS.get(frame.f_code)):
                statements.append(frame.f_locals[name])

        is_sqlite = (engine := self._database.engine).dialect.name == "sqlite"
        with nullcontext([]) if is_sqlite else collect_statements(engine) as statements:
            sys.setprofile(note)
            result = action()
            sys.setprofile(None)
        work["statements"].update(_name_statement(s) for s in statements if "BEGIN" not in s)
        return result


def _name_statement(statement: str) -> str:
    """Return a statement's verb and first table."""
    verb = re.sub(r"^SET STATEMENT \S+ FOR ", "", statement).split()[0]
    return " ".join([verb, *re.findall(r"restante_[a-z]\w+", statement)[:1]])
