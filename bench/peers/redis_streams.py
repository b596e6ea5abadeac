"""Redis Streams, through redis-py."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from typing import Any

import redis

from bench.harness.load import ClientFactory
from bench.peers.base import Peer, Workspace, new_queue_names
from testkit.ports import free_port
from testkit.unavailable import Unavailable

GROUP = "bench"
REPORTED = ("appendonly", "appendfsync", "no-appendfsync-on-rewrite")


class RedisStreams(Peer):
    """Uses one stream and consumer group per client. A batch is one MULTI transaction."""

    name, title = "redis", "Redis Streams"
    libraries = ("redis",)

    def __init__(self, workspace: Workspace) -> None:
        self.port = free_port()
        program, folder = shutil.which("redis-server"), workspace.subfolder("redis")
        if not program:
            raise Unavailable("Redis is not installed. Run `apt-get install redis-server`.")
        options = ("--bind", "127.0.0.1", "--port", str(self.port), "--dir", str(folder))
        durability = ("--appendonly", "yes", "--appendfsync", "always", "--save", "")
        self.process = workspace.start("redis", [program, *options, *durability], self.port)
        with redis.Redis(port=self.port, decode_responses=True) as server:
            config = {name: server.config_get(name)[name] for name in REPORTED}
            version = server.info("server")["redis_version"]
        self.durable = config["appendonly"] == "yes" and config["appendfsync"] == "always"
        self.settings = " ".join([f"Redis {version}", *(f"{k}={v}" for k, v in config.items())])

    def prepare(self) -> ClientFactory:
        names, port = new_queue_names(), self.port
        with redis.Redis(port=port) as server:
            server.flushall()
            for name in names:
                server.xgroup_create(name, GROUP, id="0", mkstream=True)
        return lambda number: RedisClient(port, names[number])


class RedisClient:
    def __init__(self, port: int, name: str) -> None:
        # With RESP2, XREADGROUP returns a list.
        self.server, self.name = redis.Redis(port=port, protocol=2), name

    def publish(self, bodies: Sequence[bytes]) -> None:
        if len(bodies) == 1:
            self.server.xadd(self.name, {"p": bodies[0]})
            return
        with self.server.pipeline(transaction=True) as pipeline:
            for body in bodies:
                pipeline.xadd(self.name, {"p": body})
            pipeline.execute()  # This raises if any command failed.

    def claim(self, limit: int) -> Sequence[Any]:
        response = self.server.xreadgroup(GROUP, "bench", {self.name: ">"}, count=limit)
        return response[0][1] if response else []

    def ack(self, claimed: Sequence[Any]) -> None:
        entries = [entry for entry, _ in claimed]
        with self.server.pipeline(transaction=True) as pipeline:
            pipeline.xack(self.name, GROUP, *entries)
            pipeline.xdel(self.name, *entries)
            if pipeline.execute()[0] != len(entries):
                raise RuntimeError("An ack did not find its entry.")

    def payloads(self, claimed: Sequence[Any]) -> list[Any]:
        return [fields[b"p"] for _, fields in claimed]

    def close(self) -> None:
        self.server.close()
