"""NATS JetStream, through nats-py: a work-queue stream and a durable pull consumer per client."""

from __future__ import annotations

import asyncio
import json
import urllib.request
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import nats
import orjson
import uvloop
from nats.js.api import AckPolicy, RetentionPolicy, StorageType

from bench.harness.load import CLIENTS, ClientFactory
from bench.peers.base import (
    PASSWORD,
    PREFETCH,
    USER,
    Handler,
    Peer,
    WorkerQueue,
    Workspace,
    blocking,
    new_queue_names,
)
from testkit import debian
from testkit.ports import free_port

TIMEOUT_SECONDS = 20.0


class JetStream(Peer):
    """Waits for every publish to be confirmed, and for the last ack of each batch."""

    title = "NATS JetStream"
    libraries = ("nats-py",)

    def __init__(self, workspace: Workspace) -> None:
        port = free_port()
        self.url = f"nats://{USER}:{PASSWORD}@127.0.0.1:{port}"
        folder, monitor_port = workspace.subfolder("nats"), free_port()
        # Without sync_interval, NATS confirms a publish up to two minutes before it syncs.
        (folder / "nats.conf").write_text(
            f'listen: "127.0.0.1:{port}"\nhttp: "127.0.0.1:{monitor_port}"\n'
            f'authorization {{ user: {USER}, password: "{PASSWORD}" }}\n'
            f'jetstream {{ store_dir: "{folder}/data"\n sync_interval: always }}\n'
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

    def prepare(self) -> ClientFactory:
        names = asyncio.run(self._reset(CLIENTS))
        return lambda number: JetStreamClient(self.url, names[number])

    def prepare_worker(self) -> WorkerQueue:
        (name,) = asyncio.run(self._reset(1))
        connect = partial(JetStreamClient, self.url, name)
        return WorkerQueue(
            connect, lambda handle: connect().work(handle), lambda: asyncio.run(self._count(name))
        )

    async def _count(self, name: str) -> int:
        async with await nats.connect(self.url) as connection:
            return (await connection.jetstream().stream_info(name)).state.messages

    async def _reset(self, count: int) -> list[str]:
        names = new_queue_names(count)
        async with await nats.connect(self.url) as connection:
            streams = connection.jetstream(timeout=TIMEOUT_SECONDS)
            for old in await streams.streams_info():
                await streams.delete_stream(old.config.name)
            for name in names:
                await streams.add_stream(
                    name=name, storage=StorageType.FILE, retention=RetentionPolicy.WORK_QUEUE
                )
                await streams.add_consumer(
                    name, durable_name=name, ack_policy=AckPolicy.EXPLICIT, ack_wait=60
                )
        return names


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
        self.consumer = await self.stream.pull_subscribe_bind(self.name, self.name)

    @blocking
    async def publish(self, bodies: Sequence[bytes]) -> None:
        sent = [await self.stream.publish_async(self.name, body) for body in bodies]
        await asyncio.gather(*sent)

    @blocking
    async def claim(self, limit: int) -> Sequence[Any]:
        try:
            return await self.consumer.fetch(limit, timeout=2)
        except nats.errors.TimeoutError:
            return []

    @blocking
    async def ack(self, claimed: Sequence[Any]) -> None:
        for message in claimed[:-1]:
            await message.ack()
        await claimed[-1].ack_sync(timeout=TIMEOUT_SECONDS)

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

    def payloads(self, claimed: Sequence[Any]) -> list[Any]:
        return [message.data for message in claimed]

    @blocking
    async def close(self) -> None:
        await self.connection.close()
