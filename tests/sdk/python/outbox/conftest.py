"""An outbox in an application's database, with relays whose requests a test can intercept."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import httpx2
import pytest

from restante_agent import Client
from restante_agent.outbox import batch, relay
from restante_agent.outbox.relay import Relay
from tests.sdk.python.outbox.relaying import (
    InterceptingTransport,
    Outbox,
    Recipient,
    RelayFactory,
)
from tests.sdk.python.real_server import Account, SdkServer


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
