"""Queues that run on PostgreSQL: PGQueuer, procrastinate and pgmq.

The throughput scenario calls PGQueuer and procrastinate below their workers, which favors them.
"""

from __future__ import annotations

import asyncio
import hashlib
import urllib.request
import uuid
from collections.abc import Sequence
from datetime import timedelta
from functools import cache, partial
from typing import Any

import asyncpg
import orjson
import procrastinate
import psycopg
import uvloop
from pgqueuer.adapters.drivers.asyncpg import AsyncpgDriver
from pgqueuer.core.qm import QueueManager
from pgqueuer.ports.repository import EntrypointExecutionParameter
from pgqueuer.queries import Queries
from procrastinate.jobs import Status

from bench.harness.load import ClientFactory
from bench.peers.base import (
    Handler,
    Peer,
    WorkerQueue,
    Workspace,
    blocking,
    new_queue_names,
)
from testkit import debian, postgres
from testkit.processes import Process
from testkit.unavailable import Unavailable

REPORTED = ("server_version", "fsync", "synchronous_commit", "full_page_writes", "wal_sync_method")
TUNING = ("shared_buffers=1GB", "max_wal_size=2GB", "max_connections=200")
"""Resources comparable to those of the other databases. All other settings are the defaults."""
PGMQ_VERSION = "1.5.1"
PGMQ_URL = (
    f"https://raw.githubusercontent.com/pgmq/pgmq/v{PGMQ_VERSION}/pgmq-extension/sql/pgmq.sql"
)
PGMQ_SHA256 = "65b9302faa660539584769a572b57f2df76ccf1b3a2153c37cefc57b8db633e9"


class PostgresPeer(Peer):
    """A peer with its own database on a shared PostgreSQL server."""

    jobs_table = ""

    def __init__(self, workspace: Workspace) -> None:
        self.process, server_url = _start_postgres(workspace)
        _execute(f"{server_url}/postgres", f"CREATE DATABASE {self.name}")
        self.url = f"{server_url}/{self.name}"
        connection = psycopg.connect(self.url, autocommit=True)
        self._connection = workspace.stack.enter_context(connection)
        settings = {name: _execute(self.url, f"SHOW {name}")[0][0] for name in REPORTED}
        self.durable = settings["fsync"] == settings["synchronous_commit"] == "on"
        self.settings = " ".join(f"{name}={value}" for name, value in settings.items())

    def count_rows(self, condition: str = "true") -> int:
        query = f"SELECT count(*) FROM {self.jobs_table} WHERE {condition}"
        return self._connection.execute(query).fetchone()[0]

    def before_consume(self) -> None:
        """Analyze as autovacuum would. Otherwise the planner assumes that the table is empty."""
        _execute(self.url, f"ANALYZE {self.jobs_table}")


@cache
def _start_postgres(workspace: Workspace) -> tuple[Process, str]:
    """Start PostgreSQL once, and return its process and URL."""
    workspace.folder.chmod(0o711)  # PostgreSQL may run as another user.
    server = workspace.stack.enter_context(postgres.running(TUNING, workspace.folder))
    return server.process, server.url.rstrip("/")


def _execute(url: str, statement: str) -> list[Any]:
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else []


class PGQueuer(PostgresPeer):
    """Calls PGQueuer's `Queries` through asyncpg, with one entrypoint per client."""

    name, title = "pgqueuer", "PGQueuer"
    libraries = ("pgqueuer", "asyncpg")
    jobs_table = "pgqueuer"

    def __init__(self, workspace: Workspace) -> None:
        super().__init__(workspace)
        asyncio.run(self._install())

    async def _install(self) -> None:
        connection = await asyncpg.connect(self.url)
        await Queries(AsyncpgDriver(connection)).install()
        await connection.close()

    def prepare(self) -> ClientFactory:
        names = self._reset()
        return lambda number: PGQueuerClient(self.url, names[number])

    def prepare_worker(self) -> WorkerQueue:
        name = self._reset()[0]

        async def work(handle: Handler) -> None:
            manager = QueueManager(Queries(AsyncpgDriver(await asyncpg.connect(self.url))))

            @manager.entrypoint(name)
            async def run_job(job: Any) -> None:
                handle(orjson.loads(job.payload))

            await manager.run()

        open_publisher = partial(PGQueuerClient, self.url, name)
        return WorkerQueue(open_publisher, lambda handle: uvloop.run(work(handle)), self.count_rows)

    def _reset(self) -> list[str]:
        _execute(self.url, "TRUNCATE pgqueuer, pgqueuer_log")
        return new_queue_names()


