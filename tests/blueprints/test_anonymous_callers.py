"""Callers without valid credentials cannot take what tenants need, on any route."""

from __future__ import annotations

import io
import json
import resource
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from itertools import product
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock
from urllib.parse import urlencode

import pytest

from restante.models.members import Role
from restante.semaphore import ANONYMOUS, Owner
from restante_server.fairness.scheduler import SHARES, YIELD_SECONDS, Queue, Ticket
from tests.blueprints.console.support.browser import SESSION, signed_in
from tests.blueprints.console.support.publishing import deliver, make_source
from tests.blueprints.console.support.resources import seed_resources
from tests.blueprints.support.all_routes import RouteCase, iter_routes
from tests.blueprints.support.browser_logins import McpClient, register
from tests.blueprints.support.sources import SECRET, sign
from tests.support.serving import LiveServer, Serve
from tests.support.waiting import wait_until
from tests.support.world import Caller, World

FORM, JSON = "application/x-www-form-urlencoded", "application/json"
FORGED = {
    "Authorization": "Bearer a.b.c",
    "Cookie": f"{SESSION}={'x' * 43}",
    "X-Hub-Signature-256": "sha256=0",
}
LARGE = {"text": "x" * 200_000}


@pytest.fixture
def world_database_url(migrated_on: Callable[[str], str]) -> str:
    """Use a database that a real server can share."""
    return migrated_on("sqlite")


@pytest.fixture
def source_id(world: World, alice: Caller) -> str:
    """A source that has accepted a delivery, which proves nothing about the next one."""
    made = make_source(world, alice)
    assert deliver(world, made).status_code == 200
    return made


@pytest.fixture
def routes(world: World, source_id: str) -> list[RouteCase]:
    home, values = seed_resources(world, "acme", "anna", slug="main")
    return list(iter_routes(world.app, home.ids, values | {"source_id": source_id}))


@pytest.fixture
def charged(world: World, monkeypatch: pytest.MonkeyPatch) -> set[bytes]:
    """The tenants whose turns have been used."""
    tenants, acquire_permit = set[bytes](), Ticket.acquire_permit

    def record(ticket: Ticket) -> None:
        tenants.update({ticket.owner.tenant} & set(world.tenants.values()))
        acquire_permit(ticket)

    monkeypatch.setattr(Ticket, "acquire_permit", record)
    return tenants


@pytest.mark.slow
def test_no_route_holds_a_shared_resource_while_it_waits_for_a_stranger(
    world: World, routes: list[RouteCase], charged: set[bytes]
) -> None:
    scheduler, held = world.state.scheduler, []

    class MissingBody(io.RawIOBase):
        def readinto(self, _: Any) -> int:
            turns = sum(pool._used for pool in scheduler.permits.values())
            held.append(scheduler.request_memory._used + scheduler.connections._used + turns)
            return 0

    client = world.app.test_client(use_cookies=False)
    charged.clear()
    # A chunked body passes the size check of every route.
    chunked = {"HTTP_TRANSFER_ENCODING": "chunked", "wsgi.input_terminated": True}
    for route, (headers, content_type) in product(routes, [({}, JSON), ({}, FORM), (FORGED, FORM)]):
        response = client.open(
            route.url,
            method=route.method,
            headers=headers,
            content_type=content_type,
            base_url=world.state.settings.public_url,
            environ_overrides={**chunked, "wsgi.input": MissingBody()},
        )
        with response:  # The client has read only the start of it.
            assert response.status_code < 500, str(route)
            assert not scheduler.response_memory._used, str(route)
        assert not any(held), str(route)
        assert not charged, str(route)
    assert len(held) > len(routes)


