"""Generate load from forked client processes.

`run_trial` publishes and consumes for a fixed time. `ClientPool` runs a fixed list of tasks.
"""

from __future__ import annotations

import multiprocessing
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from itertools import islice, pairwise
from multiprocessing.connection import Connection
from threading import Barrier
from typing import Any, NamedTuple

import orjson

from bench.harness.clients import Client, generate_payloads
from bench.harness.scenario import Result, percentile
from bench.harness.system import cpu_seconds

CLIENTS = 16
PHASES = {"publish": "publish", "consume": "claim + ack"}
"""The phases of a trial, and their labels in reports."""
MAX_REFILL_SECONDS = 20.0
BARRIER_TIMEOUT_SECONDS = 60.0
RESULT_TIMEOUT_SECONDS = 240.0

ClientFactory = Callable[[int], Client]
"""Opens the client with the given index. It is called in that client's process."""

_fork = multiprocessing.get_context("fork")


class _Processes:
    """Forked processes that each run `target(index, barrier, pipe)` and reply on the pipe."""

    def __init__(self, target: Callable[[int, Barrier, Connection], None], count: int) -> None:
        self.pipes: list[Connection] = []
        self._processes = []
        self._barrier = _fork.Barrier(count)
        for index in range(count):
            parent_end, child_end = _fork.Pipe()
            process = _fork.Process(target=self._main, args=(target, index, child_end), daemon=True)
            process.start()
            child_end.close()
            self._processes.append(process)
            self.pipes.append(parent_end)

    def collect(self) -> list[Any]:
        """Return one reply per process. Raises RuntimeError with the traceback if one failed."""
        replies = [self._receive(pipe) for pipe in self.pipes]
        if errors := [reply for reply in replies if isinstance(reply, str)]:
            # One failure breaks the barrier for all other processes. Report the original error.
            raise RuntimeError(min(errors, key=lambda error: "BrokenBarrier" in error))
        return replies

    def stop(self, grace_seconds: float) -> None:
        for process, pipe in zip(self._processes, self.pipes, strict=True):
            process.join(grace_seconds)
            process.kill()
            process.join()
            pipe.close()

    def _main(self, target: Callable[..., None], index: int, pipe: Connection) -> None:
        try:
            target(index, self._barrier, pipe)
        except Exception:  # noqa: BLE001 - the parent process raises it
            self._barrier.abort()
            pipe.send(traceback.format_exc())

    @staticmethod
    def _receive(pipe: Connection) -> Any:
        if not pipe.poll(RESULT_TIMEOUT_SECONDS):
            return "A client process timed out."
        try:
            return pipe.recv()
        except EOFError:
            return "A client process died."


@dataclass(frozen=True)
class Phase:
    """The totals of all clients for one phase.

    Attributes:
        seconds: From the first client's start to the last client's end.
        spent: CPU seconds of all clients together, followed by those of each server process.

    """

    events: int
    seconds: float
    p50_ms: float
    p99_ms: float
    spent: tuple[float, ...]

    @property
    def rate(self) -> float:
        """Events per second."""
        return self.events / self.seconds

    @property
    def cpu_us(self) -> float:
        """CPU microseconds per event, for clients and servers together."""
        return 1e6 * sum(self.spent) / self.events


@dataclass(frozen=True)
class Trial:
    """The result of `run_trial`.

    Attributes:
        dry: Whether an inbox became empty before the consume phase ended.
        twice: The number of duplicate deliveries.

    """

    publish: Phase
    consume: Phase
    dry: bool
    twice: int

    def to_dict(self) -> Result:
        return {"cell": asdict(self), "publish": self.publish.rate, "consume": self.consume.rate}


class _ClientPhase(NamedTuple):
    start: float
    end: float
    events: int
    latencies: list[float]
    ran_empty: bool
    cpu: list[float]


