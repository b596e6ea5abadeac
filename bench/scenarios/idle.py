"""Measure the CPU time, memory and disk space of a server that is idle or nearly idle.

All databases are measured during the same minutes, because together they leave the CPU mostly idle.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from itertools import islice

from sqlalchemy import text

from bench import report
from bench.harness.clients import HTTPClient, complete_events, generate_payloads
from bench.harness.databases import Backend
from bench.harness.scenario import Context, Outcome, Result
from bench.harness.servers import DATABASE, RestanteServer
from bench.harness.system import CPUMeter, memory_mib
from bench.harness.workers import HandlerLog, check_drained, start_worker, wait_until
from bench.peers.restante_http import RestantePeer
from restante.models import metadata

EVENT_INTERVAL_SECONDS = 10
SETTLE_SECONDS = 10
"""Time for the databases and the background jobs to finish the work that the history caused."""


class Installation:
    """A server whose agents have a history of completed events."""

    def __init__(self, context: Context, backend: Backend, stack: ExitStack) -> None:
        self.app = stack.enter_context(closing(RestanteServer(backend, context.folder)))
        self.result: Result = {"kind": backend.kind, "cpu_cores": {}}
        agents, per_agent = context.args.agents, context.args.events // context.args.agents
        self._empty_bytes = _count_used_bytes(self.app)
        for _ in range(agents):
            with closing(HTTPClient(self.app.port, *self.app.create_agents(1))) as client:
                complete_events(client, per_agent)
        if backend.kind != "sqlite":
            # Write the history to disk now, so that the measurement does not include that work.
            tables = ", ".join(f"{DATABASE}.{table}" for table in metadata.tables)
            backend.execute(f"FLUSH TABLES {tables} FOR EXPORT")
        self.result |= {"agents": agents, "events": agents * per_agent}

    def start_worker(self, stack: ExitStack, events: int) -> None:
        """Start a worker that expects the given number of events."""
        self._queue, self._log = RestantePeer(self.app).prepare_worker(), HandlerLog(events)
        stack.enter_context(start_worker(self._queue, self._log, self.app.folder / "worker.log"))

    def deliver(self, number: int, body: bytes) -> None:
        """Publish an event on a new connection, and wait until the worker has handled it."""
        with closing(self._queue.open_publisher()) as publisher:
            publisher.publish([body])
        wait_until(lambda: self._log.called_at[number], "the worker to handle an event")

    def measure_size(self) -> Result:
        check_drained(self._queue, self._log)
        memory = {name: round(memory_mib(*pids)) for name, pids in self.app.server_pids().items()}
        growth = _count_used_bytes(self.app) - self._empty_bytes
        return {"memory_mib": memory, "event_bytes": round(growth / self.result["events"])}


def run(context: Context) -> Outcome:
    count = context.size(6, short=1)
    idle_seconds = count * EVENT_INTERVAL_SECONDS / 2
    warmup, *events = enumerate(islice(generate_payloads(0), 1 + count))
    with ExitStack() as stack:
        installations = [Installation(context, backend, stack) for backend in context.backends]
        for each in installations:
            each.start_worker(stack, 1 + count)
            each.deliver(*warmup)
        time.sleep(SETTLE_SECONDS)
        with _record_cpu(installations, "one_worker"):
            time.sleep(idle_seconds)
        with _record_cpu(installations, "six_events"):
            for event in events:
                for each in installations:
                    each.deliver(*event)
                time.sleep(EVENT_INTERVAL_SECONDS)
        results = [each.result | each.measure_size() for each in installations]
    print(report.format_idle(results))
    return Outcome(results, [])


@contextmanager
def _record_cpu(installations: Sequence[Installation], state: str) -> Iterator[None]:
    """Add the share of a core that each installation uses during the block to its result."""
    start, meters = time.monotonic(), [CPUMeter(each.app.server_pids()) for each in installations]
    yield
    seconds = time.monotonic() - start
    for each, meter in zip(installations, meters, strict=True):
        shares = {name: round(cpu / seconds, 5) for name, cpu in meter.read().items()}
        each.result["cpu_cores"][state] = shares


def _count_used_bytes(app: RestanteServer) -> int:
    """Return the size of the pages that hold rows and indexes, without free pages and logs."""
    with app.database.engine.connect() as connection:
        if app.backend.kind == "sqlite":
            query = (
                "SELECT (page_count - freelist_count) * page_size"
                " FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
            )
        else:
            connection.execute(text(f"ANALYZE TABLE {', '.join(metadata.tables)}")).all()
            query = (
                "SELECT SUM(stat_value) * @@innodb_page_size FROM mysql.innodb_index_stats"
                " WHERE database_name = DATABASE() AND stat_name = 'n_leaf_pages'"
            )
        return int(connection.scalar(text(query)))
