"""An application's outbox, a relay's network and the agent that receives its events."""

from __future__ import annotations

import json
import uuid
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import httpx2
import pytest
from sqlalchemy import NullPool, create_engine, text

from restante_agent.outbox import enqueue
from restante_agent.outbox.database import Database
from restante_agent.outbox.poison import list_poison
from restante_agent.outbox.queues import Queues, Status
from restante_agent.outbox.relay import Relay
from tests.sdk.python.real_server import PROJECT, SdkServer

Hook = Callable[[httpx2.Request], httpx2.Response | None]
RelayFactory = Callable[..., Relay]
INSERT_ROW = "INSERT INTO restante_outbox (idempotency_key, publication) VALUES (:key, '{}')"


class Outbox:
    """The application's side of an outbox."""

    def __init__(self, url: str, stack: ExitStack) -> None:
        self.url, self._stack = url, stack
        plain = {"ssl_disabled": True} if url.startswith("mysql") else {}
        self.engine = create_engine(url, poolclass=NullPool, connect_args=plain)
        self.database = self.connect()
        self.database.create_tables()

    def connect(self) -> Database:
        # Otherwise PyMySQL loads the system's certificates for each connection, which is slow.
        options = "?ssl_disabled=true" if self.url.startswith("mysql") else ""
        return self._stack.enter_context(Database(self.url + options))

    def add(self, **rows: Any) -> None:
        """Commit publications, given by their keys."""
        with self.engine.begin() as connection:
            for key, publication in rows.items():
                enqueue(connection, publication, key)

    def execute(self, statement: str, **parameters: object) -> None:
        with self.engine.begin() as connection:
            connection.execute(text(statement), parameters)

    def list_keys(self, condition: str = "1 = 1") -> list[str]:
        query = f"SELECT idempotency_key FROM restante_outbox WHERE {condition} ORDER BY id"
        return [key for (key,) in self.database.fetch(query)]

    def list_unsent(self) -> list[str]:
        return self.list_keys("sent_at IS NULL")

    def list_failed(self) -> dict[str, int]:
        """Return the status of each poison row, by key."""
        return {row.idempotency_key: row.status for row in list_poison(self.database)}

    def fetch_status(self) -> Status:
        return Queues(self.database).fetch_status()

    def expire_leases(self) -> None:
        self.execute("UPDATE restante_outbox SET leased_until = '2001-01-01 00:00:00'")


class InterceptingTransport(httpx2.BaseTransport):
    """Records publish requests. `hook` may answer any request in place of the server."""

    def __init__(self) -> None:
        self.direct = httpx2.HTTPTransport(verify=False)
        self.hook: Hook = lambda _: None
        self.bodies: list[bytes] = []

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        if is_publish(request):
            self.bodies.append(request.content)
        return self.hook(request) or self.direct.handle_request(request)

    def on_next_publish(self, action: Hook) -> None:
        def hook(request: httpx2.Request) -> httpx2.Response | None:
            if not is_publish(request):
                return None
            self.hook = lambda _: None
            return action(request)

        self.hook = hook

    def close(self) -> None:
        self.direct.close()


class Recipient:
    """A new agent on the real server."""

    def __init__(self, server: SdkServer, *, max_pending: int | None = None) -> None:
        self.name = f"outbox-{uuid.uuid4().hex}"
        self.account = server.named_agent(self.name)
        if max_pending is not None:
            server.administer("PATCH", f"agents/{self.account.client_id}", max_pending=max_pending)

    def message(self, label: object, **fields: Any) -> dict[str, Any]:
        """Return a publication for this agent."""
        payload = {"type": "note", "label": label}
        return {"project": PROJECT, "recipients": [self.name], "payload": payload, **fields}

    def read_raw(self) -> bytes:
        return self.account.caller.signed_in().get("A/inbox?limit=1000").data

    def read_labels(self) -> list[Any]:
        return [event["payload"]["label"] for event in json.loads(self.read_raw())["events"]]


def is_publish(request: httpx2.Request) -> bool:
    return request.url.path == "/api/v1/events"


def drain(worker: Relay) -> None:
    """Run the relay until it has nothing that it may do now."""
    for _ in range(100):
        if not worker.run_once():
            return
    pytest.fail("The relay never becomes idle.")


def build_problem(status: int, slug: str, **fields: Any) -> httpx2.Response:
    return httpx2.Response(status, json={"type": f"/problems/{slug}", "status": status, **fields})
