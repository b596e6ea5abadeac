"""Clients that publish, claim and ack over HTTP."""

from __future__ import annotations

import http.client
import itertools
import secrets
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import orjson

from restante.ids import Prefix, encode_id

PROJECT = "bench"
PAYLOAD_BYTES = 300
MAX_IDLE_SECONDS = 15.0
"""Reconnect after this much idle time, because the server may be about to close the connection."""


def generate_payloads(series: int) -> Iterator[bytes]:
    """Yield JSON objects of PAYLOAD_BYTES bytes. Each has an `id` that is unique across series."""
    for number in itertools.count(series * 10_000_000):
        head = b'{"id":%d,"type":"bench","text":"' % number
        yield head + b"x" * (PAYLOAD_BYTES - len(head) - 2) + b'"}'


def new_key() -> str:
    """Return an idempotency key or an ordering key. It is random, like a webhook's delivery ID."""
    return secrets.token_hex(16)


def build_result(payload: Mapping[str, Any]) -> dict[str, Any]:
    """Return the result of handling an event, which differs from that of other events."""
    return {"handled": payload["id"]}


class Publisher(Protocol):
    """One connection to one inbox or queue. Methods raise if an operation succeeds only partly."""

    def publish(self, bodies: Sequence[bytes]) -> None: ...

    def close(self) -> None: ...


@dataclass(frozen=True)
class Agent:
    """An agent, with its own access token and the producer's."""

    raw_id: bytes
    token: str
    producer_token: str
    client_secret: str

    @property
    def id(self) -> str:
        return encode_id(Prefix.AGENT, self.raw_id)


class HTTPConnection:
    """A keep-alive connection to a server on loopback."""

    def __init__(self, port: int) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
        self._last_used = time.monotonic()

    def fetch(
        self, method: str, path: str, body: bytes | None, headers: Mapping[str, str]
    ) -> bytes:
        """Send a request and return the body. Raises RuntimeError unless the status is 2xx."""
        if time.monotonic() - self._last_used > MAX_IDLE_SECONDS:
            self._connection.close()
        self._connection.request(method, path, body, headers)
        response = self._connection.getresponse()
        content = response.read()
        self._last_used = time.monotonic()
        if not 200 <= response.status < 300:
            raise RuntimeError(f"{method} {path} returned {response.status}: {content[:300]!r}")
        return content

    def close(self) -> None:
        self._connection.close()


class HTTPClient:
    """Uses the HTTP API, with one request for each operation.

    Each event has its own idempotency key and result. With `ordered`, it also has its own ordering key.
    """

    def __init__(self, port: int, agent: Agent, *, ordered: bool = False) -> None:
        self._keys = ("idempotency_key", "ordering_key") if ordered else ("idempotency_key",)
        self._port, self._connection = port, HTTPConnection(port)
        self.agent, self._agent_id = agent, agent.id

    def publish(self, bodies: Sequence[bytes]) -> None:
        events = [
            {
                "recipients": [self._agent_id],
                "project": PROJECT,
                "type": "bench",
                "payload": orjson.Fragment(body),
                **{name: new_key() for name in self._keys},
            }
            for body in bodies
        ]
        created = self.post("/api/v1/events", {"events": events}, self.agent.producer_token)
        if len(created["events"]) != len(bodies):
            raise RuntimeError("Some events were not published.")

    def claim(self, limit: int) -> Sequence[Any]:
        body = {"lease_seconds": 60, "consumer": "bench", "limit": limit}
        return self.post_as_agent("inbox/claim", body)["events"]

    def claim_exactly(self, count: int) -> Sequence[Any]:
        """Claim events that are known to wait. Raises RuntimeError if any are missing."""
        claimed = self.claim(count)
        if len(claimed) != count:
            raise RuntimeError(f"A claim returned {len(claimed)} of {count} waiting events.")
        return claimed

    def ack(self, claimed: Sequence[Any]) -> None:
        response = self.post_as_agent("inbox/settle", {"ack": _build_acks(claimed)})
        _check_acks(response, len(claimed))

    def close(self) -> None:
        self._connection.close()

    def post_as_agent(self, path: str, body: dict[str, Any]) -> Any:
        path = f"/api/v1/agents/{self._agent_id}/{path}"
        return self.post(path, body, self.agent.token)

    def post(self, path: str, body: dict[str, Any], token: str) -> Any:
        content = orjson.dumps(body)
        headers = {"Content-Type": "application/json", "Authorization": f"Bearer {token}"}
        return orjson.loads(self._connection.fetch("POST", path, content, headers))


def _build_acks(claimed: Sequence[Any]) -> list[dict[str, Any]]:
    return [
        {
            "event_id": e["event_id"],
            "claim_generation": e["claim_generation"],
            "result": build_result(e["payload"]),
        }
        for e in claimed
    ]


def _check_acks(response: Mapping[str, Any], count: int) -> None:
    results = response.get("results", [])
    if [result.get("status") for result in results] != ["completed"] * count:
        raise RuntimeError(f"An ack was rejected: {results[:2]}")


def generate_batches(count: int, size: int = 100) -> Iterator[list[bytes]]:
    """Yield the payloads whose ids are below `count`, in batches."""
    payloads = itertools.islice(generate_payloads(0), count)
    while bodies := list(itertools.islice(payloads, size)):
        yield bodies


def complete_events(client: HTTPClient, count: int) -> None:
    """Publish, claim and acknowledge `count` events, in batches."""
    for bodies in generate_batches(count):
        client.publish(bodies)
        client.ack(client.claim_exactly(len(bodies)))
