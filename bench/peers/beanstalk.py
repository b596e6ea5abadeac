"""beanstalkd, through greenstalk. Its protocol has no batches."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from typing import Any

import greenstalk

from bench.harness.load import ClientFactory
from bench.peers.base import Peer, Workspace, new_queue_names
from tests.support.ports import free_port
from tests.support.unavailable import Unavailable


class Beanstalkd(Peer):
    """Uses one tube per client. `-f 0` syncs the log on every write."""

    name = "beanstalkd"
    libraries = ("greenstalk",)
    max_publish_batch = max_claim_batch = 1

    def __init__(self, workspace: Workspace) -> None:
        self.port = free_port()
        program, folder = shutil.which("beanstalkd"), workspace.subfolder("beanstalkd")
        if not program:
            raise Unavailable("beanstalkd is not installed. Run `apt-get install beanstalkd`.")
        command = [program, "-l", "127.0.0.1", "-p", str(self.port), "-b", folder, "-f", "0"]
        self.process = workspace.start("beanstalkd", command, self.port)
        with _connect(self.port, "bench") as server:
            server.put(b"probe")
            stats = server.stats()
            server.delete(server.reserve(timeout=1))
        # The server reports only that it writes the log, not whether it syncs.
        self.durable = int(stats["binlog-records-written"]) > 0
        self.settings = f"beanstalkd {stats['version']} -b -f 0, binlog written: {self.durable}"

    def prepare(self) -> ClientFactory:
        names, port = new_queue_names(), self.port
        return lambda number: BeanstalkClient(port, names[number])


class BeanstalkClient:
    def __init__(self, port: int, tube: str) -> None:
        self.server = _connect(port, tube)

    def publish(self, bodies: Sequence[bytes]) -> None:
        for body in bodies:
            self.server.put(body)

    def claim(self, limit: int) -> Sequence[Any]:
        try:
            return [self.server.reserve(timeout=0)]
        except greenstalk.TimedOutError:
            return []

    def ack(self, claimed: Sequence[Any]) -> None:
        for job in claimed:  # This raises if the job no longer exists.
            self.server.delete(job)

    def payloads(self, claimed: Sequence[Any]) -> list[Any]:
        return [job.body for job in claimed]

    def close(self) -> None:
        self.server.close()


def _connect(port: int, tube: str) -> greenstalk.Client:
    return greenstalk.Client(("127.0.0.1", port), encoding=None, use=tube, watch=tube)
