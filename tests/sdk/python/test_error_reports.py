"""Sentry's reports of the SDK's errors contain no credential.

The tests keep no credential in a variable of their own, because Sentry reports those too.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random
from types import SimpleNamespace

import httpx2
import pytest
import sentry_sdk
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from restante_agent import AsyncClient, Client
from restante_agent.auth.encryption import Keychain
from restante_agent.auth.login import log_in
from restante_agent.auth.store import SavedLogin, StoredTokens
from restante_agent.callbacks import Receiver, Verifier, make_key_fetcher
from restante_agent.cli.main import main
from restante_agent.errors import ConfigurationError, RestanteError
from restante_agent.outbox import enqueue
from restante_agent.outbox.database import Database
from restante_agent.protocol.transport import Transport
from restante_agent.runner.forges.forge import post_comment
from restante_agent.runner.listener.command_handler import CommandHandler
from restante_agent.runner.listener.event_filter import SkipCounter
from restante_agent.runner.listener.wait_socket import WaitSocket
from restante_agent.types.outcomes import Outage
from tests.sdk.broken_servers import AGENT_ID, FAILURES, MARKER, run_broken_server
from tests.sdk.python.agents import make_delivery
from tests.sdk.python.callbacks.requests import make_receiver, post_to_asgi, sign
from tests.support.programs.sentry import Tracker, list_frames, run_tracker, track_this_process
from tests.support.serving import inherit_environment

IMPATIENT = {"timeout": 0.2, "max_retries": 0}
CLOSED_PORT = "127.0.0.1:1"


@pytest.fixture(autouse=True)
def credentials_in_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("RESTANTE_HEADERS", f"X-Gate: {MARKER}")
    monkeypatch.setenv("RESTANTE_AGENT_KEY", f"{MARKER}{MARKER}")
    monkeypatch.setenv("RESTANTE_STATE_DIR", str(tmp_path))
    monkeypatch.setattr("restante_agent.auth.login._TIMEOUT_SECONDS", 0.2)


@pytest.fixture
def tracker() -> Iterator[Tracker]:
    with track_this_process() as started:
        yield started


@pytest.fixture(params=FAILURES)
def url(request: pytest.FixtureRequest) -> Iterator[str]:
    with run_broken_server(request.param) as started:
        yield started


@contextmanager
def reporting(expected: type[BaseException] = RestanteError) -> Iterator[None]:
    """Report the block's error, and also the context that its `raise from` has suppressed."""
    with pytest.raises(expected) as raised:
        yield
    error: BaseException | None = raised.value
    while error is not None:
        sentry_sdk.capture_exception(error)
        error = error.__context__ if error.__cause__ is None else None


@pytest.mark.parametrize("url", ["closed port", "refused request"], indirect=True)
def test_uncaught_error_is_reported_without_credentials(url: str) -> None:
    program = (
        "import sentry_sdk, restante_agent; sentry_sdk.init(shutdown_timeout=60);"
        f"restante_agent.Client(**{IMPATIENT}).publish('reviewer', {{}})"
    )
    variables = {
        "RESTANTE_URL": url,
        "RESTANTE_CLIENT_ID": AGENT_ID,
        "RESTANTE_CLIENT_SECRET": MARKER,
        "RESTANTE_HEADERS": f"X-Gate: {MARKER}",
    }
    with run_tracker() as tracker:
        environment = inherit_environment() | variables | {"SENTRY_DSN": tracker.dsn}
        done = subprocess.run(
            [sys.executable, "-c", program], env=environment, capture_output=True, check=False
        )
    tracker.assert_no_credential(MARKER)
    assert MARKER.encode() not in done.stderr


def test_failed_call_reports_no_credential(tracker: Tracker, url: str) -> None:
    with Client(url, AGENT_ID, MARKER, **IMPATIENT) as client:
        with reporting():
            client.callbacks.create("https://hooks.example", MARKER, headers={"X-Key": MARKER})
        with reporting(), client.subscribe(silence_seconds=0.2):
            pass
    tracker.assert_no_credential(MARKER)


