"""Measure the inputs of the capacity model in bench/scale.py.

This prints the CPU cost of an empty claim and of reading a notification, the storage per event, and
the throughput of 16 clients. Each event has its own idempotency key, ordering key and result.
The clients first use an inbox each, and then share one inbox, which serializes their publishes.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from sqlalchemy import delete, insert

from bench.harness.clients import HTTPClient, complete_events
from bench.harness.load import CLIENTS, PHASES, run_trial
from bench.harness.servers import RestanteServer
from bench.harness.system import MachineLoad, cpu_seconds
from bench.report import format_ms
from restante.ids import new_ids
from restante.models.inbox import (
    ArchivedEvent,
    EventContent,
    InboxEvent,
    OrderingKey,
    PublicationKey,
)
from restante.models.notifications import Notification
from restante.notifications.hub import Deduplicator, Hub
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_server.jobs.notifications import NotificationPollJob
from tests.support.databases.group import start_group
from tests.support.databases.servers import DatabaseServer, start
from tests.support.serving import RestanteCommand

ARCHIVE = ArchivedEvent.__tablename__
EMPTY_CLAIMS = 500
STORAGE_EVENTS = 20_000
NOTIFICATIONS = 100_000


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.one_inbox", description=__doc__)
    add = parser.add_argument
    add("--kind", choices=("mysql", "mariadb", "cluster"), default="mysql", help="database server")
    add("--batches", default="1,10,100", help="batch sizes")
    add("--seconds", type=float, default=3.0, help="length of each phase")
    add("--folder", help="parent folder for the server's data (use a real disk)")
    add(
        "--server-option",
        action="append",
        default=[],
        help="an option for the database server, as in --server-option=--name=value",
    )
    args = parser.parse_args()
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=args.folder)))
        server = _start_database(args.kind, folder / args.kind, args.server_option, stack)
        app = stack.enter_context(closing(RestanteServer(server, folder)))
        _print_empty_claim_cost(server, app)
        _print_notification_cost(server, app)
        _print_storage(server, app)
        print(f"{'':42}{'events/s':>10}{'p99':>12}   CPU µs per event: database, web")
        for batch in map(int, filter(None, args.batches.split(","))):
            for inboxes in (CLIENTS, 1):
                _print_throughput(app, inboxes, batch, args.seconds)


def _start_database(
    kind: str, folder: Path, options: list[str], stack: ExitStack
) -> DatabaseServer:
    """Start a single server, or a replication group of three and return its primary."""
    if kind == "cluster":
        group = start_group(folder, options=options)
        stack.callback(group.kill)
        return group.primary()
    server = start(kind, folder, options=["--innodb-buffer-pool-size=1G", *options])
    stack.callback(server.kill)
    return server


def _print_throughput(app: RestanteServer, inboxes: int, batch: int, seconds: float) -> None:
    load, agents = MachineLoad(), app.create_agents(inboxes)
    trial = run_trial(
        lambda index: HTTPClient(app.port, agents[index % inboxes], ordered=True),
        batch=batch,
        seconds=seconds,
        server_pids=app.server_pids(),
    )
    for name, label in PHASES.items():
        phase = getattr(trial, name)
        database_us, web_us = phase.cpu_us["database"], phase.cpu_us["web"]
        print(
            f"  {CLIENTS} clients, {inboxes:>2} inboxes, {label:>11} b{batch:<4}{phase.rate:>10,.0f}"
            f"{format_ms(phase.p99_ms):>12}   {database_us:,.0f}, {web_us:,.0f}   {load.to_dict()}"
        )


def _print_empty_claim_cost(server: DatabaseServer, app: RestanteServer) -> None:
    workers = app.worker_pids()
    with closing(HTTPClient(app.port, *app.create_agents(1))) as client:
        database_before, web_before = cpu_seconds(server.pid), cpu_seconds(*workers)
        for _ in range(EMPTY_CLAIMS):
            client.claim(10)
    database_us = 1e6 * (cpu_seconds(server.pid) - database_before) / EMPTY_CLAIMS
    web_us = 1e6 * (cpu_seconds(*workers) - web_before) / EMPTY_CLAIMS
    print(f"  CPU µs per empty claim: database {database_us:,.0f}, web {web_us:,.0f}")


def _print_notification_cost(server: DatabaseServer, app: RestanteServer) -> None:
    """Print what one process spends on a notification for an inbox that it does not serve."""
    database = Database(make_engine(app.url))
    job = NotificationPollJob(database, Hub(), Deduplicator())
    job.run_once()
    rows = [{"recipient_id": id_, "project_id": id_, "head": 1} for id_ in new_ids(NOTIFICATIONS)]
    database.run(lambda session: session.execute(insert(Notification), rows))
    database_before, web_before = cpu_seconds(server.pid), time.process_time()
    read = sum(iter(lambda: job.run_once()["read"], 0))
    database_us = 1e6 * (cpu_seconds(server.pid) - database_before) / read
    web_us = 1e6 * (time.process_time() - web_before) / read
    database.run(lambda session: session.execute(delete(Notification)))
    database.engine.dispose()
    print(f"  CPU µs per notification and process: database {database_us:.1f}, web {web_us:.1f}")


def _print_storage(server: DatabaseServer, app: RestanteServer) -> None:
    """Print the bytes that an event with a 300-byte payload takes in tables and in the binary log."""
    models = (InboxEvent, EventContent, PublicationKey, OrderingKey)
    tables, settings = [model.__tablename__ for model in models], dict(app.served.settings)

    def maintain() -> None:
        RestanteCommand(app.url, settings=settings).run("maintain", "--once", timeout_seconds=300)

    with closing(HTTPClient(app.port, *app.create_agents(1), ordered=True)) as client:
        # Only the second pass counts, because by then InnoDB reuses the space of settled events.
        for _ in range(2):
            tables_before, log_before = _table_bytes(server, *tables), _log_bytes(server)
            complete_events(client, STORAGE_EVENTS)
    table_bytes = (_table_bytes(server, *tables) - tables_before) / STORAGE_EVENTS
    log_bytes = (_log_bytes(server) - log_before) / STORAGE_EVENTS
    print(f"  bytes per completed event: tables {table_bytes:,.0f}, binary log {log_bytes:,.0f}")

    archive_before = _table_bytes(server, ARCHIVE)
    settings["RESTANTE_RETENTION_DAYS"] = "0.00001"
    rows, previous = 0, -1
    while previous < rows < 2 * STORAGE_EVENTS:
        maintain()
        previous, rows = rows, server.execute(f"SELECT COUNT(*) FROM bench.{ARCHIVE}")[0][0]
    archive_bytes = (_table_bytes(server, ARCHIVE) - archive_before) / max(1, rows)
    print(f"  bytes per archived event: {archive_bytes:,.0f} ({rows} rows)")


def _table_bytes(server: DatabaseServer, *tables: str) -> int:
    names = ", ".join(f"'bench/{table}'" for table in tables)
    view = "INNODB_TABLESPACES" if server.kind == "mysql" else "INNODB_SYS_TABLESPACES"
    query = f"SELECT SUM(FILE_SIZE) FROM information_schema.{view} WHERE NAME IN ({names})"
    return int(server.execute(query)[0][0])


def _log_bytes(server: DatabaseServer) -> int:
    """Return the size of the binary log. MariaDB runs without one."""
    logs = server.execute("SHOW BINARY LOGS") if server.kind == "mysql" else []
    return sum(int(row[1]) for row in logs)


if __name__ == "__main__":
    main()