def run_trial(
    open_client: ClientFactory,
    *,
    batch: int,
    seconds: float,
    server_pids: Sequence[int],
    before_consume: Callable[[], None] = lambda: None,
) -> Trial:
    """Have CLIENTS processes publish for `seconds`, then claim and ack for `seconds`.

    Args:
        open_client: Opens each process's client.
        batch: Events per operation.
        seconds: The length of each phase.
        server_pids: Processes whose CPU time is measured in addition to the clients'.
        before_consume: Called once between the two phases.

    """

    def client_main(index: int, barrier: Barrier, pipe: Connection) -> None:
        client, payloads = open_client(index), generate_payloads(index)
        pids = server_pids if index == 0 else ()
        sync = partial(barrier.wait, BARRIER_TIMEOUT_SECONDS)
        seen_ids: list[int] = []

        def publish(count: int = batch) -> int:
            client.publish(list(islice(payloads, count)))
            return count

        def consume() -> int:
            claimed = client.claim(batch)
            if claimed:
                client.ack(claimed)
                for payload in client.payloads(claimed):
                    parsed = payload if isinstance(payload, dict) else orjson.loads(payload)
                    seen_ids.append(parsed["id"])
            return len(claimed)

        # Warm up, and estimate the consume rate.
        backlog = publish() + publish() + publish()
        start = time.monotonic()
        consumed = consume() + consume()
        consume_rate = consumed / (time.monotonic() - start)
        sync()
        publish_phase = _run_phase(publish, seconds, pids)
        backlog += publish_phase.events - consumed
        sync()
        # Refill the inbox so that it lasts through the consume phase. This is not measured.
        deadline = time.monotonic() + MAX_REFILL_SECONDS
        while backlog < consume_rate * seconds * 2 + 3 * batch and time.monotonic() < deadline:
            backlog += publish(100)
        if index == 0:
            before_consume()
        sync()
        consume_phase = _run_phase(consume, seconds, pids)
        sync()
        client.close()
        pipe.send((publish_phase, consume_phase, seen_ids))

    processes = _Processes(client_main, CLIENTS)
    try:
        publishes, consumes, id_lists = zip(*processes.collect(), strict=True)
    finally:
        processes.stop(grace_seconds=5)
    ids = [payload_id for id_list in id_lists for payload_id in id_list]
    ran_empty = any(phase.ran_empty for phase in consumes)
    return Trial(_combine(publishes), _combine(consumes), ran_empty, len(ids) - len(set(ids)))


def _run_phase(operation: Callable[[], int], seconds: float, pids: Sequence[int]) -> _ClientPhase:
    """Repeat an operation in a closed loop. One that handles no events ends it and is not timed."""
    latencies: list[float] = []
    events, ran_empty = 0, False
    cpu_before = (time.process_time(), *map(cpu_seconds, pids))
    start = now = time.monotonic()
    while now < start + seconds:
        count = operation()
        if not count:
            ran_empty = True
            break
        previous, now = now, time.monotonic()
        events += count
        latencies.append(now - previous)
    cpu_after = (time.process_time(), *map(cpu_seconds, pids))
    cpu = [after - before for before, after in zip(cpu_before, cpu_after, strict=True)]
    return _ClientPhase(start, now, events, latencies, ran_empty, cpu)


def _combine(phases: Sequence[_ClientPhase]) -> Phase:
    latencies = [latency for phase in phases for latency in phase.latencies]
    return Phase(
        events=sum(phase.events for phase in phases),
        seconds=max(phase.end for phase in phases) - min(phase.start for phase in phases),
        p50_ms=1000 * percentile(latencies, 0.5),
        p99_ms=1000 * percentile(latencies, 0.99),
        # Only the first client measures the servers.
        spent=(sum(phase.cpu[0] for phase in phases), *phases[0].cpu[1:]),
    )


class Timing(NamedTuple):
    """Tasks per second over all clients, and the seconds that each task took."""

    rate: float
    latencies: list[float]


class ClientPool:
    """Long-lived client processes that start their tasks at the same moment.

    Args:
        open_handler: Called once in each process. Returns the function that runs one task.
        count: The number of processes.

    """

    def __init__(self, open_handler: Callable[[], Callable[[Any], object]], count: int) -> None:
        def client_main(_index: int, barrier: Barrier, pipe: Connection) -> None:
            handle = open_handler()
            while True:
                tasks = pipe.recv()
                barrier.wait(BARRIER_TIMEOUT_SECONDS)
                times = [time.monotonic()]
                for task in tasks:
                    handle(task)
                    times.append(time.monotonic())
                pipe.send(times)

        self._processes = _Processes(client_main, count)

    def run(self, task_lists: Sequence[Sequence[Any]]) -> Timing:
        """Run one list of tasks in each process, and wait for all of them."""
        for pipe, tasks in zip(self._processes.pipes, task_lists, strict=True):
            pipe.send(tasks)
        replies = self._processes.collect()
        seconds = max(times[-1] for times in replies) - min(times[0] for times in replies)
        latencies = [end - start for times in replies for start, end in pairwise(times)]
        return Timing(len(latencies) / seconds, latencies)

    def close(self) -> None:
        self._processes.stop(grace_seconds=0)
