"""Measure long polling: how fast a waiting poll returns, and the cost of 200 idle polls."""

from __future__ import annotations

import select
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import cycle, islice
from statistics import median, quantiles

import orjson

from bench.harness.clients import Agent, HTTPClient, HTTPConnection, generate_payloads
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.servers import RestanteServer
from testkit.servers import Server

MAX_WAKE_RATIO = 1.5
MAX_STATEMENTS_PER_POLL = 24.0
WAIT_SECONDS = 30
IDLE_POLLS = 200
READERS = 20
WARMUP_SAMPLES = 5


def run(context: Context) -> Outcome:
    def measure(server: Server) -> Result:
        folder = context.subfolder(server, "polls")
        with closing(RestanteServer(server, "bench_polls", folder)) as app:
            agents = app.create_agents(IDLE_POLLS)
            wake = _measure_wake(app.port, agents[:READERS], context.size(200, short=40))
            alone = app.measure_idle_cost(context.size(15, short=8), time.sleep)
            with closing(IdlePolls(app.port, agents)) as polls:
                loaded = app.measure_idle_cost(WAIT_SECONDS, polls.renew)
        return wake | {
            "polls": IDLE_POLLS,
            "baseline_statements": alone.statements,
            "statements": loaded.statements,
            "baseline_cpu_percent": alone.cpu_percent,
            "cpu_percent": loaded.cpu_percent,
            "poll_statements": (loaded.statements - alone.statements) * WAIT_SECONDS / IDLE_POLLS,
        }

    return context.run_on_each_server(measure, check)


def check(result: Result) -> Iterator[Target]:
    name = f"{result['kind']}: long poll wake-up vs a publish and a read"
    yield Target(name, result["wake_ratio"], MAX_WAKE_RATIO)
    name = f"{result['kind']}: statements per empty poll of {WAIT_SECONDS} s"
    yield Target(name, result["poll_statements"], MAX_STATEMENTS_PER_POLL)


def _measure_wake(port: int, agents: list[Agent], samples: int) -> Result:
    readers, payloads = [Reader(port, agent) for agent in agents], generate_payloads(7)
    pairs = [
        (reader.time_wake(next(payloads)), reader.time_publish_and_read(next(payloads)))
        for reader in islice(cycle(readers), WARMUP_SAMPLES + samples)
    ][WARMUP_SAMPLES:]
    wakes, baselines = zip(*pairs, strict=True)
    return {
        "wake_p50_ms": 1000 * median(wakes),
        "wake_p99_ms": 1000 * quantiles(wakes, n=100)[-1],
        "baseline_p50_ms": 1000 * median(baselines),
        "wake_ratio": median(wake / baseline for wake, baseline in pairs),
    }


class Reader:
    """Publishes to one agent and reads the events back."""

    def __init__(self, port: int, agent: Agent) -> None:
        self._port, self._agent, self._client = port, agent, HTTPClient(port, agent)
        self._cursor = 0

    def time_wake(self, body: bytes) -> float:
        """Return the seconds from a publish request to the response of a waiting poll."""
        ends: list[float] = []
        poll = threading.Thread(target=lambda: ends.append(self._read(WAIT_SECONDS)))
        poll.start()
        time.sleep(0.1)  # Let the poll reach the server.
        start = time.monotonic()
        self._client.publish([body])
        poll.join()
        return ends[0] - start

    def time_publish_and_read(self, body: bytes) -> float:
        start = time.monotonic()
        self._client.publish([body])
        return self._read(wait_seconds=0) - start

    def _read(self, wait_seconds: int) -> float:
        """Read and ack the new events, and return the time at which the read returned."""
        path = _poll_path(self._agent, self._cursor, wait_seconds)
        with closing(HTTPConnection(self._port)) as connection:
            content = connection.fetch("GET", path, None, self._agent.headers)
            end = time.monotonic()
        page = orjson.loads(content)
        if not page["events"]:
            raise RuntimeError(f"GET {path} returned no events.")
        self._cursor = page["next_cursor"]
        self._client.ack(self._client.claim(10))
        return end


class IdlePolls:
    """Keeps one long poll open for each agent."""

    def __init__(self, port: int, agents: list[Agent]) -> None:
        self._epoll = select.epoll()
        self._polls: dict[int, tuple[socket.socket, bytes, bytearray]] = {}
        for agent in agents:
            request = _build_poll_request(port, agent)
            connection = socket.create_connection(("127.0.0.1", port), timeout=30)
            connection.sendall(request)
            self._polls[connection.fileno()] = connection, request, bytearray()
            self._epoll.register(connection, select.EPOLLIN)

    def renew(self, timeout_seconds: float) -> None:
        """Wait for responses, and repeat each poll that has returned."""
        for descriptor, _ in self._epoll.poll(timeout_seconds, len(self._polls)):
            connection, request, response = self._polls[descriptor]
            data = connection.recv(65_536)
            response.extend(data)
            if data and not response.endswith(b"}"):
                continue
            if not response.startswith(b"HTTP/1.1 200 ") or b'"events":[]' not in response:
                raise RuntimeError(f"An idle poll returned {response[:300]!r}.")
            response.clear()
            connection.sendall(request)

    def close(self) -> None:
        self._epoll.close()
        for connection, _, _ in self._polls.values():
            connection.close()


def _build_poll_request(port: int, agent: Agent) -> bytes:
    """Build a long poll that starts after the inbox's last event."""
    path = f"/api/v1/agents/{agent.id}/inbox/stats"
    with closing(HTTPConnection(port)) as connection:
        head = orjson.loads(connection.fetch("GET", path, None, agent.headers))["head"]
    return (
        f"GET {_poll_path(agent, head, WAIT_SECONDS)} HTTP/1.1\r\n"
        f"Host: 127.0.0.1:{port}\r\nAuthorization: Bearer {agent.token}\r\n\r\n"
    ).encode()


def _poll_path(agent: Agent, cursor: int, wait_seconds: int) -> str:
    return f"/api/v1/agents/{agent.id}/inbox?after_cursor={cursor}&wait_seconds={wait_seconds}"
