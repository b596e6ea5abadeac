"""Test real servers behind a proxy that takes one command at a time, or that refuses to work."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from pymysql import ProgrammingError
from sqlalchemy import text
from sqlalchemy.exc import DBAPIError
from werkzeug.test import TestResponse

from restante.storage.engine import make_engine
from restante.storage.mysql import connector
from restante.storage.mysql.tls import TlsMode
from restante_agent.outbox import database as outbox
from restante_agent.outbox.database import DatabaseMisconfigured
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.support import a2a, mcp, sources
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.proxy import DatabaseProxy, Reaction, build_error, database_proxy
from tests.support.world import Caller, World, open_world, verbs

pytestmark = pytest.mark.servers_only


@pytest.fixture
def proxy(database: TestDatabase) -> Iterator[DatabaseProxy]:
    with database_proxy(database.url) as running:
        yield running


@pytest.fixture
def world_database_url(proxy: DatabaseProxy) -> str:
    return proxy.url


@contextmanager
def connect(url: str) -> Iterator[Any]:
    """Yield a new driver connection. Nested calls share what they learn about the server."""
    engine = make_engine(url)
    try:
        with engine.connect() as connection:
            yield connection.connection.dbapi_connection
    finally:
        engine.dispose()


def publish_claim_ack(agent: Caller) -> None:
    agent.publish(agent)
    assert a2a.answer(agent, "done")["payload"] == {"n": 1}


def try_publish(agent: Caller) -> TestResponse:
    body = {"recipients": [agent.id], "project": "main", "type": "note", "payload": {}}
    return agent.post("events", body)


@pytest.mark.parametrize("reaction", ["forward", "close", "error", "drop"])
def test_proxy_that_takes_one_command_at_a_time_needs_no_configuration(
    proxy: DatabaseProxy, reaction: Reaction
) -> None:
    proxy.on_several_statements = reaction
    with open_world(proxy.url, {}) as world, connect(proxy.url) as connection:
        publish_claim_ack(world.agent("acme", "alice", verbs("main")))
        assert world.client.get("/health/ready").status_code == 200
        assert connection.pipelining is (reaction == "forward")


@pytest.mark.parametrize("reaction", ["close", "error"])
def test_proxy_that_is_introduced_later_is_noticed(
    proxy: DatabaseProxy, world: World, reaction: Reaction
) -> None:
    alice = world.agent("acme", "alice", verbs("main"))
    publish_claim_ack(alice)
    proxy.on_several_statements = reaction
    publish_claim_ack(alice)


def test_pipelining_returns_after_the_proxy_is_removed(proxy: DatabaseProxy) -> None:
    proxy.on_several_statements = "close"
    with connect(proxy.url) as first:
        proxy.on_several_statements = "forward"
        with connect(proxy.url) as second:
            assert (first.pipelining, second.pipelining) == (False, True)


def test_pipelining_off_disables_multi_statement_queries(proxy: DatabaseProxy) -> None:
    with connect(f"{proxy.url}&pipelining=off") as connection, pytest.raises(ProgrammingError):
        connection.cursor().execute("SELECT 1; SELECT 2")


def test_server_that_never_greets_fails_before_the_read_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connector, "MIN_GREETING_SECONDS", 0)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"mysql://user@127.0.0.1:{silent.getsockname()[1]}/mail?connectTimeout=50"
        with pytest.raises(DBAPIError, match=r"Can't connect.*timed out"), connect(url):
            pass


@pytest.mark.parametrize("mode", ["REQUIRED", "VERIFY_CA", "VERIFY_IDENTITY"])
def test_required_tls_sends_nothing_to_a_server_without_tls(
    proxy: DatabaseProxy, mode: str
) -> None:
    proxy.hides_tls = True
    with (
        pytest.raises(DBAPIError, match="server does not offer it"),
        connect(f"{proxy.url}&ssl-mode={mode}"),
    ):
        pass
    with (
        pytest.raises(DatabaseMisconfigured, match="SSL is required"),
        outbox.Database(f"{proxy.url}&ssl-mode={mode}") as relay,
    ):
        relay.fetch("SELECT 1")
    assert proxy.received == b""
    with connect(f"{proxy.url}&ssl-mode=PREFERRED") as connection:
        assert connection.tls_mode is TlsMode.DISABLED


@pytest.mark.slow
def test_every_surface_returns_503_while_the_database_refuses(
    proxy: DatabaseProxy, world: World
) -> None:
    alice = world.agent("acme", "alice", verbs("main"))
    a2a.turn_on_a2a(world, alice)
    sender, browser = sources.create_sender(world), signed_in(world)
    delivery = sources.build_body()
    signature = sender.sign(delivery)
    form = {"grant_type": "client_credentials"}
    message = a2a.build_request("SendMessage", message=a2a.build_message())
    surfaces: dict[str, Callable[[], TestResponse]] = {
        "publish": lambda: try_publish(alice),
        "claim": lambda: alice.post("A/inbox/claim", {}),
        "read": lambda: alice.get("A/inbox"),
        "stream": lambda: alice.get("A/inbox/stream"),
        "admin": lambda: sender.admin.get("admin/sources"),
        "oauth": lambda: world.client.post(
            "/oauth/token", data=form, auth=(alice.id, alice.secret)
        ),
        "mcp": lambda: mcp.send(alice, "tools/call", {"name": "claim"}),
        "a2a": lambda: alice.post(f"/a2a/{alice.id}", message, headers=a2a.HEADERS),
        "source": lambda: sender.post(delivery, signature),
        "console": lambda: browser.get("/account") and browser.answer,
        "ready": lambda: world.client.get("/health/ready"),
    }
    refusals: list[tuple[bytes | None, dict[bytes, bytes]]] = [
        (build_error(1129, sequence=0), {}),  # The host is blocked.
        (build_error(1234, "42000", sequence=0), {}),  # Any error counts while connecting.
        (b"HTTP/1.1 502 Bad Gateway\r\n\r\n", {}),
        (None, {b"ISOLATION LEVEL": build_error(1234, "42000")}),  # So it does during the setup.
        (None, {b"restante_": build_error(9001)}),  # ProxySQL has no backend.
        (None, {b"restante_": build_error(1105)}),  # Vitess has no tablet.
        (None, {b"restante_": build_error(1226, "42000"), b"ROLLBACK": build_error(1226, "42000")}),
    ]
    for proxy.greeting, proxy.errors in refusals:
        proxy.disconnect()
        responses = {name: send() for name, send in surfaces.items()}
        results = {n: (r.status_code, "Retry-After" in r.headers) for n, r in responses.items()}
        assert results == dict.fromkeys(surfaces, (503, True)), proxy
    proxy.errors = {}
    publish_claim_ack(alice)


@pytest.mark.parametrize(
    ("statement", "code", "sqlstate", "problem"),
    [
        (b"COMMIT", 1226, "42000", "overloaded"),
        (b"COMMIT", 1290, "HY000", "overloaded"),
        (b"COMMIT", 9001, "HY000", "outcome-unknown"),
        (b"COMMIT", 1317, "70100", "outcome-unknown"),
        (b"INSERT", 1317, "70100", "overloaded"),
        (b"INSERT", 1064, "42000", "internal-error"),
    ],
)
def test_failed_write_is_reported_and_not_committed_later(
    proxy: DatabaseProxy, world: World, statement: bytes, code: int, sqlstate: str, problem: str
) -> None:
    alice = world.agent("acme", "alice", verbs("main"))
    proxy.errors = {statement: build_error(code, sqlstate)}
    response = try_publish(alice)
    proxy.errors = {}
    assert response.json["type"].endswith(f"/{problem}")
    world.state.database.run(lambda session: session.execute(text("DO 0")))
    assert alice.claim() == []
