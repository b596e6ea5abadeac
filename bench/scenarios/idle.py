"""Measure the cost of an idle server as its history of finished events grows, and with one stream."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing

from bench.harness.clients import Agent, HTTPClient, generate_payloads
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.seed import without_fsync
from bench.harness.servers import RestanteServer
from bench.harness.sse import StreamGroup
from bench.harness.system import cpu_seconds
from restante.storage.tables.accounts import project
from testkit.large_inbox import Amounts, fill
from testkit.servers import Server
from testkit.waiting import wait_until

SIZES, SHORT_SIZES = "1000,100000,10000000", "1000,100000"
MAX_GROWTH = {"statements": 1.2, "rows_read": 1.2, "database_cpu_ms": 1.5}
"""The limits for the largest history relative to the smallest. They only allow for noise."""
MAX_STATEMENTS = 10
"""Per second, without streams."""
SETTLE_SECONDS = 15.0
"""The jobs react to the last change within one sampling interval."""
FLUSH_TIMEOUT_SECONDS = 600.0


def run(context: Context) -> Outcome:
    option = context.args.idle_events or context.size(SIZES, short=SHORT_SIZES)
    sizes = sorted(map(int, option.split(",")))

    def measure(server: Server) -> Result:
        costs, seeded = {}, 0
        with closing(
            RestanteServer(server, "bench_idle", context.subfolder(server, "idle"))
        ) as app:
            (agent,) = app.create_agents(1)
            _complete_one_event(app, agent)
            for size in sizes:
                start = time.monotonic()
                _add_finished_events(server, app, agent, size - seeded)
                seeded, seed_seconds = size, time.monotonic() - start
                cost = _measure_cost(server, app, context.size(60, short=30))
                costs[str(size)] = cost | {"seed_seconds": seed_seconds}
            (listener,) = app.create_agents(1)  # The first agent's token may have expired.
            with closing(StreamGroup(app.port, [listener], 1)):
                one_stream = _measure_cost(server, app, context.size(60, short=10))
        server.execute("DROP DATABASE bench_idle")
        return {"per_second": costs, "one_stream": one_stream}

    return context.run_on_each_server(measure, check)


def check(result: Result) -> Iterator[Target]:
    costs = result["per_second"]
    fewest, most = min(costs, key=int), max(costs, key=int)
    statements = max(cost["statements"] for cost in costs.values())
    yield Target(f"{result['kind']}: idle statements per second", statements, MAX_STATEMENTS)
    if fewest == most:
        return
    for key, bound in MAX_GROWTH.items():
        name = f"{result['kind']}: idle {key}, {int(most):,} vs {int(fewest):,} events"
        small, large = costs[fewest][key], costs[most][key]
        yield Target(name, large / small, bound, detail=f"{large:.1f} vs {small:.1f} per second")


def _complete_one_event(app: RestanteServer, agent: Agent) -> None:
    """Create the event whose envelope the seeded events copy."""
    with closing(HTTPClient(app.port, agent)) as client:
        client.publish([next(generate_payloads(1))])
        client.ack(client.claim(1))


def _add_finished_events(server: Server, app: RestanteServer, agent: Agent, count: int) -> None:
    with without_fsync(server), app.database.engine.connect() as connection:
        project_id = connection.execute(project.select()).one().project_id
        amounts = Amounts(count, 0, 0, 0, 0, 0)
        fill(connection, agent.raw_id, amounts, project_id=project_id, elsewhere_id=project_id)
        connection.invalidate()  # Drop the temporary tables of `fill`.
    _flush_pages(server)


def _flush_pages(server: Server) -> None:
    """Write the seeded pages to disk, so that the measurement does not include that work."""
    ((original,),) = server.execute("SELECT @@GLOBAL.innodb_max_dirty_pages_pct")
    ((low_mark,),) = server.execute("SELECT @@GLOBAL.innodb_max_dirty_pages_pct_lwm")
    change = (
        "SET GLOBAL innodb_max_dirty_pages_pct = {}, GLOBAL innodb_max_dirty_pages_pct_lwm = {}"
    )
    server.execute(change.format(0, 0))
    try:
        wait_until(
            lambda: _read_status(server, "Innodb_buffer_pool_pages_dirty") < 100,
            "the database to write its dirty pages",
            timeout_seconds=FLUSH_TIMEOUT_SECONDS,
        )
    finally:
        server.execute(change.format(original, low_mark))


def _measure_cost(server: Server, app: RestanteServer, seconds: float) -> dict[str, float]:
    """Return the statements, rows read and milliseconds of CPU time per second."""

    def read_totals() -> dict[str, float]:
        return {
            "statements": _read_status(server, "Questions"),
            "rows_read": _read_status(server, "Handler_read%"),
            "database_cpu_ms": 1000 * cpu_seconds(server.pid),
            "server_cpu_ms": 1000 * cpu_seconds(app.served.process.pid),
        }

    time.sleep(SETTLE_SECONDS)
    before = read_totals()
    time.sleep(seconds)
    return {key: (total - before[key]) / seconds for key, total in read_totals().items()}


def _read_status(server: Server, pattern: str) -> int:
    return sum(int(value) for _, value in server.execute(f"SHOW GLOBAL STATUS LIKE '{pattern}'"))