def test_failed_async_call_reports_no_credential(tracker: Tracker, url: str) -> None:
    async def call() -> None:
        async with AsyncClient(url, AGENT_ID, MARKER, **IMPATIENT) as client:
            with reporting():
                await client.callbacks.create("https://hooks.example", secret=MARKER)
            with reporting():
                async with client.subscribe(silence_seconds=0.2):
                    pass

    asyncio.run(call())
    tracker.assert_no_credential(MARKER)


def test_failed_call_with_saved_login_reports_no_credential(tracker: Tracker, url: str) -> None:
    SavedLogin(url, AGENT_ID).begin(StoredTokens(MARKER, AGENT_ID, MARKER, signing_key=MARKER))
    with Client(url, AGENT_ID, **IMPATIENT) as client, reporting():
        client.publish("reviewer", {})
    tracker.assert_no_credential(MARKER)


def test_failed_login_reports_no_credential(tracker: Tracker, url: str) -> None:
    exchange = log_in(
        url,
        AGENT_ID,
        scopes=[],
        host="laptop",
        show_codes=lambda _: None,
        open_store=lambda _: SavedLogin(url, AGENT_ID),
        wall=time.time,
        random=Random(),
    )
    with closing(Transport(None, time.monotonic)) as transport, reporting():
        transport.run(exchange, sleep=lambda _: None)
    tracker.assert_no_credential(MARKER)


def test_cancelled_call_reports_no_credential(tracker: Tracker) -> None:
    async def call(url: str) -> None:
        async with AsyncClient(url, AGENT_ID, MARKER) as client:
            with reporting(TimeoutError):
                await asyncio.wait_for(client.publish("reviewer", {}), 0.2)

    with run_broken_server("request times out") as url:
        asyncio.run(call(url))
    tracker.assert_no_credential(MARKER)


def test_report_keeps_the_stack_and_the_variables_of_the_application(tracker: Tracker) -> None:
    def read_order(order_id: str) -> None:
        raise KeyError(order_id)

    def interrupt(request: httpx2.Request) -> httpx2.Response:
        raise KeyboardInterrupt

    http = httpx2.Client(transport=httpx2.MockTransport(interrupt))
    client = Client("https://inbox.example", AGENT_ID, MARKER, http_client=http)
    try:
        read_order("order-7")
    except KeyError:
        with reporting(KeyboardInterrupt):
            client.publish("reviewer", {})
    tracker.assert_no_credential(MARKER)
    frames = {frame["function"]: frame for frame in list_frames(tracker.reports[0])}
    assert frames["read_order"]["vars"] == {"order_id": "'order-7'"}
    assert frames["interrupt"]["context_line"].strip() == "raise KeyboardInterrupt"


def test_unusable_keychain_value_is_not_reported(tracker: Tracker) -> None:
    values: dict[str, str] = {}
    backend = SimpleNamespace(
        set_password=lambda _, entry, value: values.update({entry: value}),
        get_password=lambda _, entry: values[entry],
    )

    def open_login() -> SavedLogin:
        return SavedLogin(
            "https://inbox.example", AGENT_ID, environ={}, keychain=lambda: Keychain(backend)
        )

    open_login().begin(StoredTokens(MARKER, AGENT_ID))
    backend.get_password = lambda *_: MARKER
    with reporting(ConfigurationError):
        Client(_login=open_login()).publish("reviewer", {})
    tracker.assert_no_credential(MARKER)


@pytest.mark.parametrize("failure", ["closed port", "rejected token", "request times out"])
def test_failed_proxy_reports_no_password(tracker: Tracker, failure: str) -> None:
    with run_broken_server(failure) as url:
        client = Client(
            "https://inbox.example",
            AGENT_ID,
            MARKER,
            proxy=url.replace("//", f"//user:{MARKER}@"),
            **IMPATIENT,
        )
        with client, reporting():
            client.publish("reviewer", {})
    tracker.assert_no_credential(MARKER)


