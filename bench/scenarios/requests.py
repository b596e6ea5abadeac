"""Compare the endpoints that the throughput scenario does not cover with a baseline for each."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from enum import StrEnum
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from sqlalchemy import event

from bench.baselines import sql
from bench.harness.clients import HTTPConnection
from bench.harness.load import ClientPool, Timing
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.servers import FlaskServer, RestanteServer
from bench.harness.system import wait_for_idle_cpu
from tests.blueprints.support import hot_requests
from tests.blueprints.support.hot_requests import Answer, Desk, Prepare, Request
from tests.blueprints.support.world import open_world
from tests.support.servers import Server
from tests.support.serving import scratch

CLIENTS = 8
RECORDER_HOST = "127.0.0.1:5000"


class Baseline(StrEnum):
    """What an endpoint is compared with."""

    SQL = "raw PyMySQL"  # The statements that the request causes, replayed without the server.
    FLASK = "plain Flask"  # The same endpoint in baselines/flask_minimal.py.
    UNSIGNED = "unsigned"  # A claim without a request signature.


class Case(NamedTuple):
    """A request, its baseline, and the fraction of the baseline's rate that it must reach."""

    name: str
    prepare: Prepare
    baseline: Baseline
    min_ratio: float


CASES = (
    Case("ack", hot_requests.ack, Baseline.SQL, 0.3),
    Case("turn", hot_requests.turn, Baseline.SQL, 0.2),
    Case("read", hot_requests.read, Baseline.SQL, 0.15),
    Case("state", hot_requests.state, Baseline.SQL, 0.15),
    Case("token", hot_requests.token, Baseline.FLASK, 0.2),
    Case("scrape", lambda _: Request("GET", "/metrics"), Baseline.FLASK, 0.7),
    Case("claim, signed", hot_requests.signed_claim, Baseline.UNSIGNED, 0.7),
)


def run(context: Context) -> Outcome:
    results, targets = [], []
    for server in context.servers:
        for result in _measure(context, server):
            name = f"{server.kind}: {result['case']} vs {result['floor']}"
            print(
                f"  {name}: {result['ratio']:.2f}, {result['rate']:,.0f} requests/s"
                f" (p50 {result['p50_ms']:.1f} ms, baseline {result['floor_p50_ms']:.1f} ms)"
            )
            results.append(result)
            targets.append(Target(name, result["ratio"], result["least"], at_least=True))
    return Outcome(results, targets)


def _measure(context: Context, server: Server) -> Iterator[Result]:
    """Time each case and its baseline in pairs, alternating which of them goes first."""
    count = context.size(10, short=5)
    with ExitStack() as stack:
        testbed = Testbed(server, context.subfolder(server, "requests"), stack)
        for case in CASES:
            actual, baseline = [], []
            for number in range(context.size(9, short=3) + 1):
                wait_for_idle_cpu(context.args.quiet_seconds / 4)
                if number % 2:
                    actual.append(testbed.time_restante(case.prepare, count))
                baseline.append(testbed.time_baseline(case, count))
                if not number % 2:
                    actual.append(testbed.time_restante(case.prepare, count))
            del actual[0], baseline[0]  # The first pair is the warm-up.
            yield {
                "kind": server.kind,
                "case": case.name,
                "floor": case.baseline.value,
                "least": case.min_ratio,
                "ratio": median(a.rate / b.rate for a, b in zip(actual, baseline, strict=True)),
                "rate": median(timing.rate for timing in actual),
                "floor_rate": median(timing.rate for timing in baseline),
                "p50_ms": 1000 * median(s for timing in actual for s in timing.latencies),
                "floor_p50_ms": 1000 * median(s for timing in baseline for s in timing.latencies),
            }


