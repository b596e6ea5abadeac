"""Measure the time from a publish request to the frame on the recipient's doorbell (SSE stream)."""

from __future__ import annotations

import math
import random
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import cycle, islice
from pathlib import Path

from bench.harness.clients import Agent, HTTPClient, generate_payloads
from bench.harness.scenario import Context, Outcome, Result, Target, percentile
from bench.harness.servers import RestanteServer
from bench.harness.sse import STREAMS_PER_AGENT, StreamGroup
from testkit.processes import raise_open_file_limit
from testkit.servers import Server
from testkit.serving import Served

WARMUP_PUBLISHES = 10
PAUSE_SECONDS = (0.035, 0.065)
"""The range of the random pause between two publishes. With 25 agents, a rotation takes over 0.8 s."""
FRAME_TIMEOUT_SECONDS = 5.0
MAX_MS = {"same_host": {50: 6.0, 99: 50.0}, "other_host": {50: 30.0, 99: 100.0}}
"""The limits by the host that receives the publish request, and by percentile."""


def run(context: Context) -> Outcome:
    streams, publishes = context.size(1_000, short=200), context.size(150, short=30)
    raise_open_file_limit(streams)

    def measure(server: Server) -> Result:
        folder = context.subfolder(server, "doorbell")
        with closing(RestanteServer(server, "bench_doorbell", folder)) as app:
            agents = app.create_agents(math.ceil(streams / STREAMS_PER_AGENT))
            with closing(StreamGroup(app.port, agents, streams)) as group:
                latencies = {"same_host": _publish(group, agents, publishes, app.port)}
                with _second_host(app, folder) as port:
                    latencies["other_host"] = _publish(group, agents, publishes, port)
        return {"streams": streams} | {
            f"{host}_p{p}_ms": round(1000 * percentile(latencies[host], p / 100), 2)
            for host, bounds in MAX_MS.items()
            for p in bounds
        }

    return context.run_on_each_server(measure, check)


def check(result: Result) -> Iterator[Target]:
    for host, bounds in MAX_MS.items():
        for p, bound in bounds.items():
            name = f"{result['kind']}: publish to frame, {host.replace('_', ' ')}, p{p} ms"
            yield Target(name, result[f"{host}_p{p}_ms"], bound)


def _publish(group: StreamGroup, agents: Sequence[Agent], count: int, port: int) -> list[float]:
    """Publish through `port` to each agent in turn, and return the seconds until each frame."""
    payloads, latencies = generate_payloads(8), []
    for number, agent in enumerate(islice(cycle(agents), WARMUP_PUBLISHES + count)):
        waiting = group.for_agent(agent)
        cursor = max(stream.cursor for stream in waiting)
        with closing(HTTPClient(port, agent)) as client:
            publisher = threading.Thread(target=client.publish, args=([next(payloads)],))
            start = time.monotonic()
            publisher.start()
            while any(stream.cursor <= cursor for stream in waiting):
                group.poll(0.01)
                if time.monotonic() > start + FRAME_TIMEOUT_SECONDS:
                    raise RuntimeError(f"No frame arrived within {FRAME_TIMEOUT_SECONDS} seconds.")
            publisher.join()
        if number >= WARMUP_PUBLISHES:
            latencies += [stream.notified_at - start for stream in waiting]
        time.sleep(random.uniform(*PAUSE_SECONDS))
    return latencies


@contextmanager
def _second_host(app: RestanteServer, folder: Path) -> Iterator[int]:
    """Start a server that shares only the database with `app`, and yield its port."""
    # This folder holds Unix sockets, so its path must be short.
    with tempfile.TemporaryDirectory(prefix="bench-", ignore_cleanup_errors=True) as runtime_dir:
        settings = {
            "RESTANTE_PUBLIC_URL": app.served.url,
            "RESTANTE_INSTANCE": str(folder / "second-host"),
            "XDG_RUNTIME_DIR": runtime_dir,
        }
        served = Served(app.url, log=folder / "second-host.log", settings=settings)
        try:
            served.wait_until_ready()
            yield served.port
        finally:
            served.stop()
