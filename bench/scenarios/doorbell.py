"""Measure the doorbell (SSE stream): notification latency, and the cost of idle streams."""

from __future__ import annotations

import math
import random
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from bench.harness.clients import Agent, HTTPClient, HTTPConnection, generate_payloads
from bench.harness.scenario import Context, Outcome, Result, Target, percentile
from bench.harness.servers import RestanteServer
from bench.harness.sse import STREAMS_PER_AGENT, StreamGroup, raise_open_file_limit
from bench.harness.system import rss_kib
from bench.harness.tables import EVENTS
from tests.support.servers import Server
from tests.support.serving import Served

WARMUP_PUBLISHES = 10
PAUSE_SECONDS = 0.02
FRAME_TIMEOUT_SECONDS = 5.0
REFERENCE_STREAMS = 100


class Notification(NamedTuple):
    """When a publish request started, and when each stream received its frame, in Unix seconds."""

    requested_at: float
    received_at: list[float]


def run(context: Context) -> Outcome:
    def measure(server: Server) -> Result:
        active, idle = context.size(1_000, short=200), context.size(10_000, short=2_000)
        raise_open_file_limit(idle)
        folder = context.subfolder(server, "doorbell")
        with closing(RestanteServer(server, "bench_doorbell", folder)) as app:
            agents = app.create_agents(math.ceil(idle / STREAMS_PER_AGENT))
            recipients = agents[: math.ceil(active / STREAMS_PER_AGENT)]
            publishes = context.size(300, short=50)
            latency = _measure_latency(server, app, folder, recipients, active, publishes)
            time.sleep(2)  # Let the server clean up the streams that were just closed.
            return latency | _measure_idle_streams(app, agents, idle, context.size(20, short=5))

    return context.run_on_each_server(measure, check)


def check(result: Result) -> Iterator[Target]:
    active, idle = f"{result['ringing']:,} streams", f"{result['idle']:,} idle streams"
    for name, key, bound in (
        (f"publish to frame, {active}, p50 ms", "frame_p50_ms", 5.0),
        (f"publish to frame, {active}, p99 ms", "frame_p99_ms", 50.0),
        (f"commit to frame, {active}, p50 ms", "commit_p50_ms", 10.0),
        (f"commit to frame, {active}, p99 ms", "commit_p99_ms", 100.0),
        (f"publish on another host to frame, {active}, p99 ms", "elsewhere_p99_ms", 500.0),
        (f"KiB per stream with {idle}", "rss_kb", 22.0),
        (f"statements with {idle} vs {REFERENCE_STREAMS}", "statements_ratio", 1.5),
        (f"request p99 with {idle} vs none", "probe_ratio", 2.0),
    ):
        yield Target(f"{result['kind']}: {name}", result[key], bound)


def _measure_latency(
    server: Server,
    app: RestanteServer,
    folder: Path,
    agents: Sequence[Agent],
    streams: int,
    publishes: int,
) -> Result:
    """Measure the time to the frame: from the request, from the commit, and from another host."""
    local = _publish(app, agents, streams, publishes, app.port)
    # Logging slows down a publish, so the commit times come from a separate round.
    with _general_log(server):
        logged = _publish(app, agents, streams, publishes, app.port)
    commits = list(find_publish_commits(_read_general_log(server)))[WARMUP_PUBLISHES:]
    with _second_host(app, folder) as port:
        remote = _publish(app, agents, streams, max(20, publishes // 3), port)
    latencies = {
        "frame": [at - n.requested_at for n in local for at in n.received_at],
        "commit": [at - c for n, c in zip(logged, commits, strict=True) for at in n.received_at],
        "elsewhere": [at - n.requested_at for n in remote for at in n.received_at],
    }
    return {"ringing": streams} | {
        f"{name}_p{p}_ms": 1000 * percentile(seconds, p / 100)
        for name, seconds in latencies.items()
        for p in (50, 99)
    }


def _publish(
    app: RestanteServer, agents: Sequence[Agent], streams: int, count: int, port: int
) -> list[Notification]:
    """Publish through `port`, one event at a time, and wait for the recipient's streams on `app`."""
    payloads = generate_payloads(8)
    notifications = []
    with closing(StreamGroup(app.port, agents, streams)) as group:
        for _ in range(WARMUP_PUBLISHES + count):
            agent = random.choice(agents)
            client, waiting = HTTPClient(port, agent), group.for_agent(agent)
            cursor = max(stream.cursor for stream in waiting)
            start = time.monotonic()
            publisher = threading.Thread(target=client.publish, args=([next(payloads)],))
            publisher.start()
            while any(stream.cursor <= cursor for stream in waiting):
                group.poll(0.01)
                if time.monotonic() > start + FRAME_TIMEOUT_SECONDS:
                    raise RuntimeError(f"No frame arrived within {FRAME_TIMEOUT_SECONDS} seconds.")
            publisher.join()
            to_unix = time.time() - time.monotonic()
            received_at = [to_unix + stream.notified_at for stream in waiting]
            notifications.append(Notification(to_unix + start, received_at))
            client.ack(client.claim(10))
            client.close()
            resume_at = time.monotonic() + PAUSE_SECONDS
            while time.monotonic() < resume_at:
                group.poll(0.005)
    return notifications[WARMUP_PUBLISHES:]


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


@contextmanager
def _general_log(server: Server) -> Iterator[None]:
    server.execute("TRUNCATE mysql.general_log")
    server.execute("SET GLOBAL log_output = 'TABLE', GLOBAL general_log = ON")
    try:
        yield
    finally:
        server.execute("SET GLOBAL general_log = OFF")


def _read_general_log(server: Server) -> Sequence[tuple[Any, ...]]:
    # The log is a CSV table, so its rows come back in the order in which they were written.
    return server.execute(
        "SELECT UNIX_TIMESTAMP(event_time), thread_id, CAST(LEFT(argument, 60) AS BINARY)"
        " FROM mysql.general_log"
    )


def find_publish_commits(log: Iterable[tuple[Any, ...]]) -> Iterator[float]:
    """Yield the time of each COMMIT that ends a publish, from (time, connection, SQL) rows."""
    publishing = set()
    for at, connection, statement in log:
        if statement.startswith(f"INSERT INTO {EVENTS} ".encode()):
            publishing.add(connection)
        elif connection in publishing and statement in (b"COMMIT", b"ROLLBACK"):
            publishing.remove(connection)
            if statement == b"COMMIT":
                yield float(at)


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
        "idle": streams,
        "rss_kb": rss_growth / streams,
        "few_statements": reference.statements,
        "statements": loaded.statements,
        "statements_ratio": loaded.statements / reference.statements,
        "few_percent": reference.cpu_percent,
        "idle_percent": loaded.cpu_percent,
        "probe_p99_ms": probe_alone,
        "probe_loaded_p99_ms": probe.result(),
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
