"""Measure the memory and CPU time that connected, idle agents cost, and the time to wake one.

All systems are measured during the same minutes, because together they leave the CPU mostly idle.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import chain
from multiprocessing.connection import Connection
from threading import Barrier

from bench import report
from bench.harness.comparison import Comparison
from bench.harness.latency import measure_latency, summarize_latency
from bench.harness.load import Processes
from bench.harness.scenario import Context, Outcome
from bench.harness.system import CPUMeter, memory_mib
from bench.peers import start_systems
from bench.peers.base import Peer
from tests.support.processes import raise_open_file_limit


def run(context: Context) -> Outcome:
    # Both periods include a heartbeat for every agent.
    agents, seconds = context.size((5_000, 60), short=(100, 30))
    raise_open_file_limit(agents)
    with ExitStack() as stack:
        peers, skipped = start_systems(context, stack)
        queues = {peer.title: peer.prepare_worker() for peer in peers}
        empty_memory = {peer: _measure_memory(peer) for peer in peers}
        with hold_idle_agents(peers, agents):
            bursts = measure_latency(context, queues)
            meters = {peer: CPUMeter(peer.server_pids()) for peer in peers}
            time.sleep(seconds)
            cpu_seconds = {peer: sum(meter.read().values()) for peer, meter in meters.items()}
            rows = [
                {
                    "system": peer.title,
                    "empty_memory_mib": empty_memory[peer],
                    "memory_mib": _measure_memory(peer),
                    "cpu_cores": round(cpu_seconds[peer] / seconds, 5),
                    "wake_ms": summarize_latency(bursts[peer.title])["idle_ms"],
                }
                for peer in peers
            ]
    comparison = Comparison(peers, skipped)
    results = {**comparison.describe(), "agents": agents, "rows": rows}
    print(report.format_connected(results))
    return Outcome(results, [comparison.check("connected")])


@contextmanager
def hold_idle_agents(peers: Sequence[Peer], count: int) -> Iterator[None]:
    """Keep `count` agents connected to each peer. Raises RuntimeError if any are lost."""

    def hold(index: int, _barrier: Barrier, pipe: Connection) -> None:
        gc.disable()  # With thousands of clients, a collection takes seconds.
        start = time.monotonic()
        agents = peers[index].connect_idle_agents(count)
        print(f"{peers[index].title}: set up the agents in {time.monotonic() - start:.0f} s")
        pipe.send(None)
        while not pipe.poll():
            agents.idle()
        pipe.recv()
        pipe.send(agents.count_connected())

    processes = Processes(hold, len(peers))
    try:
        processes.collect()
        yield
        for pipe in processes.pipes:
            if not pipe.poll():  # Otherwise the process has sent its error and exited.
                pipe.send(None)
        for peer, connected in zip(peers, processes.collect(), strict=True):
            if connected != count:
                raise RuntimeError(f"{peer.title} kept {connected} of {count} agents connected.")
    finally:
        processes.stop(grace_seconds=0)


def _measure_memory(peer: Peer) -> int:
    return round(memory_mib(*chain.from_iterable(peer.server_pids().values())))
