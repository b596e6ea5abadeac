"""PGQueuer on PostgreSQL. Its clients connect directly to the database."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Any

import asyncpg
import orjson
import psycopg
import uvloop
from pgqueuer.adapters.drivers.asyncpg import AsyncpgDriver
from pgqueuer.core.qm import QueueManager
from pgqueuer.queries import Queries

from bench.harness.clients import new_key
from bench.peers.base import (
    Handler,
    Peer,
    WorkerQueue,
    Workspace,
    blocking,
    new_queue_name,
)
from tests.support.databases import postgres

TUNING = ("shared_buffers=1GB", "max_wal_size=2GB", "max_connections=200")
"""Resources comparable to those of the other databases. All other settings are the defaults."""


class PostgresPeer(Peer):
    """A library whose only server is PostgreSQL."""

    def __init__(self, workspace: Workspace) -> None:
        server = workspace.stack.enter_context(postgres.running(TUNING, workspace.folder))
        self.process, self.url = server.process, f"{server.url}postgres"
        self._connection = workspace.stack.enter_context(psycopg.connect(self.url, autocommit=True))
        self.durable = self._query("SHOW fsync") == self._query("SHOW synchronous_commit") == "on"
        self.settings = f"PostgreSQL {self._query('SHOW server_version').split()[0]}"

    def _query(self, statement: str) -> Any:
        return self._connection.execute(statement).fetchone()[0]


class PGQueuer(PostgresPeer):
    """Runs PGQueuer's `QueueManager` with its default settings."""

    title = "PGQueuer"
    libraries = ("pgqueuer", "asyncpg")

    def __init__(self, workspace: Workspace) -> None:
        super().__init__(workspace)
        asyncio.run(self._install())

    async def _install(self) -> None:
        connection = await asyncpg.connect(self.url)
        await Queries(AsyncpgDriver(connection)).install()
        await connection.close()

    def prepare_worker(self) -> WorkerQueue:
        self._connection.execute("TRUNCATE pgqueuer, pgqueuer_log")
        name = new_queue_name()

        async def work(handle: Handler) -> None:
            manager = QueueManager(Queries(AsyncpgDriver(await asyncpg.connect(self.url))))

            @manager.entrypoint(name)
            async def run_job(job: Any) -> None:
                handle(orjson.loads(job.payload))

            await manager.run()

        return WorkerQueue(
            partial(PGQueuerClient, self.url, name),
            lambda handle: uvloop.run(work(handle)),
            partial(self._query, "SELECT count(*) FROM pgqueuer"),
        )

    def before_consume(self) -> None:
        """Analyze as autovacuum would. Otherwise the planner assumes that the table is empty."""
        self._connection.execute("ANALYZE pgqueuer")


class PGQueuerClient:
    def __init__(self, url: str, entrypoint: str) -> None:
        self.url, self.entrypoint = url, entrypoint
        self.loop = uvloop.new_event_loop()
        asyncio.set_event_loop(self.loop)
        self._connect()

    @blocking
    async def _connect(self) -> None:
        self.connection = await asyncpg.connect(self.url)
        self.queries = Queries(AsyncpgDriver(self.connection))

    @blocking
    async def publish(self, bodies: Sequence[bytes]) -> None:
        count = len(bodies)
        created = await self.queries.enqueue(
            [self.entrypoint] * count,
            list(bodies),
            [0] * count,
            dedupe_key=[new_key() for _ in bodies],
        )
        if len(created) != count:
            raise RuntimeError("Some jobs were not published.")

    @blocking
    async def close(self) -> None:
        await self.connection.close()
