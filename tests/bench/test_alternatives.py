"""The checks of a trial in the comparison with Restate and Temporal. Neither of them is started."""

from __future__ import annotations

import mmap
import signal
from argparse import Namespace
from collections.abc import Sequence
from pathlib import Path

import orjson
import pytest

from bench.harness.scenario import Context
from bench.peers.base import Handler, Peer, WorkerQueue
from bench.scenarios.alternatives import Phase, run_trial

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


def measure(peer: Peer, folder: Path) -> tuple[Phase, Phase]:
    context = Context([], folder, Namespace(quiet_seconds=0))
    return run_trial(context, peer, seconds=0.05, settle_seconds=0)


def test_trial_measures_single_publishes_and_their_backlog(tmp_path: Path) -> None:
    publish, backlog = measure(MemoryPeer(), tmp_path)
    assert publish.rate > 0
    assert backlog.rate > 0


def test_trial_fails_if_an_event_is_handled_twice(tmp_path: Path) -> None:
    with pytest.raises(RuntimeError, match="1 events were not handled exactly once"):
        measure(MemoryPeer(repeated=[0]), tmp_path)
