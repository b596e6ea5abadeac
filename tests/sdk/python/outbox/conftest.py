"""An outbox in an application's database, with relays whose requests a test can intercept."""

from __future__ import annotations

import json
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import httpx2
import pytest
from sqlalchemy import NullPool, create_engine, text

from restante_agent import Client
from restante_agent.outbox import batch, enqueue, relay
from restante_agent.outbox.database import Database
from restante_agent.outbox.poison import list_poison
from restante_agent.outbox.queues import Queues, Status
from restante_agent.outbox.relay import Relay
from tests.sdk.python.real_server import PROJECT, Account, SdkServer

Hook = Callable[[httpx2.Request], httpx2.Response | None]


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
        return httpx2.get(
            f"{self.account.url}/api/v1/agents/me/inbox?limit=1000",
            headers={"authorization": f"Bearer {self.account.fetch_token()}"},
            timeout=60,
            trust_env=False,  # SSL_CERT_FILE would be loaded for each request.
        ).content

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


@pytest.fixture(autouse=True)
def leases_never_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave the end of leases to `Outbox.expire_leases`, and make retries immediate."""
    monkeypatch.setattr(batch, "FULL_INBOX_SECONDS", 3600.0)
    monkeypatch.setattr(relay, "MAX_BACKOFF_SECONDS", 0.001)


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as opened:
        yield opened


@pytest.fixture
def outbox(application_database_url: str, stack: ExitStack) -> Outbox:
    """Return an outbox on each of the four databases."""
    return Outbox(application_database_url, stack)


@pytest.fixture
def sqlite_outbox(tmp_path: Path, stack: ExitStack) -> Outbox:
    """Return an outbox for a test that does not depend on the database."""
    return Outbox(f"sqlite:///{tmp_path}/shop.db", stack)


@pytest.fixture(scope="session")
def publisher(real_server: SdkServer) -> Account:
    return real_server.service("tenant:events:publish")


@pytest.fixture
def recipient(real_server: SdkServer) -> Recipient:
    return Recipient(real_server)


@pytest.fixture
def network() -> InterceptingTransport:
    return InterceptingTransport()


RelayFactory = Callable[..., Relay]


@pytest.fixture
def make_relay(
    publisher: Account, network: InterceptingTransport, stack: ExitStack, tmp_path: Path
) -> RelayFactory:
    def create(
        source: Outbox, *, account: Account = publisher, retention_seconds: float = 3600.0
    ) -> Relay:
        client: Client = stack.enter_context(
            account.client(http_client=httpx2.Client(transport=network), state_dir=tmp_path)
        )
        return Relay(
            client,
            source.connect(),
            poll_seconds=0.001,
            retention_seconds=retention_seconds,
            lease_seconds=3600.0,
        )

    return create
