"""Imitate idle SDK workers, because thousands of real ones do not fit on one machine."""

from __future__ import annotations

import math
import socket
import time
from contextlib import closing
from dataclasses import replace

from bench.harness.clients import Agent, HTTPClient
from bench.harness.noise import RawRequest
from bench.harness.servers import AGENT_SCOPES, RestanteServer
from restante.auth.access_tokens import LIFETIME_SECONDS
from restante_agent.worker.backoff import MAX_POLL_SECONDS

CLAIMS_PER_TOKEN = math.ceil(LIFETIME_SECONDS / MAX_POLL_SECONDS)
RENEWING_AGENTS = 100
"""These agents make the requests of all, so the others need no signing key."""
MAX_LAG_SECONDS = 3.0
HEARTBEAT_SECONDS = 30.0


class IdleStreams:
    """Holds a stream for each agent, and sends the routine requests of idle workers.

    During the lifetime of a token, a worker gets a new one, opens a new stream, and polls twice.
    These requests arrive evenly, as from workers that started at different times.
    """

    def __init__(self, app: RestanteServer, count: int) -> None:
        self._app, self._clients = app, []
        for _ in range(min(count, RENEWING_AGENTS)):  # One by one, as a key needs a fresh token.
            with closing(HTTPClient(app.port, *app.create_agents(1))) as client:
                client.create_signing_key()
            self._clients.append(client)
        agents = [client.agent for client in self._clients]
        while missing := count - len(agents):
            agents += app.create_agents(min(missing, 250))
        self._streams = [Stream(app.port, agent) for agent in agents]
        self._renewals, self._due_at = 0, time.monotonic()

    def idle(self) -> None:
        time.sleep(max(0, self._due_at - time.monotonic()))
        index = self._renewals % len(self._clients)
        client = self._clients[index]
        if not self._streams[index].is_alive():
            raise RuntimeError("The server ended a stream, or sent it no heartbeat.")
        self._streams[index].close()
        token = self._app.fetch_token(client.agent.id, client.agent.client_secret, AGENT_SCOPES)
        client.agent = replace(client.agent, token=token)
        self._streams[index] = Stream(self._app.port, client.agent)
        for _ in range(CLAIMS_PER_TOKEN):
            client.claim(1)
            client.close()
        self._renewals += 1
        self._due_at += LIFETIME_SECONDS / len(self._streams)

    def count_connected(self) -> int:
        if (lag := time.monotonic() - self._due_at) > MAX_LAG_SECONDS:
            raise RuntimeError(f"The routine requests of the agents are {lag:.0f} s behind.")
        return sum(stream.is_alive() for stream in self._streams)


class Stream:
    """A notification stream whose frames stay in the socket's buffer until it is checked."""

    def __init__(self, port: int, agent: Agent) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        target = f"GET /api/v1/agents/{agent.id}/subscribe"
        headers = {"Authorization": f"Bearer {agent.token}"}
        self._socket.sendall(RawRequest.build("stream", target, headers).head)
        self._received = b""
        while b"event: ready" not in self._received:
            if not self._receive() or not self._received.startswith(b"HTTP/1.1 200"):
                raise RuntimeError(f"A stream did not open: {self._received!r}")
        self._socket.settimeout(0)
        self._opened_at = time.monotonic()

    def is_alive(self) -> bool:
        """Return whether the stream is open, and has had all of its heartbeats."""
        try:
            while self._receive():
                pass
        except BlockingIOError:
            due = (time.monotonic() - self._opened_at) // HEARTBEAT_SECONDS
            has_ended = self._received.endswith(b"\r\n0\r\n\r\n")
            return not has_ended and self._received.count(b"event: heartbeat") >= due
        return False

    def close(self) -> None:
        self._socket.close()

    def _receive(self) -> bool:
        data = self._socket.recv(4096)
        self._received += data
        return bool(data)
