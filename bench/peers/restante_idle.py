"""Imitate idle SDK workers, because thousands of real ones do not fit on one machine."""

from __future__ import annotations

import http.client
import json
import socket
import time

from bench.harness.clients import Agent
from bench.harness.noise import RawRequest
from bench.harness.servers import RestanteServer
from restante.auth.access_tokens import LIFETIME_SECONDS
from restante_agent.auth.tokens import TOKEN_PATH, ClientCredentials, build_form_post

MAX_LAG_SECONDS = 3.0
HEARTBEAT_SECONDS = 30.0


class IdleStreams:
    """Holds a stream for each agent, and sends the routine requests of idle workers.

    When its token expires, a worker gets a new one and opens a new stream, on one new connection.
    These requests arrive evenly, as from workers that started at different times.
    """

    def __init__(self, app: RestanteServer, count: int) -> None:
        self._port = app.port
        self._agents: list[Agent] = []
        while missing := count - len(self._agents):
            self._agents += app.create_agents(min(missing, 250))
        self._streams = [Stream(self._connect(), agent.id, agent.token) for agent in self._agents]
        self._renewals, self._due_at = 0, time.monotonic()

    def idle(self) -> None:
        time.sleep(max(0, self._due_at - time.monotonic()))
        index = self._renewals % len(self._agents)
        if not self._streams[index].is_alive():
            raise RuntimeError("The server ended a stream, or sent it no heartbeat.")
        self._streams[index].close()
        agent, connection = self._agents[index], self._connect()
        self._streams[index] = Stream(connection, agent.id, _fetch_token(connection, agent))
        self._renewals += 1
        self._due_at += LIFETIME_SECONDS / len(self._streams)

    def count_connected(self) -> int:
        if (lag := time.monotonic() - self._due_at) > MAX_LAG_SECONDS:
            raise RuntimeError(f"The routine requests of the agents are {lag:.0f} s behind.")
        return sum(stream.is_alive() for stream in self._streams)

    def _connect(self) -> socket.socket:
        return socket.create_connection(("127.0.0.1", self._port), timeout=60)


def _fetch_token(connection: socket.socket, agent: Agent) -> str:
    """Send the SDK's token request, and leave the connection open."""
    credentials = ClientCredentials(agent.id, agent.client_secret)
    form, authorization = credentials.token_request(None), credentials.basic_auth()
    post = build_form_post(TOKEN_PATH, form, read_seconds=60, authorization=authorization)
    client = http.client.HTTPConnection(*connection.getpeername())
    client.sock = connection
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    client.request(post.method, post.url, post.content, post.headers)
    return json.load(client.getresponse())["access_token"]


class Stream:
    """A notification stream whose frames stay in the socket's buffer until it is checked."""

    def __init__(self, connection: socket.socket, agent_id: str, token: str) -> None:
        self._socket = connection
        target = f"GET /api/v1/agents/{agent_id}/subscribe"
        headers = {"Authorization": f"Bearer {token}", "Accept": "text/event-stream"}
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
