"""Measure what idle SSE streams cost."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from bench.harness.clients import Agent, HTTPConnection
from bench.harness.scenario import Context, Outcome, Result, Target, percentile
from bench.harness.servers import RestanteServer
from bench.harness.sse import STREAMS_PER_AGENT, StreamGroup
from bench.harness.system import rss_kib
from testkit.processes import raise_open_file_limit
from testkit.servers import Server

PAUSE_SECONDS = 0.02
REFERENCE_STREAMS = 100


def run(context: Context) -> Outcome:
    def measure(server: Server) -> Result:
        streams, folder = context.size(10_000, short=2_000), context.subfolder(server, "streams")
        raise_open_file_limit(streams)
        with closing(RestanteServer(server, "bench_streams", folder)) as app:
            agents = app.create_agents(math.ceil(streams / STREAMS_PER_AGENT))
            return _measure_idle_streams(app, agents, streams, context.size(20, short=5))

    return context.run_on_each_server(measure, check)


def check(result: Result) -> Iterator[Target]:
    idle = f"{result['streams']:,} idle streams"
    for name, key, bound in (
        (f"KiB per stream with {idle}", "kib_per_stream", 22.0),
        (f"statements with {idle} vs {REFERENCE_STREAMS}", "statements_ratio", 1.5),
        (f"request p99 with {idle} vs none", "probe_ratio", 2.0),
    ):
        yield Target(f"{result['kind']}: {name}", result[key], bound)


def _measure_idle_streams(
    app: RestanteServer, agents: Sequence[Agent], streams: int, seconds: float
) -> Result:
    """Measure what idle streams cost in memory, statements, CPU and latency of other requests."""
    _probe_p99_ms(app, agents[-1], 1.0)  # Warm up.
    probe_alone = _probe_p99_ms(app, agents[-1], seconds)
    with closing(StreamGroup(app.port, agents, REFERENCE_STREAMS)) as group:
        reference = app.measure_idle_cost(seconds, group.poll)
    rss_before = rss_kib(*app.worker_pids())
    with closing(StreamGroup(app.port, agents, streams)) as group, ThreadPoolExecutor(1) as pool:
        rss_growth = rss_kib(*app.worker_pids()) - rss_before
        loaded = app.measure_idle_cost(seconds, group.poll)
        probe = pool.submit(_probe_p99_ms, app, agents[-1], seconds)
        while not probe.done():
            group.poll(0.1)
    return {
        "streams": streams,
        "kib_per_stream": rss_growth / streams,
        "baseline_statements": reference.statements,
        "statements": loaded.statements,
        "statements_ratio": loaded.statements / reference.statements,
        "baseline_cpu_percent": reference.cpu_percent,
        "cpu_percent": loaded.cpu_percent,
        "baseline_probe_p99_ms": probe_alone,
        "probe_p99_ms": probe.result(),
        "probe_ratio": probe.result() / probe_alone,
    }


def _probe_p99_ms(app: RestanteServer, agent: Agent, seconds: float) -> float:
    """Repeat a small read request for `seconds`, and return its p99 latency."""
    path, headers = f"/api/v1/agents/{agent.id}/inbox?limit=1", agent.headers
    latencies = []
    deadline = time.monotonic() + seconds
    with closing(HTTPConnection(app.port)) as connection:
        while (start := time.monotonic()) < deadline:
            connection.fetch("GET", path, None, headers)
            latencies.append(time.monotonic() - start)
            time.sleep(PAUSE_SECONDS)
    return 1000 * percentile(latencies, 0.99)