MISTAKES: dict[str, Callable[[], object]] = {
    "URL with a path": lambda: Client("https://inbox.example/path", AGENT_ID, MARKER),
    "URL with a password": lambda: Client(f"https://user:{MARKER}@inbox.example", AGENT_ID, "x"),
    "secret with a line break": lambda: AsyncClient("http://localhost", AGENT_ID, f"{MARKER}\n"),
    "secret in place of the ID": lambda: Client("http://localhost", f"rst_{MARKER}").claim(),
    "secret and ID swapped": lambda: Client("http://localhost", f"rst_{MARKER}", AGENT_ID).claim(),
    "URL in place of a connection": lambda: enqueue(f"mysql://user:{MARKER}@host/shop", "a", {}),
    "no database for a session": lambda: enqueue(
        Session(create_engine(f"mysql+pymysql://user:{MARKER}@{CLOSED_PORT}/shop")), "a", {}
    ),
    "unknown option": lambda: Client(client_secret=MARKER, time_out=1),
    "invalid proxy": lambda: Client(proxy=f"http://user:{MARKER}@proxy:port"),
    "invalid proxy for keys": lambda: make_key_fetcher("http://localhost", proxy=f"{MARKER}@:"),
    "no server for keys": lambda: make_key_fetcher(f"http://{CLOSED_PORT}")(),  # noqa: PLW0108 - It must read the test's headers.
    "callback secret is not Base64": lambda: Verifier(secrets=[f"whsec_{MARKER}!"]),
    "callback secret is not in a list": lambda: Receiver(print, secrets=MARKER),
    "database URL without a driver": lambda: Database(f"oracle://user:{MARKER}@host/shop"),
    "invalid database option": lambda: Database(f"mysql://user:{MARKER}@host/shop?unknown=1"),
    "no database": lambda: Database(f"mysql://user:{MARKER}@{CLOSED_PORT}/shop").require_tables(),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_wrong_setting_reports_no_credential(tracker: Tracker, mistake: str) -> None:
    with reporting(Exception):
        MISTAKES[mistake]()
    tracker.assert_no_credential(MARKER)


def test_invalid_header_line_is_not_reported(
    tracker: Tracker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RESTANTE_HEADERS", MARKER)
    with reporting(ConfigurationError):
        Client()
    tracker.assert_no_credential(MARKER)


def test_failed_verification_reports_no_gateway_header(tracker: Tracker) -> None:
    receiver = make_receiver(print, jwks=make_key_fetcher(f"http://{CLOSED_PORT}"))
    body, headers = sign()
    assert post_to_asgi(receiver, body, headers | {"X-Key": MARKER}).status_code == 503
    tracker.assert_no_credential(MARKER)


def test_failed_comment_reports_no_forge_token(tracker: Tracker) -> None:
    event = {
        "event_id": "evt_1",
        "type": "gitea.issues",
        "producer": {"kind": "source", "signed": True},
        "payload": {"repository": {"full_name": "acme/shop"}, "issue": {"number": 1}},
    }
    with reporting(Outage):
        post_comment(event, "Done", {"GITEA_URL": f"http://{CLOSED_PORT}", "GITEA_TOKEN": MARKER})
    tracker.assert_no_credential(MARKER)


def test_failed_handler_of_listener_reports_no_environment(tracker: Tracker) -> None:
    handler = SkipCounter(CommandHandler(["\0"], {"GH_TOKEN": MARKER}, 1, 1, False, WaitSocket()))
    with reporting(BaseException):
        handler(make_delivery())
    tracker.assert_no_credential(MARKER)


def test_failed_command_reports_no_credential(tracker: Tracker) -> None:
    with reporting(SystemExit):
        main.main(["outbox", "check", "--database-url", f"mysql://u:{MARKER}@{CLOSED_PORT}/shop"])
    tracker.assert_no_credential(MARKER)
