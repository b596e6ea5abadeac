"""DBOS, a library that runs in the worker and saves each step in PostgreSQL."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Sequence
from functools import partial
from typing import Any

import orjson
from dbos import DBOS, DBOSClient

from bench.harness.clients import new_key
from bench.harness.jobs import JOBS_AT_ONCE, JobShape
from bench.harness.load import run_in_process
from bench.peers.base import Handler, WorkerQueue, Workspace, new_queue_name
from bench.peers.postgres import PostgresPeer

POLL_SECONDS = 0.01
"""With the default of one second, the worker would start only JOBS_AT_ONCE jobs a second."""


class DBOSPeer(PostgresPeer):
    """Runs each job as a workflow from a queue."""

    title = "DBOS"
    libraries = ("dbos",)
    note = "DBOS has no server. It runs inside the worker, which writes directly to PostgreSQL"

    def __init__(self, workspace: Workspace) -> None:
        super().__init__(workspace)
        self.settings = f"a library on {self.settings}"
        run_in_process(self._launch)  # Creates the tables.

    def prepare_job_worker(self, shape: JobShape, _seconds: float) -> WorkerQueue:
        name = new_queue_name()
        unfinished = "SELECT count(*) FROM dbos.workflow_status WHERE status <> 'SUCCESS'"
        return WorkerQueue(
            partial(DBOSPublisher, self.url, name),
            partial(self._run_worker, name, shape),
            partial(self._query, unfinished),
        )

    def before_consume(self) -> None:
        self._connection.execute("ANALYZE dbos.workflow_status")

    def _launch(self, *queues: str) -> None:
        config = {"name": "bench", "application_version": "1", "log_level": "WARNING"}
        DBOS(config=config | {"system_database_url": self.url})
        DBOS.listen_queues(list(queues))  # Otherwise it also polls the queues of earlier trials.
        DBOS.launch()
        for name in queues:
            DBOS.register_queue(
                name, worker_concurrency=JOBS_AT_ONCE, polling_interval_sec=POLL_SECONDS
            )

    def _run_worker(self, name: str, shape: JobShape, handle: Handler) -> None:
        register = _register_parallel_job if shape.parallel else _register_sequential_job
        register(shape, handle)
        self._launch(name)
        signal.pause()


class DBOSPublisher:
    """Enqueues workflows. A workflow's ID is its idempotency key."""

    def __init__(self, url: str, name: str) -> None:
        self._client = DBOSClient(system_database_url=url)
        self._options = {"queue_name": name, "workflow_name": "run_job"}

    def publish(self, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            self._client.enqueue(self._options | {"workflow_id": new_key()}, orjson.loads(body))

    def close(self) -> None:
        self._client.destroy()


def _register_sequential_job(shape: JobShape, handle: Handler) -> None:
    @DBOS.step()
    def step(job: dict[str, Any], number: int) -> dict[str, Any]:
        return shape.run_step(handle, job, number)

    @DBOS.workflow(name="run_job")
    def run_job(job: dict[str, Any]) -> dict[str, Any]:
        for number in range(shape.steps):
            step(job, number)
        return shape.finish_job(handle, job)


def _register_parallel_job(shape: JobShape, handle: Handler) -> None:
    @DBOS.step()
    async def step(job: dict[str, Any], number: int) -> dict[str, Any]:
        return shape.run_step(handle, job, number)

    @DBOS.workflow(name="run_job")
    async def run_job(job: dict[str, Any]) -> dict[str, Any]:
        await asyncio.gather(*(step(job, number) for number in range(shape.steps)))
        return shape.finish_job(handle, job)
