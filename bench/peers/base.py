"""The interface that each peer implements, and helpers for running its server."""

from __future__ import annotations

import itertools
import secrets
import socket
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AbstractContextManager, ExitStack, closing
from functools import wraps
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from bench.harness.clients import Publisher, generate_batches
from bench.harness.jobs import JobShape
from bench.harness.load import run_in_process
from bench.harness.workload import Workload
from tests.support.processes import Process
from tests.support.programs.unavailable import Unavailable
from tests.support.waiting import wait_until

START_TIMEOUT_SECONDS = 120.0
_trial_numbers = itertools.count(1)
USER, PASSWORD = "bench", secrets.token_hex(16)
"""The credentials that the brokers require."""
PREFETCH = 100
"""The most unacknowledged messages that a broker's worker holds."""

Handler = Callable[[dict[str, Any]], None]
"""Receives the parsed payload of an event."""


class WorkerQueue(NamedTuple):
    """An empty queue for one worker.

    Attributes:
        open_publisher: Connects to the queue. It is called in the publisher's process.
        run_worker: Runs one worker until SIGTERM.
        count_unacked: Asks the server how many events have no committed ack.

    """

    open_publisher: Callable[[], Publisher]
    run_worker: Callable[[Handler], object]
    count_unacked: Callable[[], int]

    def fill(self, count: int) -> float:
        """Publish events in batches of 100, and return the seconds that this took."""

        def publish() -> float:
            with closing(self.open_publisher()) as publisher:
                start = time.monotonic()
                for bodies in generate_batches(count):
                    publisher.publish(bodies)
                return time.monotonic() - start

        return run_in_process(publish)


class IdleAgents(Protocol):
    """Agents that each have an empty queue, and a connection on which they wait for events."""

    def idle(self) -> None:
        """Wait briefly, and send any requests that keep the agents connected."""

    def count_connected(self) -> int:
        """Count the agents that the server is still serving."""


class Peer:
    """A queue system under comparison. Its constructor takes a `Workspace` and starts the server.

    Attributes:
        title: Identifies the peer in results.
        libraries: Python distributions whose versions appear in the report.
        durable: Whether the server's settings put an event on disk before a publish returns.
        settings: The version and durability settings, as the server reports them.
        note: A sentence that the report shows below the peer's figures.
        messages_per_slot: The unacknowledged messages that a broker's remote worker may hold for
            each handler. With 1, it does not prefetch.

    """

    title = ""
    libraries: tuple[str, ...] = ()
    durable = True
    settings = ""
    note = ""
    messages_per_slot = 1
    process: Process

    def prepare_worker(self) -> WorkerQueue:
        """Create an empty queue for one worker."""
        raise NotImplementedError

    def prepare_late_worker(self, _seconds: float) -> WorkerQueue:
        """Create an empty queue whose worker starts within the given number of seconds."""
        return self.prepare_worker()

    def prepare_job_worker(self, shape: JobShape, _seconds: float) -> WorkerQueue:
        """Create a queue like `prepare_late_worker`, whose worker runs jobs of the given shape."""
        raise NotImplementedError

    def prepare_remote_worker(
        self, workload: Workload, folder: Path
    ) -> AbstractContextManager[WorkerQueue]:
        """Create an empty queue for a worker with slow handlers, behind a proxy that adds delay.

        The worker calls its `Handler` at the start of each event. The proxy logs to `folder`.
        """
        raise NotImplementedError

    def prepare_backlog(self, count: int) -> WorkerQueue:
        """Create a queue with the events that arrived while its worker was offline."""
        queue = self.prepare_worker()
        queue.fill(count)
        return queue

    def connect_idle_agents(self, count: int) -> IdleAgents:
        """Create and connect agents. This is called in the process that holds the connections."""
        raise NotImplementedError

    def server_pids(self) -> dict[str, list[int]]:
        """Return the processes of each kind of server. A broker counts as a database."""
        return {"database": [self.process.pid]}

    def before_consume(self) -> None:
        """Run any maintenance that the server would soon run by itself."""


class Workspace:
    """A folder for private servers, and the stack that stops them."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self.stack = folder, stack

    def subfolder(self, name: str) -> Path:
        (self.folder / name).mkdir(exist_ok=True)
        return self.folder / name

    def start(
        self,
        name: str,
        command: Sequence[Any],
        port: int,
        stop: Callable[[Process], object] = Process.kill,
        **options: Any,
    ) -> Process:
        """Start a server and wait until it listens. Raises Unavailable if it exits first."""
        process = Process(command, log=self.folder / f"{name}.log", **options)
        self.stack.callback(stop, process)

        def is_ready() -> bool:
            if not process.is_running():
                raise Unavailable(f"{name} exited during startup: {process.tail(4)}")
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        wait_until(is_ready, f"{name} on port {port}", timeout_seconds=START_TIMEOUT_SECONDS)
        return process


def new_queue_name() -> str:
    """Return a queue name that no earlier trial has used."""
    return f"bench_{next(_trial_numbers)}"


def blocking(method: Callable[..., Coroutine[Any, Any, Any]]) -> Callable[..., Any]:
    """Make an async method synchronous by running it on the event loop `self.loop`."""

    @wraps(method)
    def wrapper(self: Any, *args: Any) -> Any:
        return self.loop.run_until_complete(method(self, *args))

    return wrapper