class PGQueuerClient:
    def __init__(self, url: str, entrypoint: str) -> None:
        self.url, self.entrypoint = url, entrypoint
        self.worker_id = uuid.uuid4()
        self.loop = uvloop.new_event_loop()
        asyncio.set_event_loop(self.loop)
        self._connect()

    @blocking
    async def _connect(self) -> None:
        self.connection = await asyncpg.connect(self.url)
        self.queries = Queries(AsyncpgDriver(self.connection))
        self.entrypoints = {self.entrypoint: EntrypointExecutionParameter(concurrency_limit=0)}

    @blocking
    async def publish(self, bodies: Sequence[bytes]) -> None:
        count = len(bodies)
        created = await self.queries.enqueue([self.entrypoint] * count, list(bodies), [0] * count)
        if len(created) != count:
            raise RuntimeError("Some jobs were not published.")

    @blocking
    async def claim(self, limit: int) -> Sequence[Any]:
        return await self.queries.dequeue(
            batch_size=limit,
            entrypoints=self.entrypoints,
            queue_manager_id=self.worker_id,
            global_concurrency_limit=None,
            heartbeat_timeout=timedelta(seconds=60),
        )

    @blocking
    async def ack(self, claimed: Sequence[Any]) -> None:
        await self.queries.log_jobs([(job, "successful", None) for job in claimed])

    def payloads(self, claimed: Sequence[Any]) -> list[Any]:
        return [job.payload for job in claimed]

    @blocking
    async def close(self) -> None:
        await self.connection.close()


class Procrastinate(PostgresPeer):
    """Calls procrastinate's job manager through psycopg. Finished jobs are kept, its default."""

    name, title = "procrastinate", "Procrastinate"
    libraries = ("procrastinate", "psycopg")
    max_claim_batch = 1
    jobs_table = "procrastinate_jobs"

    def __init__(self, workspace: Workspace) -> None:
        super().__init__(workspace)
        asyncio.run(self._install())

    async def _install(self) -> None:
        app = _build_app(self.url)
        async with app.open_async():
            await app.schema_manager.apply_schema_async()

    def prepare(self) -> ClientFactory:
        names = self._reset()
        return lambda number: ProcrastinateClient(self.url, names[number])

    def prepare_worker(self) -> WorkerQueue:
        name = self._reset()[0]

        def run_worker(handle: Handler) -> None:
            app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=self.url))

            @app.task(name="bench")
            async def run_job(event: dict[str, Any]) -> None:
                handle(event)

            app.run_worker(queues=[name])

        count_unacked = partial(self.count_rows, "status != 'succeeded'")
        return WorkerQueue(partial(ProcrastinateClient, self.url, name), run_worker, count_unacked)

    def _reset(self) -> list[str]:
        tables = "procrastinate_jobs, procrastinate_events, procrastinate_workers"
        _execute(self.url, f"TRUNCATE {tables} RESTART IDENTITY CASCADE")
        return new_queue_names()


