"""NATS JetStream, through nats-py: one work-queue stream, and a durable pull consumer per agent."""

from __future__ import annotations

import asyncio
import json
import os
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import nats
import orjson
import uvloop
from nats.js import JetStreamContext
from nats.js.api import AckPolicy, RetentionPolicy, StorageType

from bench.harness.clients import new_key
from bench.harness.network import start_proxy
from bench.harness.workload import Workload
from bench.peers.base import (
    PASSWORD,
    PREFETCH,
    USER,
    Handler,
    Peer,
    WorkerQueue,
    Workspace,
    blocking,
    new_queue_name,
)
from tests.support.ports import free_port
from tests.support.programs import debian

STREAM = "agents"
TIMEOUT_SECONDS = 20.0
IDLE_FETCH_SECONDS, HEARTBEAT_SECONDS = 300.0, 30.0
"""These match the intervals of an idle Restante worker."""


class JetStream(Peer):
    """Waits for every publish to be confirmed."""

    title = "NATS JetStream"
    libraries = ("nats-py",)

    def __init__(self, workspace: Workspace) -> None:
        port = free_port()
        self.url = _build_url(port)
        self._workspace, self._port, self._name = workspace, port, ""
        # By default, NATS confirms a publish up to two minutes before it syncs.
        self._start(sync_interval="always")
        asyncio.run(self._create_stream())

    def prepare_worker(self) -> WorkerQueue:
        self._name = asyncio.run(self._reset())
        connect = partial(JetStreamClient, self.url, self._name)
        return WorkerQueue(
            connect, lambda handle: connect().work(handle), lambda: asyncio.run(self._count())
        )

    @contextmanager
    def prepare_remote_worker(self, workload: Workload, folder: Path) -> Iterator[WorkerQueue]:
        def run(handle: Handler) -> None:
            client = JetStreamClient(_build_url(port), self._name)
            client.work_concurrently(handle, workload, workload.slots * self.messages_per_slot)

        with start_proxy(self._port, folder) as port:
            yield self.prepare_worker()._replace(run_worker=run)

    def prepare_backlog(self, count: int) -> WorkerQueue:
        """Fill the queue without a sync for each message, which would take minutes."""
        self.process.stop()
        self._start(sync_interval="2m")
        queue = super().prepare_backlog(count)
        self.process.stop()
        os.sync()
        self._start(sync_interval="always")
        return queue

    def connect_idle_agents(self, count: int) -> IdleConsumers:
        return IdleConsumers(self.url, count)

    def _start(self, *, sync_interval: str) -> None:
        workspace, port = self._workspace, self._port
        folder, monitor_port = workspace.subfolder("nats"), free_port()
        (folder / "nats.conf").write_text(
            f'listen: "127.0.0.1:{port}"\nhttp: "127.0.0.1:{monitor_port}"\n'
            f'authorization {{ user: {USER}, password: "{PASSWORD}", timeout: 20 }}\n'
            f'jetstream {{ store_dir: "{folder}/data"\n sync_interval: "{sync_interval}" }}\n'
        )
        # The version in Debian 12 does not support that setting.
        program = debian.command(debian.unpacked("nats", "nats-server", suite="sid"), "nats-server")
        self.process = workspace.start("nats", [*program, "-c", folder / "nats.conf"], port)
        with urllib.request.urlopen(
            f"http://127.0.0.1:{monitor_port}/varz", timeout=10
        ) as response:
            status = json.load(response)
        self.durable = status["jetstream"]["config"].get("sync_always", False)
        self.settings = f"nats-server {status['version']}"

    async def _create_stream(self) -> None:
        async with await nats.connect(self.url) as connection:
            await connection.jetstream().add_stream(
                name=STREAM,
                subjects=[f"{STREAM}.*"],
                storage=StorageType.FILE,
                max_consumers=10_000,
                retention=RetentionPolicy.WORK_QUEUE,
            )

    async def _count(self) -> int:
        async with await nats.connect(self.url) as connection:
            streams = connection.jetstream(timeout=TIMEOUT_SECONDS)
            return (await streams.stream_info(STREAM)).state.messages

    async def _reset(self) -> str:
        """Delete any messages of a failed trial, and return the name of a new consumer."""
        name, leftovers = new_queue_name(), await self._count()
        async with await nats.connect(self.url) as connection:
            streams = connection.jetstream(timeout=TIMEOUT_SECONDS)
            if leftovers:
                await streams.purge_stream(STREAM)
            await _add_consumer(streams, name)
        return name