def test_anonymous_request_without_a_turn_is_not_refused_at_once(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante_server.fairness.scheduler.MAX_WAIT_SECONDS", 0)
    world.state.scheduler.permits[Queue.NORMAL].force(
        Owner(ANONYMOUS, 0), SHARES[Queue.NORMAL].anonymous
    )
    pauses: list[float] = []
    environ = {"gunicorn.socket": SimpleNamespace(pause=pauses.append)}
    assert world.client.get("/docs", environ_overrides=environ).status_code == 503
    assert world.client.get("/sign-in", base_url=world.state.settings.public_url).status_code == 200
    world.state.scheduler.permits[Queue.URGENT].force(
        Owner(ANONYMOUS, 0), SHARES[Queue.URGENT].anonymous
    )
    assert world.client.get("/health/live", environ_overrides=environ).status_code == 200
    assert len(pauses) == 1


@pytest.mark.parametrize(("waiting", "is_active"), list(product([0, 1], [False, True])))
def test_anonymous_request_is_delayed_only_in_a_flood_beside_a_tenant(
    world: World, monkeypatch: pytest.MonkeyPatch, waiting: int, *, is_active: bool
) -> None:
    clock = Mock(monotonic=float, thread_time=float)
    monkeypatch.setattr("restante_server.fairness.scheduler.time", clock)
    world.state.scheduler.has_active_neighbor = lambda _: is_active
    world.state.scheduler.permits[Queue.NORMAL].count_waiting = lambda _: waiting
    assert world.client.get("/oauth/jwks.json").status_code == 200
    assert (clock.sleep.call_args.args[0] > YIELD_SECONDS) == bool(waiting and is_active)


def test_browser_login_gives_back_its_anonymous_turn(world: World, alice: Caller) -> None:
    McpClient(signed_in(world, role=Role.TENANT_ADMIN), register(world)).log_in(alice)
    assert world.state.scheduler.permits[Queue.NORMAL]._used == 0


def test_signed_delivery_is_charged_to_its_tenant(
    world: World, charged: set[bytes], alice: Caller
) -> None:
    source_id = make_source(world, alice)
    charged.clear()
    deliver(world, source_id)
    assert charged == {world.tenants["acme"]}


def test_member_is_charged_to_the_tenant_until_the_session_ends(
    world: World, charged: set[bytes]
) -> None:
    browser = signed_in(world)
    browser.get("/overview")  # The process does not know the session before this.
    browser.get("/overview")
    assert charged == {world.tenants["acme"]}
    world.pass_time(90 * 86_400)
    assert browser.get("/overview").status_code == 303
    charged.clear()
    browser.get("/overview")
    assert not charged


class Strangers:
    """Connections to a real server that stay open until the end of the test."""

    def __init__(self, served: LiveServer, host: str, stack: ExitStack) -> None:
        self.port, self.host, self._stack = served.port, host, stack

    def send(self, data: bytes) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", self.port), timeout=60)
        with suppress(ConnectionError):
            self._stack.enter_context(connection).sendall(data)
        return connection

    def hold(self, target: str, announced: int, sent: int = 0) -> socket.socket:
        head = f"{target} HTTP/1.1\r\nHost: {self.host}\r\nContent-Type: {FORM}\r\n"
        head += "X-Hub-Signature-256: sha256=0\r\n"
        return self.send(f"{head}Content-Length: {announced}\r\n\r\n".encode() + bytes(sent))


@pytest.fixture
def strangers(world: World, serve: Serve) -> Iterator[Strangers]:
    """Start a server that accepts 1,001 connections."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 4_096), hard))
    url = world.state.settings.public_url
    settings = {"RESTANTE_PUBLIC_URL": url, "RESTANTE_MAX_STREAMS": "1"}
    served = serve(world.state.settings.database_url, settings=settings)
    with ExitStack() as stack:
        yield Strangers(served, url.removeprefix("http://"), stack)


def is_closed(connection: socket.socket) -> bool:
    connection.setblocking(False)
    try:
        return not connection.recv(1)
    except OSError as error:
        return not isinstance(error, BlockingIOError)


@pytest.mark.slow
def test_tenant_is_served_while_strangers_hold_every_route_open(
    alice: Caller, source_id: str, routes: list[RouteCase], strangers: Strangers
) -> None:
    def send(method: str, path: str, body: str | None, headers: dict[str, str]) -> int:
        with closing(HTTPConnection("127.0.0.1", strangers.port, timeout=60)) as connection:
            connection.request(method, path, body, {"Host": strangers.host, **headers})
            return connection.getresponse().status

    def post(path: str, body: Any, headers: dict[str, str]) -> int:
        return send("POST", path, json.dumps(body), {"Content-Type": JSON, **headers})

    def use_tenant() -> None:
        bearer = {"Authorization": f"Bearer {alice.token}"}
        event = {"recipients": [alice.id], "project": "main", "type": "t", "payload": LARGE}
        assert post("/api/v1/events", {"events": [event] * 4}, bearer) == 201
        assert post("/api/v1/agents/me/inbox/claim", {"limit": 10}, bearer) == 200
        signature = sign("github", json.dumps(LARGE).encode(), SECRET, 0, "")
        assert post(f"/in/{source_id}", LARGE, signature | {"X-GitHub-Event": "push"}) == 200
        form = {
            "grant_type": "client_credentials",
            "client_id": alice.id,
            "client_secret": alice.secret,
        }
        assert send("POST", "/oauth/token", urlencode(form), {"Content-Type": FORM}) == 200
        assert send("GET", "/sign-in", None, {}) == 200

    use_tenant()
    announced = [strangers.hold("POST /quarantine/redrive", 1_114_112) for _ in range(72)]
    announced += [strangers.hold(f"POST /in/{source_id}", 262_144) for _ in range(95)]
    announced += [strangers.hold("POST /oauth/token", 1_000, 10) for _ in range(50)]
    for route in routes:
        strangers.hold(f"{route.method} {route.url}", 1_000, 10)
    use_tenant()
    assert not any(map(is_closed, announced))

    almost_sent = [strangers.hold(f"POST /in/{source_id}", 262_144, 262_000) for _ in range(200)]
    use_tenant()
    wait_until(lambda: sum(map(is_closed, almost_sent)) > 60, "the bodies fit into 32 MiB")

    silent = [strangers.send(b"") for _ in range(1_100)]
    use_tenant()
    assert is_closed(silent[0])
    assert not is_closed(silent[-1])


@pytest.mark.slow
def test_endless_headers_get_431(strangers: Strangers) -> None:
    connection = strangers.send(b"GET / HTTP/1.1\r\n" + b"Name: %b\r\n" % (b"x" * 8_000) * 9)
    assert connection.recv(12) == b"HTTP/1.1 431"