class ProcrastinateClient:
    def __init__(self, url: str, queue: str) -> None:
        self.app, self.queue = _build_app(url), queue
        task = self.app.task(name="bench")(_noop)
        self.deferrer = task.configure(queue=queue)
        self.loop = uvloop.new_event_loop()
        asyncio.set_event_loop(self.loop)
        self._connect()

    @blocking
    async def _connect(self) -> None:
        await self.app.open_async()
        self.jobs = self.app.job_manager
        self.worker_id = await self.jobs.register_worker()

    @blocking
    async def publish(self, bodies: Sequence[bytes]) -> None:
        events = [{"event": orjson.loads(body)} for body in bodies]
        if len(events) == 1:
            await self.deferrer.defer_async(**events[0])
        elif len(await self.deferrer.batch_defer_async(*events)) != len(events):
            raise RuntimeError("Some jobs were not published.")

    @blocking
    async def claim(self, limit: int) -> Sequence[Any]:
        job = await self.jobs.fetch_job(queues=[self.queue], worker_id=self.worker_id)
        return [job] if job else []

    @blocking
    async def ack(self, claimed: Sequence[Any]) -> None:
        for job in claimed:  # This raises if the job is not running.
            await self.jobs.finish_job(job, status=Status.SUCCEEDED, delete_job=False)

    def payloads(self, claimed: Sequence[Any]) -> list[Any]:
        return [job.task_kwargs["event"] for job in claimed]

    @blocking
    async def close(self) -> None:
        await self.app.close_async()


def _build_app(url: str) -> procrastinate.App:
    connector = procrastinate.PsycopgConnector(conninfo=url, min_size=1, max_size=1)
    return procrastinate.App(connector=connector)


def _noop(**_: object) -> None: ...


class PGMQ(PostgresPeer):
    """Calls pgmq's SQL functions through psycopg, with one queue (table) per client."""

    name, title = "pgmq", "pgmq"
    libraries = ("psycopg",)

    def __init__(self, workspace: Workspace) -> None:
        script = _fetch_pgmq_sql()
        super().__init__(workspace)
        _execute(self.url, script)
        self.settings = f"pgmq {PGMQ_VERSION} {self.settings}"
        self._queues: list[str] = []

    def prepare(self) -> ClientFactory:
        for name in self._queues:
            _execute(self.url, f"SELECT pgmq.drop_queue('{name}')")
        self._queues = new_queue_names()
        for name in self._queues:
            _execute(self.url, f"SELECT pgmq.create('{name}')")
        return lambda number: PGMQClient(self.url, self._queues[number])


def _fetch_pgmq_sql() -> str:
    """Download pgmq's installation script unless it is cached, and verify its checksum."""
    path = debian.cache() / f"pgmq-{PGMQ_VERSION}.sql"
    if not path.exists():
        try:
            with urllib.request.urlopen(PGMQ_URL, timeout=20) as response:
                path.write_bytes(response.read())
        except OSError as error:
            raise Unavailable(f"Cannot download {PGMQ_URL}: {error}. Save it as {path}.") from None
    content = path.read_bytes()
    if hashlib.sha256(content).hexdigest() != PGMQ_SHA256:
        raise Unavailable(f"{path} does not match the checksum of pgmq {PGMQ_VERSION}.")
    return content.decode()


class PGMQClient:
    def __init__(self, url: str, queue: str) -> None:
        self.connection = psycopg.connect(url, autocommit=True)
        self.queue = queue

    def publish(self, bodies: Sequence[bytes]) -> None:
        texts = [body.decode() for body in bodies]
        if len(texts) == 1:
            created = self._query("SELECT pgmq.send(%s, %s::jsonb)", texts[0])
        else:
            created = self._query("SELECT pgmq.send_batch(%s, %s::jsonb[])", texts)
        if len(created) != len(bodies):
            raise RuntimeError("Some messages were not published.")

    def claim(self, limit: int) -> Sequence[Any]:
        return self._query("SELECT msg_id, message FROM pgmq.read(%s, 60, %s)", limit)

    def ack(self, claimed: Sequence[Any]) -> None:
        numbers = [number for number, _ in claimed]
        if len(self._query("SELECT pgmq.delete(%s, %s::bigint[])", numbers)) != len(numbers):
            raise RuntimeError("An ack did not find its message.")

    def payloads(self, claimed: Sequence[Any]) -> list[Any]:
        return [message for _, message in claimed]

    def close(self) -> None:
        self.connection.close()

    def _query(self, statement: str, argument: object) -> list[Any]:
        return self.connection.execute(statement, (self.queue, argument)).fetchall()
