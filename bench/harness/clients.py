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
from testkit.signer import Signer

PROJECT = "bench"
PAYLOAD_BYTES = 300
MAX_IDLE_SECONDS = 15.0
"""Reconnect after this much idle time, because the server may be about to close the connection."""


def generate_payloads(series: int) -> Iterator[bytes]:
    """Yield JSON objects of PAYLOAD_BYTES bytes. Each has an `id` that is unique across series."""
    for number in itertools.count(series * 10_000_000):
        head = b'{"id":%d,"type":"bench","text":"' % number
        yield head + b"x" * (PAYLOAD_BYTES - len(head) - 2) + b'"}'


class Publisher(Protocol):
    """One connection to one inbox or queue. Methods raise if an operation succeeds only partly."""

    def publish(self, bodies: Sequence[bytes]) -> None: ...

    def close(self) -> None: ...


class Client(Publisher, Protocol):
    """A connection that can also consume events."""

    def claim(self, limit: int) -> Sequence[Any]:
        """Claim up to `limit` events, in the form that `ack` and `payloads` accept."""

    def ack(self, claimed: Sequence[Any]) -> None: ...

    def payloads(self, claimed: Sequence[Any]) -> list[Any]:
        """Return each claimed event's payload, as JSON bytes or as a parsed dict."""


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
        """Send a request and return the body. Raises RuntimeError unless the status is 200 or 201."""
        if time.monotonic() - self._last_used > MAX_IDLE_SECONDS:
            self._connection.close()
        self._connection.request(method, path, body, headers)
        response = self._connection.getresponse()
        content = response.read()
        self._last_used = time.monotonic()
        if response.status not in (200, 201):
            raise RuntimeError(f"{method} {path} returned {response.status}: {content[:300]!r}")
        return content

    def close(self) -> None:
        self._connection.close()


class HTTPClient:
    """Uses the HTTP API, with one request for each operation."""

    def __init__(self, port: int, agent: Agent) -> None:
        self._connection = HTTPConnection(port)
        self._agent, self._agent_id = agent, agent.id
        self._signer: Signer | None = None

    def publish(self, bodies: Sequence[bytes]) -> None:
        events = [
            {
                "recipients": [self._agent_id],
                "project": PROJECT,
                "type": "bench",
                "payload": orjson.Fragment(body),
            }
            for body in bodies
        ]
        created = self._post("/api/v1/events", {"events": events}, self._agent.producer_token)
        if len(created["events"]) != len(bodies):
            raise RuntimeError("Some events were not published.")

    def claim(self, limit: int) -> Sequence[Any]:
        return self._claim({"limit": limit})["events"]

    def ack(self, claimed: Sequence[Any]) -> None:
        response = self._post_as_agent("inbox/settle", {"ack": _build_acks(claimed)})
        _check_acks(response, len(claimed))

    def payloads(self, claimed: Sequence[Any]) -> list[Any]:
        return [event["payload"] for event in claimed]

    def close(self) -> None:
        self._connection.close()

    def _claim(self, fields: dict[str, Any]) -> Any:
        body = {"lease_seconds": 60, "consumer": "bench", **fields}
        return self._post_as_agent("inbox/claim", body)

    def _post_as_agent(self, path: str, body: dict[str, Any]) -> Any:
        path = f"/api/v1/agents/{self._agent_id}/{path}"
        return self._post(path, body, self._agent.token, self._signer)

    def _post(
        self, path: str, body: dict[str, Any], token: str, signer: Signer | None = None
    ) -> Any:
        content = orjson.dumps(body)
        headers = {"Content-Type": "application/json", "Authorization": f"Bearer {token}"}
        if signer:
            headers |= signer.fields("POST", path, content)
        return orjson.loads(self._connection.fetch("POST", path, content, headers))


class SettleAndClaimClient(HTTPClient):
    """Signs its claims, and sends its acks inside the next claim, as the SDK workers do."""

    def __init__(self, port: int, agent: Agent) -> None:
        super().__init__(port, agent)
        self._finished: Sequence[Any] = ()
        key = self._post_as_agent("signing-keys", {})
        self._signer = Signer(key["key_id"], key["secret"], f"127.0.0.1:{port}")

    def claim(self, limit: int) -> Sequence[Any]:
        finished, self._finished = self._finished, ()
        fields: dict[str, Any] = {"limit": limit, "claim_id": secrets.token_hex(16)}
        if finished:
            fields["ack"] = _build_acks(finished)
        response = self._claim(fields)
        _check_acks(response, len(finished))
        return response["events"]

    def ack(self, claimed: Sequence[Any]) -> None:
        self._finished = claimed

    def close(self) -> None:
        if self._finished:
            super().ack(self._finished)
        super().close()


def _build_acks(claimed: Sequence[Any]) -> list[dict[str, Any]]:
    return [{"event_id": e["event_id"], "claim_generation": e["claim_generation"]} for e in claimed]


def _check_acks(response: Mapping[str, Any], count: int) -> None:
    results = response.get("results", [])
    if [result.get("status") for result in results] != ["completed"] * count:
        raise RuntimeError(f"An ack was rejected: {results[:2]}")


def complete_events(client: Client, count: int) -> None:
    """Publish, claim and acknowledge `count` events, in batches."""
    payloads = itertools.islice(generate_payloads(0), count)
    while bodies := list(itertools.islice(payloads, 100)):
        client.publish(bodies)
        client.ack(client.claim(len(bodies)))
