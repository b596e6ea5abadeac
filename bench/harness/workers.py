"""Run a queue's worker in its own process, and record the calls of its handler."""

from __future__ import annotations

import gc
import mmap
import multiprocessing
import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.support.processes import die_with_parent

if TYPE_CHECKING:  # The peers import this module.
    from bench.peers.base import WorkerQueue

IDLE_SECONDS = 2.0
"""After this time without events, Restante's worker has left its long poll and needs its stream."""
GRACE_SECONDS = 10.0
POLL_SECONDS = 0.005
TIMEOUT_SECONDS = 60.0


class HandlerLog:
    """Records the handler's calls by event id, in memory that forked processes share."""

    def __init__(self, events: int) -> None:
        self._calls = mmap.mmap(-1, events)
        self.called_at = memoryview(mmap.mmap(-1, 8 * events)).cast("d")

    def record(self, payload: dict[str, Any]) -> None:
        self.called_at[payload["id"]] = time.monotonic()
        self._calls[payload["id"]] += 1

    def has_any(self) -> bool:
        return self._calls.find(b"\1") >= 0

    def has_first(self, count: int) -> bool:
        return self._calls.find(b"\0", 0, count) < 0

    def check_exactly_once(self) -> None:
        if wrong := len(self._calls) - self._calls[:].count(1):
            raise RuntimeError(f"{wrong} events were not handled exactly once.")

    def check_at_most_once(self) -> None:
        if repeated := sum(calls > 1 for calls in self._calls[:]):
            raise RuntimeError(f"{repeated} events were handled more than once.")


def start_worker(
    queue: WorkerQueue, log: HandlerLog, log_file: Path, grace_seconds: float = GRACE_SECONDS
) -> AbstractContextManager[int]:
    """Run the queue's worker with `start_process`."""
    return start_process(lambda: queue.run_worker(log.record), log_file, grace_seconds)


@contextmanager
def start_process(
    work: Callable[[], object], log_file: Path, grace_seconds: float = GRACE_SECONDS
) -> Iterator[int]:
    """Call a function in a forked process group, and yield its process id.

    After the block, the process gets SIGTERM, and `grace_seconds` to exit before it is killed.
    """
    tie_to_parent = die_with_parent()

    def main() -> None:
        os.setsid()
        tie_to_parent()
        with log_file.open("w") as output:
            os.dup2(output.fileno(), 1)
            os.dup2(output.fileno(), 2)
        gc.freeze()  # The benchmark's own objects must not slow down the worker's collections.
        work()

    process = multiprocessing.get_context("fork").Process(target=main)
    process.start()
    try:
        yield process.pid
    except RuntimeError as error:
        raise RuntimeError(f"{log_file.read_text()[-2000:]}\n{error}") from error
    finally:
        process.terminate()
        process.join(grace_seconds)
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.join()


def check_drained(queue: WorkerQueue, log: HandlerLog) -> None:
    """Raise RuntimeError unless each event was handled exactly once, and stays acknowledged."""
    log.check_exactly_once()
    if unacked := queue.count_unacked():
        raise RuntimeError(f"{unacked} events returned to the queue, or have no ack.")


def wait_until(
    condition: Callable[[], object], description: str, timeout_seconds: float = TIMEOUT_SECONDS
) -> None:
    deadline = time.monotonic() + timeout_seconds
    while not condition():
        if time.monotonic() > deadline:
            raise RuntimeError(f"Timed out waiting for {description}.")
        time.sleep(POLL_SECONDS)
