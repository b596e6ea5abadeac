"""Measure a thundering herd: all streams reconnect at once after a restart, without backoff."""

from __future__ import annotations

import heapq
import math
import select
import socket
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from statistics import median

from bench.harness.clients import Agent
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.servers import FlaskServer, RestanteServer
from bench.harness.sse import STREAMS_PER_AGENT, subscribe
from testkit.processes import raise_open_file_limit
from testkit.servers import Server

MAX_RATIO = 4.0
RETRY_SECONDS = 1.0
"""The wait after a rejected attempt. This is the smallest Retry-After that the server sends."""
TIMEOUT_SECONDS = 120.0


def run(context: Context) -> Outcome:
    return context.run_on_each_server(lambda server: _measure(context, server), check)


def check(result: Result) -> Iterator[Target]:
    name = f"{result['kind']}: reconnecting {result['streams']:,} streams vs plain Flask"
    times = f"{result['seconds']:.1f} vs {result['flask_seconds']:.1f} s"
    yield Target(
        name, result["ratio"], MAX_RATIO, detail=f"{times}, responses {result['statuses']}"
    )


def _measure(context: Context, server: Server) -> Result:
    streams, folder = context.size(1_000, short=200), context.subfolder(server, "herd")
    raise_open_file_limit(2 * streams)
    pairs, statuses = [], Counter[str]()
    with (
        closing(RestanteServer(server, "bench_herd", folder)) as app,
        closing(FlaskServer("flask_minimal", folder, {})) as flask,
    ):
        agents = app.create_agents(math.ceil(streams / STREAMS_PER_AGENT))
        herd = [agents[n % len(agents)] for n in range(streams)]
        for number in range(context.size(3, short=1) + 1):
            app.served.restart()
            seconds, round_statuses = _connect_all(app.port, herd)
            flask.restart()
            flask_seconds, _ = _connect_all(flask.port, herd)
            if number:  # The first round is the warm-up.
                pairs.append((seconds, flask_seconds))
                statuses += round_statuses
    return {
        "streams": streams,
        "seconds": median(seconds for seconds, _ in pairs),
        "flask_seconds": median(baseline for _, baseline in pairs),
        "ratio": median(seconds / baseline for seconds, baseline in pairs),
        "statuses": dict(statuses),
    }


class Attempt:
    """One attempt to open a stream."""

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self._response = b""

    def read_status(self) -> str | None:
        """Read from the socket, and return the outcome, or None if it is not known yet.

        The outcome is "200" once the stream is ready, or the HTTP status of a rejection. If the
        server disconnects, it is "none" before the status line and "broken" after it.
        """
        data = b""
        with suppress(ConnectionResetError):
            data = self.connection.recv(65_536)
        self._response += data
        status = self._response[9:12].decode(errors="replace") or "none"
        if b"event: ready" in self._response:
            return status
        if not data or (status not in ("200", "none") and b"\r\n\r\n" in self._response):
            return "broken" if status == "200" else status
        return None


def _connect_all(port: int, agents: Sequence[Agent]) -> tuple[float, Counter[str]]:
    """Open all streams at once. Return the seconds until the last is ready, and outcome counts."""
    epoll, statuses = select.epoll(), Counter[str]()
    start = time.monotonic()
    due = [(start, index) for index in range(len(agents))]
    attempts: dict[int, tuple[int, Attempt]] = {}
    try:
        while statuses["200"] < len(agents):
            while due and due[0][0] <= time.monotonic():
                _, index = heapq.heappop(due)
                try:
                    connection = subscribe(port, agents[index])
                except ConnectionError:
                    statuses["reset"] += 1
                    heapq.heappush(due, (time.monotonic() + RETRY_SECONDS, index))
                    continue
                epoll.register(connection, select.EPOLLIN)
                attempts[connection.fileno()] = index, Attempt(connection)
            for descriptor, _ in epoll.poll(0.02, 1_000):
                index, attempt = attempts[descriptor]
                if (status := attempt.read_status()) is None:
                    continue
                statuses[status] += 1
                epoll.unregister(descriptor)
                if status != "200":
                    attempt.connection.close()
                    heapq.heappush(due, (time.monotonic() + RETRY_SECONDS, index))
            if time.monotonic() > start + TIMEOUT_SECONDS:
                raise RuntimeError(f"Not all {len(agents)} streams reconnected: {statuses}")
        return time.monotonic() - start, statuses
    finally:
        for _, attempt in attempts.values():
            attempt.connection.close()
        epoll.close()
