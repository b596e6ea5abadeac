"""Test that error pages show a request ID and no internal details."""

from __future__ import annotations

import io
from collections.abc import Callable
from typing import Any

import pytest
from flask import Flask
from sqlalchemy.exc import OperationalError

from app import create_app
from restante.errors import CommitsLost, OutcomeUnknown, Overloaded
from restante.models.members import Role
from restante.storage.transaction import Database
from restante_server.config import Settings
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.logins import device
from tests.support.serving import SECRET_KEY
from tests.support.world import World, unknown_id, verbs

HTML = {"Accept": "text/html"}
INTERNAL_STRINGS = (
    "Traceback",
    "sqlalchemy",
    "SELECT",
    "swordfish",
    ".py",
    "Werkzeug",
    "Flask",
    "restante.",
)


def assert_safe_error_page(browser: Browser, status: int) -> None:
    response = browser.answer
    assert (response.status_code, response.mimetype) == (status, "text/html")
    assert response.headers["X-Request-Id"] in browser.page.text
    assert not [word for word in INTERNAL_STRINGS if word in response.text]


def test_500_page_shows_only_the_request_id(
    world: World, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise RuntimeError("the secret is swordfish")

    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get("/device")
    monkeypatch.setattr("blueprints.console.login.device.find_device_request", fail)
    browser.send("/device", user_code="BCDFG")
    assert_safe_error_page(browser, 500)
    assert "swordfish" in caplog.text
    assert f"request_id={browser.answer.headers['X-Request-Id']}" in caplog.text


def test_4xx_pages_reveal_no_internals(world: World) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get("/nowhere", headers=HTML)
    assert_safe_error_page(browser, 404)
    browser.ask("DELETE", "/device", headers=HTML)
    assert_safe_error_page(browser, 405)
    assert browser.answer.headers["Allow"] == "GET, HEAD, POST"
    browser.post("/device", {"user_code": "x" * 20_000})
    assert_safe_error_page(browser, 413)
    browser.post("/device", {})
    assert_safe_error_page(browser, 403)


def fail_because_of(code: int) -> Overloaded:
    """Return the error that a transaction raises after MySQL has refused its last attempt."""
    error = Overloaded()
    error.__cause__ = OperationalError("SELECT swordfish", {}, Exception(code, "swordfish"))
    return error


DOWN = "The database is busy or unavailable"
LOST_CONNECTION = OperationalError(
    "SELECT swordfish", {}, Exception("swordfish"), connection_invalidated=True
)


@pytest.mark.parametrize(
    ("error", "heading"),
    [
        (LOST_CONNECTION, DOWN),
        (fail_because_of(2003), DOWN),
        (CommitsLost(), "The database lost recent changes and is waiting for an administrator"),
        (OutcomeUnknown(), "The database did not confirm the request"),
        (fail_because_of(1205), "Server is busy"),
        (fail_because_of(1040), "Server is busy"),
        (Overloaded(), "Server is busy"),
    ],
    ids=["lost", "stopped", "lost commits", "commit", "lock wait", "no connection", "no slot"],
)
def test_503_page_tells_a_database_outage_from_load(
    world: World, monkeypatch: pytest.MonkeyPatch, error: Exception, heading: str
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise error

    browser = signed_in(world)
    monkeypatch.setattr(Database, "read", fail)
    browser.get("/account")
    assert_safe_error_page(browser, 503)
    assert browser.heading == heading
    assert int(browser.answer.headers["Retry-After"]) >= 1


def test_there_is_no_debugger(world: World) -> None:
    for path in ("/console", "/?__debugger__=yes&cmd=resource&f=debugger.js", "/.env"):
        response = world.client.get(path, headers=HTML)
        assert "debugger" not in response.text
    assert world.client.get("/console").status_code == 404


def test_debug_stays_off(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("FLASK_DEBUG", "1")
    monkeypatch.setenv("FLASK_ENV", "development")
    folder = tmp_path_factory.mktemp("debug")
    app = create_app(Settings(database_url=f"sqlite:///{folder}/none.db", secret_key=SECRET_KEY))
    assert isinstance(app, Flask)
    assert not app.debug
    response = app.test_client().get("/account", base_url="http://127.0.0.1:8000")
    assert response.status_code == 303


def test_invalid_device_codes_run_the_same_queries(
    world: World, record_statements: Callable[[], Any]
) -> None:
    """Neither the page nor its timing may reveal why a code is invalid."""
    world.tenant("rival", "main")
    foreign = device(world, world.agent("rival", "r", verbs("main")).id)
    decided = device(world)
    over = device(world)
    world.pass_time(601)
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    actual = []
    for code in ("BCDFG-HJKLM", foreign.user_code, decided.user_code, over.user_code, ""):
        browser.get("/device")
        with record_statements() as statements:
            browser.send("/device", user_code=code)
        actual.append((browser.answer.status_code, browser.heading, list(statements)))
    # the first failure of a minute is counted by other statements than later ones
    assert actual[1:] == [actual[1]] * 4
    assert actual[0][:2] == actual[1][:2]


@pytest.mark.parametrize("length", [10**9, 17 * 1024])
def test_oversized_form_is_rejected_unread(world: World, length: int) -> None:
    class Endless(io.RawIOBase):
        read_bytes = 0

        def readinto(self, buffer: object) -> int:
            assert isinstance(buffer, memoryview)
            Endless.read_bytes += len(buffer)
            buffer[:] = b"a" * len(buffer)
            return len(buffer)

        def readable(self) -> bool:
            return True

    browser = signed_in(world, role=Role.TENANT_ADMIN)
    response = browser.ask(
        "POST",
        "/device",
        content_type="application/x-www-form-urlencoded",
        environ_overrides={
            "wsgi.input": io.BufferedReader(Endless()),
            "CONTENT_LENGTH": str(length),
        },
    )
    assert response.status_code == 413
    assert Endless.read_bytes < 200_000


@pytest.mark.parametrize(
    ("data", "content_type", "expected"),
    [
        ("&".join(f"f{n}=1" for n in range(10_000)), "application/x-www-form-urlencoded", 413),
        ("&".join(f"f{n}=" for n in range(2_000)), "application/x-www-form-urlencoded", 403),
        ("--x\r\nbroken", "multipart/form-data; boundary=x", 403),
        ("--x\r\nbroken", "multipart/form-data", 403),
        ("csrf=%ff%fe%zz&user_code=%00", "application/x-www-form-urlencoded", 403),
        ("{}", "application/json", 403),
        (b"\xff\xfe\x00", "text/plain; charset=nonsense", 403),
    ],
)
def test_malformed_form_is_rejected(
    world: World, data: str | bytes, content_type: str, expected: int
) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    response = browser.ask("POST", "/device", data=data, content_type=content_type)
    assert response.status_code == expected
    assert response.mimetype == "text/html"


def test_binary_device_code_returns_404(world: World) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    token = browser.token()
    for typed in ("%00", "%ff%fe", "%ed%a0%80", "%ef%bb%bf", "%1f%8b%08", "a%0d%0ab"):
        body = f"csrf={token}&user_code={typed}"
        response = browser.ask(
            "POST", "/device", data=body, content_type="application/x-www-form-urlencoded"
        )
        assert response.status_code == 404, typed
        assert browser.heading == "Code not found"
        assert "Content-Security-Policy" in response.headers
        assert len(response.headers.getlist("Location")) == 0


def test_404_page_links_back_to_its_list(world: World) -> None:
    browser = signed_in(world)

    def led_to(path: str) -> list[str]:
        assert browser.get(path).status_code == 404
        return [a.attributes["href"] for a in browser.page.all("a", **{"class": "button"})]

    assert led_to(f"/inboxes/{unknown_id('agt')}") == ["/inboxes"]
    assert led_to(f"/events/{unknown_id('evt')}") == ["/events"]
    assert led_to("/nonsense") == []
    browser.get("/search")
    assert browser.page.one("main").all("input", name="q"), "the page has its own field"
