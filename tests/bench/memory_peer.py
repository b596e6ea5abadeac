"""A queue without a server, for testing the checks of a trial."""

from __future__ import annotations

import mmap
import signal
from collections.abc import Sequence

import orjson

from bench.peers.base import Handler, Peer, WorkerQueue

CAPACITY = 1_000_000


class MemoryPeer(Peer):
    """A queue in shared memory, whose worker also handles the `repeated` ids a second time."""

    def __init__(self, repeated: Sequence[int] = ()) -> None:
        self._repeated, self._waiting = repeated, mmap.mmap(-1, CAPACITY)

    def prepare_worker(self) -> WorkerQueue:
        return WorkerQueue(lambda: self, self._run_worker, self._count_waiting)

    def server_pids(self) -> dict[str, list[int]]:
        return {}

    def publish(self, bodies: Sequence[bytes]) -> None:
        (body,) = bodies
        self._waiting[orjson.loads(body)["id"]] = 1

    def close(self) -> None:
        pass

    def _count_waiting(self) -> int:
        return self._waiting[:].count(1)

    def _run_worker(self, handle: Handler) -> None:
        for number in (*self._repeated, *range(self._count_waiting())):
            handle({"id": number})
        self._waiting[:] = bytes(CAPACITY)
        signal.pause()
