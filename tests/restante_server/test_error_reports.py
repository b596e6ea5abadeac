"""Sentry's reports of the server's errors contain no credential.

The tests keep no credential in a variable of their own, because Sentry reports those too.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Callable, Iterator
from itertools import count

import pytest
import sentry_sdk
from flask import Response, got_request_exception
from sqlalchemy import Engine, event

from restante_server.cli.main import main
from restante_server.config import SettingsError, load_settings
from tests.blueprints.console.support.browser import signed_in
from tests.support.programs.sentry import Tracker, track_this_process
from tests.support.world import Caller, World

MARKER = secrets.token_hex(20)
"""A part of every credential that a test chooses."""


@pytest.fixture
def settings() -> dict[str, object]:
    return {"secret_key": MARKER, "egress_proxy": f"http://user:{MARKER}@127.0.0.1:1"}


@pytest.fixture
def tracker() -> Iterator[Tracker]:
    with track_this_process() as started:
        yield started


def fail_each_statement(send: Callable[[], object]) -> None:
    """Repeat a request with a fault in its first SQL statement, then in its second, and so on."""
    remaining = 0

    def count_down(*_: object) -> None:
        nonlocal remaining
        remaining -= 1
        if remaining == 0:
            raise RuntimeError("This is an injected fault.")

    event.listen(Engine, "before_cursor_execute", count_down)
    try:
        for position in count(1):
            remaining = position
            send()
            if remaining > 0:
                return
    finally:
        event.remove(Engine, "before_cursor_execute", count_down)


def test_failed_api_requests_report_no_credential(
    world: World, alice: Caller, tracker: Tracker
) -> None:
    admin = world.service("acme", "admin", ["tenant:sources:write"])
    source = {"name": "shop", "scheme": "github", "project": "main", "recipients": ["alice"]}
    fail_each_statement(alice.request_token)
    fail_each_statement(
        lambda: alice.request_token(grant_type="refresh_token", refresh_token=MARKER)
    )
    fail_each_statement(lambda: alice.get("A/inbox"))
    fail_each_statement(lambda: admin.post("admin/sources", source | {"secret": MARKER}))
    tracker.assert_no_credential(MARKER, alice.secret, alice.token, admin.token)
    assert {"count_down", "create_source"} <= set(tracker.list_functions())


def test_failed_console_requests_report_no_credential(world: World, tracker: Tracker) -> None:
    browser = signed_in(world)
    fail_each_statement(lambda: browser.get("/account"))
    fail_each_statement(lambda: browser.get(f"/sign-in/{MARKER}"))
    tracker.assert_no_credential(MARKER, str(browser.cookie()))


def test_error_that_escapes_the_error_handlers_reports_no_credential(
    world: World, alice: Caller, tracker: Tracker
) -> None:
    def fail(response: Response) -> Response:
        raise RuntimeError("This is an injected fault.")

    def report(_: object, exception: Exception) -> None:  # Sentry's Flask integration does this.
        sentry_sdk.capture_exception(exception)

    world.app.after_request_funcs[None].append(fail)
    with got_request_exception.connected_to(report):
        assert alice.get("A/inbox").status_code == 500
    tracker.assert_no_credential(alice.token)


@pytest.mark.usefixtures("world")
def test_logged_message_reports_no_variable_of_its_callers(tracker: Tracker) -> None:
    def call_provider(client_secret: str) -> None:
        logging.getLogger("restante.oidc").error("The provider failed.")

    call_provider(MARKER)
    tracker.assert_no_credential(MARKER)
    assert tracker.reports[0]["logentry"]["message"] == "The provider failed."


def test_invalid_settings_report_no_credential(
    tracker: Tracker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RESTANTE_DATABASE_URL", f"mysql://restante:{MARKER}@127.0.0.1:1/restante")
    monkeypatch.setenv("RESTANTE_SECRET_KEY", MARKER)
    assert MARKER not in repr(load_settings())
    with pytest.raises(SettingsError) as raised:
        load_settings(oidc_client_secret=MARKER)
    sentry_sdk.capture_exception(raised.value)
    tracker.assert_no_credential(MARKER)


def test_failed_command_reports_no_credential(
    tracker: Tracker, monkeypatch: pytest.MonkeyPatch
) -> None:
    def connect(*_: object) -> None:
        raise LookupError("This is an injected fault.")

    monkeypatch.setenv("RESTANTE_DATABASE_URL", f"mysql://restante:{MARKER}@127.0.0.1:1/restante")
    monkeypatch.setenv("RESTANTE_SECRET_KEY", MARKER)
    monkeypatch.setattr("pymysql.connections.Connection.connect", connect)
    with pytest.raises((LookupError, SystemExit)) as raised:
        main(["tenant", "list"])
    sentry_sdk.capture_exception(raised.value)
    tracker.assert_no_credential(MARKER)
