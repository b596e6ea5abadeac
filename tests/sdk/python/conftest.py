"""Fixtures for the SDK's tests: a fake inbox, its clients, and a manual clock."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from restante_agent import Client
from restante_agent.worker import backoff, prefetch, settlement_queue, state
from tests.sdk.python.agents import ManualFetcher
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import Reply, problem
from tests.sdk.python.fake_server import FakeServer, make_client, served
from tests.sdk.python.faults import AccessDenial
from tests.sdk.python.real_server import SdkServer, start_sdk_server
from tests.support.clock import FakeClock


@pytest.fixture
def inbox(clock: FakeClock) -> FakeInbox:
    return FakeInbox(clock.monotonic)


@pytest.fixture
def client(inbox: FakeInbox, clock: FakeClock) -> Client:
    return make_client(inbox, clock)


@pytest.fixture
def live_inbox() -> FakeInbox:
    """Return an inbox on the real clock, for tests that run threads and processes."""
    return FakeInbox(time.monotonic)


@pytest.fixture
def server(live_inbox: FakeInbox) -> Iterator[FakeServer]:
    with served(live_inbox) as fake:
        yield fake


@pytest.fixture
def polls_are_rare(live_inbox: FakeInbox, monkeypatch: pytest.MonkeyPatch) -> None:
    """Poll only every five minutes, so that a poll cannot hide a missing wake-up."""
    live_inbox.next_poll_ms = 300_000
    monkeypatch.setattr(backoff, "MIN_POLL_SECONDS", 300.0)


@pytest.fixture
def renewals_start_early(monkeypatch: pytest.MonkeyPatch) -> None:
    """Renew after 1% of a lease, so that a test can use a long lease without waiting."""
    monkeypatch.setattr(state, "RENEW_MIN_FRACTION", 0.01)
    monkeypatch.setattr(state, "RENEW_MAX_FRACTION", 0.01)


@pytest.fixture
def handlers_count_as_fast(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let events wait for ten minutes, so that the machine's load does not change the batches."""
    monkeypatch.setattr(prefetch, "HOLD_SECONDS", 600.0)
    monkeypatch.setattr(settlement_queue, "FLUSH_SECONDS", 600.0)


ACCESS_DENIALS: dict[str, tuple[str, Reply]] = {
    "disabled": ("/oauth/token", (401, {}, {"error": "invalid_client"})),
    "no grant left": ("/oauth/token", (400, {}, {"error": "invalid_scope"})),
    "every token is refused": ("/", problem(401, "unauthenticated")),
    "403": (
        "/",
        problem(403, "insufficient-scope", required_scope="agent:demo:claim"),
    ),
}


@pytest.fixture(params=ACCESS_DENIALS)
def deny_access(request: pytest.FixtureRequest) -> AccessDenial:
    """Return a request hook that denies access to everything."""
    path, reply = ACCESS_DENIALS[request.param]

    def respond(_method: str, request_path: str, _body: Any) -> Reply | None:
        if request_path == "/oauth/token":
            return reply if path == request_path else None
        return reply if path == "/" else problem(401, "unauthenticated")

    return respond


@pytest.fixture(scope="session")
def real_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SdkServer]:
    """Start one server for all modules that use the default settings."""
    created = start_sdk_server(tmp_path_factory.mktemp("served"))
    yield created
    created.served.stop()


@pytest.fixture
def make_fetcher(
    inbox: FakeInbox, clock: FakeClock, tmp_path: Path
) -> Iterator[Callable[..., ManualFetcher]]:
    created: list[ManualFetcher] = []
    client = make_client(inbox, clock, max_retries=0)

    def create(**options: Any) -> ManualFetcher:
        created.append(ManualFetcher(client, clock, tmp_path, **options))
        return created[-1]

    yield create
    for one in created:
        one.journal.close()


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"