class IdleConsumers:
    """Durable consumers that each wait in a fetch, on their own connection."""

    def __init__(self, url: str, count: int) -> None:
        self.loop = uvloop.new_event_loop()
        self._fetches: dict[JetStreamContext.PullSubscription, asyncio.Task[None]] = {}
        for first in range(0, count, 50):
            self._connect_all(url, range(count)[first : first + 50])

    @blocking
    async def idle(self) -> None:
        await asyncio.sleep(1)

    @blocking
    async def count_connected(self) -> int:
        async def is_waiting(consumer: JetStreamContext.PullSubscription) -> bool:
            return (await consumer.consumer_info()).num_waiting > 0

        # A consumer may be between two fetches, so ask twice.
        return sum([await is_waiting(each) or await is_waiting(each) for each in self._fetches])

    @blocking
    async def _connect_all(self, url: str, numbers: range) -> None:
        await asyncio.gather(*(self._connect(url, f"idle_{number}") for number in numbers))

    async def _connect(self, url: str, name: str) -> None:
        connection = await nats.connect(url, allow_reconnect=False, connect_timeout=TIMEOUT_SECONDS)
        streams = connection.jetstream(timeout=TIMEOUT_SECONDS)
        await _add_consumer(streams, name)
        consumer = await streams.pull_subscribe_bind(name, STREAM)

        async def fetch() -> None:
            while True:
                with suppress(TimeoutError):
                    await consumer.fetch(timeout=IDLE_FETCH_SECONDS, heartbeat=HEARTBEAT_SECONDS)

        self._fetches[consumer] = asyncio.create_task(fetch())


class JetStreamClient:
    def __init__(self, url: str, name: str) -> None:
        self.url, self.name = url, name
        self.loop = uvloop.new_event_loop()
        asyncio.set_event_loop(self.loop)
        self._connect()

    @blocking
    async def _connect(self) -> None:
        self.connection = await nats.connect(self.url)
        self.stream = self.connection.jetstream(timeout=TIMEOUT_SECONDS)
        self.consumer = await self.stream.pull_subscribe_bind(self.name, STREAM)

    @blocking
    async def publish(self, bodies: Sequence[bytes]) -> None:
        sent = [
            await self.stream.publish_async(
                f"{STREAM}.{self.name}", body, headers={"Nats-Msg-Id": new_key()}
            )
            for body in bodies
        ]
        await asyncio.gather(*sent)

    @blocking
    async def work(self, handle: Handler) -> None:
        """Handle messages forever. A fetch waits to fill its batch, so ask only for what is there."""
        pending = 0
        while True:
            with suppress(TimeoutError):
                limit = max(1, min(pending, PREFETCH))
                for message in await self.consumer.fetch(limit, timeout=TIMEOUT_SECONDS):
                    handle(orjson.loads(message.data))
                    await message.ack()
                    pending = message.metadata.num_pending

    @blocking
    async def work_concurrently(self, handle: Handler, workload: Workload, held: int) -> None:
        """Hold up to `held` messages, and fetch another with each ack, forever."""
        slots = asyncio.Semaphore(workload.slots)

        async def pull() -> None:
            # In nats-py, concurrent fetches need their own subscriptions.
            consumer = await self.stream.pull_subscribe_bind(self.name, STREAM)
            while True:
                with suppress(TimeoutError):
                    (message,) = await consumer.fetch(timeout=TIMEOUT_SECONDS)
                    async with slots:
                        handle(payload := orjson.loads(message.data))
                        await asyncio.sleep(workload.durations[payload["id"]])
                    await message.ack()

        await asyncio.gather(*(pull() for _ in range(held)))

    @blocking
    async def close(self) -> None:
        await self.connection.close()


def _build_url(port: int) -> str:
    return f"nats://{USER}:{PASSWORD}@127.0.0.1:{port}"


async def _add_consumer(streams: JetStreamContext, name: str) -> None:
    await streams.add_consumer(
        STREAM,
        durable_name=name,
        filter_subject=f"{STREAM}.{name}",
        ack_policy=AckPolicy.EXPLICIT,
        ack_wait=60,
    )
