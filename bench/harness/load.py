"""Generate load from forked client processes."""

from __future__ import annotations

import multiprocessing
import time
import traceback
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from multiprocessing.connection import Connection
from threading import Barrier
from typing import Any, NamedTuple

from bench.harness.clients import HTTPClient, generate_payloads
from bench.harness.scenario import percentile
from bench.harness.system import CPUMeter
from tests.support.processes import die_with_parent

CLIENTS = 16
PHASES = {"publish": "publish", "consume": "claim + ack"}
"""The phases of a trial, and their labels in reports."""
WARMUP_SECONDS = 0.2
MAX_REFILL_SECONDS = 20.0
BARRIER_TIMEOUT_SECONDS = 60.0
RESULT_TIMEOUT_SECONDS = 240.0

ClientFactory = Callable[[int], HTTPClient]
"""Opens the client with the given index. It is called in that client's process."""

_fork = multiprocessing.get_context("fork")


class Processes:
    """Forked processes that each run `target(index, barrier, pipe)` and reply on the pipe."""

    def __init__(self, target: Callable[[int, Barrier, Connection], None], count: int) -> None:
        self.pipes: list[Connection] = []
        self._processes = []
        self._tie_to_parent = die_with_parent()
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
        self._tie_to_parent()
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
        p99_ms: None if there were too few requests.
        cpu_seconds: The CPU time of all clients together ("client"), and of each kind of server.

    """

    events: int
    seconds: float
    p99_ms: float | None
    cpu_seconds: Mapping[str, float]

    @property
    def rate(self) -> float:
        """Events per second."""
        return self.events / self.seconds

    @property
    def cpu_us(self) -> dict[str, float]:
        """CPU microseconds per event, for the clients and for each kind of server."""
        return {name: 1e6 * seconds / self.events for name, seconds in self.cpu_seconds.items()}


class Trial(NamedTuple):
    """The result of `run_trial`."""

    publish: Phase
    consume: Phase


class _ClientPhase(NamedTuple):
    start: float
    end: float
    events: int
    latencies: list[float]
    cpu_seconds: dict[str, float]


def run_trial(
    open_client: ClientFactory,
    *,
    batch: int,
    seconds: float,
    server_pids: Mapping[str, Sequence[int]],
) -> Trial:
    """Have CLIENTS processes publish for `seconds`, then claim and ack for `seconds`.

    Args:
        open_client: Opens each process's client.
        batch: Events per operation.
        seconds: The length of each phase.
        server_pids: The processes of each kind of server, whose CPU time is measured.

    Raises:
        RuntimeError: A request was rejected, or an event was delivered twice.

    """

    def client_main(index: int, barrier: Barrier, pipe: Connection) -> None:
        client, payloads = open_client(index), generate_payloads(index)
        pids = server_pids if index == 0 else {}
        sync = partial(barrier.wait, BARRIER_TIMEOUT_SECONDS)
        seen_ids: list[int] = []

        def publish(count: int = batch) -> int:
            client.publish(list(islice(payloads, count)))
            return count

        def consume() -> int:
            claimed = client.claim(batch)
            if claimed:
                client.ack(claimed)
                seen_ids.extend(event["payload"]["id"] for event in claimed)
            return len(claimed)

        sync()
        backlog = _run_phase(publish, WARMUP_SECONDS, {}).events
        sync()
        publish_phase = _run_phase(publish, seconds, pids)
        sync()
        warmup = _run_phase(consume, WARMUP_SECONDS, {})
        backlog += publish_phase.events - warmup.events
        sync()
        # Refill the inbox so that it lasts through the consume phase. This is not measured.
        # The first claim is empty if other clients of this inbox have reached `max_in_flight`.
        rate = warmup.events / (warmup.end - warmup.start) if warmup.events else 0
        needed = 2 * seconds * rate + 3 * batch
        deadline = time.monotonic() + MAX_REFILL_SECONDS
        while backlog < needed and time.monotonic() < deadline:
            backlog += publish(100)
        sync()
        consume_phase = _run_phase(consume, seconds, pids)
        sync()
        client.close()
        pipe.send((publish_phase, consume_phase, seen_ids))

    processes = Processes(client_main, CLIENTS)
    try:
        publishes, consumes, id_lists = zip(*processes.collect(), strict=True)
    finally:
        processes.stop(grace_seconds=5)
    ids = [payload_id for id_list in id_lists for payload_id in id_list]
    if duplicates := len(ids) - len(set(ids)):
        raise RuntimeError(f"{duplicates} events were delivered twice.")
    return Trial(_combine(publishes), _combine(consumes))


def _run_phase(
    operation: Callable[[], int], seconds: float, pids: Mapping[str, Sequence[int]]
) -> _ClientPhase:
    """Repeat an operation in a closed loop. One that handles no events ends it and is not timed."""
    latencies: list[float] = []
    events = 0
    servers, own_cpu = CPUMeter(pids), time.process_time()
    start = now = time.monotonic()
    while now < start + seconds:
        count = operation()
        if not count:
            break
        previous, now = now, time.monotonic()
        events += count
        latencies.append(now - previous)
    cpu = {"client": time.process_time() - own_cpu, **servers.read()}
    return _ClientPhase(start, now, events, latencies, cpu)


def _combine(phases: Sequence[_ClientPhase]) -> Phase:
    latencies = [latency for phase in phases for latency in phase.latencies]
    client_cpu = sum(phase.cpu_seconds["client"] for phase in phases)
    return Phase(
        events=sum(phase.events for phase in phases),
        seconds=max(phase.end for phase in phases) - min(phase.start for phase in phases),
        p99_ms=percentile((1000 * seconds for seconds in latencies), 99),
        # Only the first client measures the servers.
        cpu_seconds=phases[0].cpu_seconds | {"client": client_cpu},
    )


def run_in_process(work: Callable[[], Any]) -> Any:
    """Call a function in a forked process, and return its result, which must not be a string."""
    processes = Processes(lambda _index, _barrier, pipe: pipe.send(work()), 1)
    try:
        return processes.collect()[0]
    finally:
        processes.stop(grace_seconds=0)
