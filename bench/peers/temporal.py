"""Temporal's development server, with one standalone activity for each event.

The SDK's threads do not survive a fork, so only child processes may connect with it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from datetime import timedelta
from functools import partial

import orjson
import uvloop
from temporalio import activity
from temporalio.client import Client
from temporalio.common import ActivityIDReusePolicy
from temporalio.worker import Worker

from bench.harness.clients import build_result, new_key
from bench.harness.load import run_in_process
from bench.peers.base import Handler, Peer, WorkerQueue, Workspace, blocking, new_queue_name
from tests.support.ports import free_port
from tests.support.programs import conda
from tests.support.programs.unavailable import run

PACKAGE = "temporalio-cli==1.7.0"
PRAGMAS = ("journal_mode=WAL", "synchronous=FULL")
DYNAMIC_CONFIG = (
    "activity.enableStandalone=true",
    "history.enableChasm=true",
    "matching.numTaskqueueReadPartitions=1",
    "matching.numTaskqueueWritePartitions=1",
    "frontend.enableServerVersionCheck=false",  # The check reports usage to Temporal.
)


class Temporal(Peer):
    """Runs `temporal server start-dev` on a SQLite file, and a worker with default settings."""

    title = "Temporal, development server"
    libraries = ("temporalio",)

    def __init__(self, workspace: Workspace) -> None:
        program = conda.install_packages("temporal", PACKAGE) / "temporal"
        folder, port = workspace.subfolder("temporal"), free_port()
        command = [
            *(program, "server", "start-dev", "--headless", "--ip=127.0.0.1", f"--port={port}"),
            f"--db-filename={folder / 'temporal.db'}",
            *(f"--sqlite-pragma={pragma}" for pragma in PRAGMAS),
            *(f"--dynamic-config-value={value}" for value in DYNAMIC_CONFIG),
        ]
        settings = {"HOME": str(folder), "TEMPORAL_VERSION_CHECK_DISABLED": "1"}
        self.process = workspace.start("temporal", command, port, env=settings)
        self.settings = run([program, "--version"], failing="reading the version").strip()
        self._address = f"127.0.0.1:{port}"

    def prepare_worker(self) -> WorkerQueue:
        connect = partial(TemporalClient, self._address, new_queue_name())
        return WorkerQueue(
            connect,
            lambda handle: connect().work(handle),
            partial(run_in_process, lambda: connect().count_unfinished()),
        )


class TemporalClient:
    def __init__(self, address: str, task_queue: str) -> None:
        self.task_queue = task_queue
        self.loop = uvloop.new_event_loop()
        asyncio.set_event_loop(self.loop)
        self.client = self.loop.run_until_complete(Client.connect(address))

    @blocking
    async def publish(self, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            await self.client.start_activity(
                "run_job",
                orjson.loads(body),
                id=new_key(),
                id_reuse_policy=ActivityIDReusePolicy.REJECT_DUPLICATE,
                task_queue=self.task_queue,
                start_to_close_timeout=timedelta(minutes=1),
            )

    @blocking
    async def work(self, handle: Handler) -> None:
        @activity.defn
        async def run_job(payload: dict) -> dict:
            handle(payload)
            return build_result(payload)

        await Worker(self.client, task_queue=self.task_queue, activities=[run_job]).run()

    @blocking
    async def count_unfinished(self) -> int:
        query = f"TaskQueue = '{self.task_queue}' AND ExecutionStatus != 'Completed'"
        return (await self.client.count_activities(query)).count

    def close(self) -> None:
        self.loop.close()