class Testbed:
    """Restante and the baselines on one database server, each with its own client processes."""

    def __init__(self, server: Server, folder: Path, stack: ExitStack) -> None:
        app = stack.enter_context(closing(RestanteServer(server, "bench_calls", folder)))
        connection, host = HTTPConnection(app.port), f"127.0.0.1:{app.port}"
        self._callers = [
            Desk(lambda r: Answer(*connection.send(*_unpack(r))), account, authority=host)
            for account in app.database.run(lambda s: hot_requests.enrol(s, CLIENTS))
        ]
        self._recorder = SQLRecorder(server, stack)
        env = {"BENCH_DATABASE_URL": app.url, "XDG_RUNTIME_DIR": str(scratch())}
        flask = stack.enter_context(closing(FlaskServer("flask_minimal", folder, env)))
        self._restante_pool, self._flask_pool, self._sql_pool = (
            stack.enter_context(closing(ClientPool(open_handler, CLIENTS)))
            for open_handler in (
                partial(_open_http, app.port),
                partial(_open_http, flask.port),
                lambda: partial(_replay, sql.connect(self._recorder.replica_url)),
            )
        )

    def time_restante(self, prepare: Prepare, count: int) -> Timing:
        return self._restante_pool.run([[prepare(c) for _ in range(count)] for c in self._callers])

    def time_baseline(self, case: Case, count: int) -> Timing:
        if case.baseline is Baseline.UNSIGNED:
            return self.time_restante(hot_requests.claim, count)
        if case.baseline is Baseline.FLASK:
            return self._flask_pool.run([[case.prepare(c)] * count for c in self._callers])
        return self._sql_pool.run(self._recorder.record(case.prepare, count))


class SQLRecorder:
    """Runs the application in this process and records its SQL, so that it can be replayed.

    Every statement is eventually replayed on a replica database. Each replayed request therefore
    finds the same rows and ids as the original did.
    """

    def __init__(self, server: Server, stack: ExitStack) -> None:
        url = sql.create_tables(server.create_database("bench_calls_app"))
        self.replica_url = sql.create_tables(server.create_database("bench_calls_replica"))
        self._replica = stack.enter_context(sql.connect(self.replica_url))
        self._statements: list[str] = []
        # The tenant that open_world creates is missing from the replica, but no request uses it.
        self._world = stack.enter_context(
            open_world(url, {"public_url": f"http://{RECORDER_HOST}"})
        )
        database = self._world.house.database
        event.listen(database.engine, "before_cursor_execute", self._on_execute, named=True)
        event.listen(database.engine, "commit", lambda _: self._statements.append("COMMIT"))
        event.listen(database.engine, "rollback", lambda _: self._statements.append("ROLLBACK"))
        accounts = database.run(lambda session: hot_requests.enrol(session, CLIENTS))
        self._callers = [Desk(self._send, account, authority=RECORDER_HOST) for account in accounts]
        _replay(self._replica, self._drain())

    def record(self, prepare: Prepare, count: int) -> list[list[list[str]]]:
        """Run `count` requests per client. Return their statements, which the caller must replay."""
        task_lists = []
        for caller in self._callers:
            requests = [prepare(caller) for _ in range(count)]
            _replay(self._replica, self._drain())
            tasks = []
            for request in requests:
                caller.done(request)
                tasks.append(self._drain())
            task_lists.append(tasks)
        return task_lists

    def _drain(self) -> list[str]:
        statements, self._statements = self._statements, []
        return statements

    def _on_execute(
        self, *, cursor: Any, statement: str, parameters: Any, executemany: bool, **_: Any
    ) -> None:
        if cursor is None:  # A precompiled statement already contains its parameters.
            self._statements.append(statement)
        else:
            rows = parameters if executemany else [parameters]
            self._statements += [cursor.mogrify(statement, row) for row in rows]

    def _send(self, request: Request) -> Answer:
        method, path, body, headers = _unpack(request)
        response = self._world.app.test_client().open(
            path, method=method, data=body, headers=headers, base_url=f"http://{RECORDER_HOST}"
        )
        return Answer(response.status_code, response.data)


def _unpack(request: Request) -> tuple[str, str, bytes | None, dict[str, str]]:
    return request.method, request.path, request.body or None, dict(request.headers)


def _open_http(port: int) -> Callable[[Request], bytes]:
    connection = HTTPConnection(port)
    return lambda request: connection.fetch(*_unpack(request))


def _replay(connection: sql.Connection, statements: Sequence[str]) -> None:
    with connection.cursor() as cursor:
        for statement in statements:
            if statement == "COMMIT":
                connection.commit()
            else:
                cursor.execute(statement)
                cursor.fetchall()
