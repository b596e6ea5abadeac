"""NATS JetStream, through nats-py: one file-backed work queue, and a pull consumer per client."""

from __future__ import annotations

import asyncio
import json
import urllib.request
from collections.abc import Sequence
from typing import Any

import nats
import uvloop
from nats.js.api import (
    AckPolicy,
    ConsumerConfig,
    DiscardPolicy,
    RetentionPolicy,
    StorageType,
    StreamConfig,
)

from bench.harness.load import ClientFactory
from bench.peers.base import Peer, Workspace, blocking, new_queue_names
from testkit import debian
from testkit.ports import free_port

STREAM = "bench"
TIMEOUT_SECONDS = 20.0


class JetStream(Peer):
    """Waits for every publish to be confirmed, and for the last ack of each batch."""

    name, title = "nats", "NATS JetStream"
    libraries = ("nats-py",)

    def __init__(self, workspace: Workspace) -> None:
        self.port = free_port()
        folder, monitor_port = workspace.subfolder("nats"), free_port()
        # Without sync_interval, NATS confirms a publish up to two minutes before it syncs.
        (folder / "nats.conf").write_text(
            f'listen: "127.0.0.1:{self.port}"\nhttp: "127.0.0.1:{monitor_port}"\n'
            f'jetstream {{ store_dir: "{folder}/data"\n sync_interval: always }}\n'
        )
        # The version in Debian stable does not support that setting.
        program = debian.command(debian.unpacked("nats", "nats-server", suite="sid"), "nats-server")
        self.process = workspace.start("nats", [*program, "-c", folder / "nats.conf"], self.port)
        with urllib.request.urlopen(
            f"http://127.0.0.1:{monitor_port}/varz", timeout=10
        ) as response:
            status = json.load(response)
        self.durable = status["jetstream"]["config"].get("sync_always", False)
        self.settings = f"nats-server {status['version']}, on files, sync_always={self.durable}"

    def prepare(self) -> ClientFactory:
        names, url = new_queue_names(), f"nats://127.0.0.1:{self.port}"
        asyncio.run(_recreate_stream(url, names))
        return lambda number: JetStreamClient(url, names[number])


async def _recreate_stream(url: str, names: Sequence[str]) -> None:
    connection = await nats.connect(url)
    stream = connection.jetstream(timeout=TIMEOUT_SECONDS)
    for old in await stream.streams_info():
        await stream.delete_stream(old.config.name)
    await stream.add_stream(
        StreamConfig(
            name=STREAM,
            subjects=[f"{STREAM}.>"],
            storage=StorageType.FILE,
            num_replicas=1,
            retention=RetentionPolicy.WORK_QUEUE,
            discard=DiscardPolicy.NEW,
        )
    )
    for name in names:
        await stream.add_consumer(
            STREAM,
            ConsumerConfig(
                durable_name=name,
                filter_subject=f"{STREAM}.{name}",
                ack_policy=AckPolicy.EXPLICIT,
                ack_wait=60,
                max_ack_pending=5_000,
            ),
        )
    await connection.close()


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
        subject = f"{STREAM}.{self.name}"
        sent = [await self.stream.publish_async(subject, body) for body in bodies]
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

    def payloads(self, claimed: Sequence[Any]) -> list[Any]:
        return [message.data for message in claimed]

    @blocking
    async def close(self) -> None:
        await self.connection.close()
