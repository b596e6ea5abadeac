"""Clients that publish, claim and ack: over HTTP or through the engine."""

from __future__ import annotations

import http.client
import itertools
import secrets
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import orjson

from bench.baselines.sql import PROJECT
from restante.errors import RestanteError
from restante.inbox.leasing.claim import ClaimOptions, claim
from restante.inbox.leasing.settle import Ack, settle_many
from restante.inbox.publishing.publication import Publication
from restante.inbox.publishing.publish import publish
from restante.permissions.principal import Principal, PrincipalKind, Project
from restante.permissions.scopes import ProjectScope, ScopeAction, TenantScope
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.transaction import Database
from testkit.signer import Signer

PAYLOAD_BYTES = 300
MAX_IDLE_SECONDS = 1.5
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
    """An agent, with its own access token and the producer's. The Flask baseline needs neither."""

    raw_id: bytes
    token: str | None = None
    producer_token: str | None = None
    client_secret: str = ""

    @property
    def id(self) -> str:
        return encode_id(Prefix.AGENT, self.raw_id)

    @property
    def headers(self) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.token}"}


class HTTPConnection:
    """A keep-alive connection to a server on loopback."""

    def __init__(self, port: int) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
        self._last_used = time.monotonic()

    def send(
        self, method: str, path: str, body: bytes | None, headers: Mapping[str, str]
    ) -> tuple[int, bytes]:
        """Send a request and return the response's status and body."""
        if time.monotonic() - self._last_used > MAX_IDLE_SECONDS:
            self._connection.close()
        self._connection.request(method, path, body, headers)
        response = self._connection.getresponse()
        content = response.read()
        self._last_used = time.monotonic()
        return response.status, content

    def fetch(
        self, method: str, path: str, body: bytes | None, headers: Mapping[str, str]
    ) -> bytes:
        """Send a request and return the body. Raises RuntimeError unless the status is 200 or 201."""
        status, content = self.send(method, path, body, headers)
        if status not in (200, 201):
            raise RuntimeError(f"{method} {path} returned {status}: {content[:300]!r}")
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
        self._publish(bodies)

    def ask(self, body: bytes) -> None:
        """Publish one event, and wait until another client has acknowledged it."""
        (event,) = self._publish([body])
        path = f"/api/v1/events/{event['event_id']}?wait_seconds=30"
        headers = {"Authorization": f"Bearer {self._agent.producer_token}"}
        if (
            orjson.loads(self._connection.fetch("GET", path, None, headers))["status"]
            != "completed"
        ):
            raise RuntimeError("The event was not completed.")

    def wait_and_claim(self) -> Sequence[Any]:
        """Claim one event with a long poll."""
        return self._claim({"limit": 1, "wait_seconds": 30})["events"]

    def _publish(self, bodies: Sequence[bytes]) -> Sequence[Any]:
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
        return created["events"]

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
        self, path: str, body: dict[str, Any], token: str | None, signer: Signer | None = None
    ) -> Any:
        content = orjson.dumps(body)
        headers = {"Content-Type": "application/json", "Authorization": f"Bearer {token}"}
        if signer:
            headers |= signer.fields("POST", path, content)
        return orjson.loads(self._connection.fetch("POST", path, content, headers))


class SettleAndClaimClient(HTTPClient):
    """Sends its acks inside the next claim, as the SDK workers do.

    Args:
        port: The server's port.
        agent: The owner of the inbox.
        signed: Sign each claim, and give it a `claim_id`.

    """

    def __init__(self, port: int, agent: Agent, *, signed: bool = False) -> None:
        super().__init__(port, agent)
        self._finished: Sequence[Any] = ()
        if signed:
            key = self._post_as_agent("signing-keys", {})
            self._signer = Signer(key["key_id"], key["secret"], f"127.0.0.1:{port}")

    def claim(self, limit: int) -> Sequence[Any]:
        finished, self._finished = self._finished, ()
        fields: dict[str, Any] = {"limit": limit}
        if finished:
            fields["ack"] = _build_acks(finished)
        if self._signer:
            fields["claim_id"] = secrets.token_hex(16)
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


class EngineClient:
    """Calls the engine in this process, with one transaction per operation."""

    def __init__(self, database: Database, producer: Principal, agent_id: bytes) -> None:
        self.database, self.producer = database, producer
        self.project = producer.projects[PROJECT]
        scopes = frozenset(
            ProjectScope(PROJECT, verb) for verb in (ScopeAction.READ, ScopeAction.CLAIM)
        )
        self.agent = Principal(
            producer.tenant_id, PrincipalKind.AGENT, agent_id, "agent", scopes, producer.projects
        )

    def publish(self, bodies: Sequence[bytes], *, priority: int = 0) -> None:
        to = (self.agent.id,)
        publications = [
            Publication(recipients=to, project=PROJECT, type="bench", priority=priority, payload=b)
            for b in bodies
        ]
        self.database.run(lambda session: publish(session, self.producer, publications))

    def claim(self, limit: int) -> Sequence[Any]:
        request = ClaimOptions(projects=(self.project,), limit=limit, consumer="bench")
        result = self.database.run(lambda session: claim(session, self.agent, request))
        return [orjson.loads(event) for event in result.events]

    def ack(self, claimed: Sequence[Any]) -> None:
        acks = [Ack(decode_id(Prefix.EVENT, e["event_id"]), e["claim_generation"]) for e in claimed]
        results = self.database.run(lambda session: settle_many(session, self.agent, acks))
        if any(isinstance(result, RestanteError) for result in results):
            raise RuntimeError(f"An ack was rejected: {results[:2]}")

    def payloads(self, claimed: Sequence[Any]) -> list[Any]:
        return [event["payload"] for event in claimed]

    def close(self) -> None:
        self.database.engine.dispose()


def build_producer(
    tenant_id: bytes, service_id: bytes, projects: Mapping[str, Project]
) -> Principal:
    """Build the principal of a service that may publish to every project of a tenant."""
    scopes = frozenset({TenantScope.EVENTS_PUBLISH})
    return Principal(tenant_id, PrincipalKind.SERVICE, service_id, "producer", scopes, projects)
