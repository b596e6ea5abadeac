"""A success message appears once, on the page that follows a committed change."""

from __future__ import annotations

import pytest
from flask import flash
from flask.sessions import SecureCookieSessionInterface

from blueprints.console.tenant import settings
from restante.errors import Overloaded
from tests.blueprints.console.support.browser import Browser

SAVED = "Settings saved."


def save_settings(admin: Browser) -> None:
    admin.get("/settings")
    admin.post("/settings", {**admin.page.form("/settings"), "max_pending": "50,000"})


def test_message_appears_once_and_survives_a_poll(admin: Browser) -> None:
    save_settings(admin)
    assert "HttpOnly; Path=/; SameSite=Lax" in admin.answer.headers["Set-Cookie"]
    assert (
        SAVED
        not in admin.get("/inboxes", headers={"HX-Request": "true", "HX-Trigger": "poll"}).text
    )
    assert SAVED in admin.get("/settings").text
    assert SAVED not in admin.get("/settings").text


def test_failed_transaction_leaves_no_message(
    admin: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    def flash_and_fail(message: str) -> None:
        flash(message)
        raise Overloaded

    monkeypatch.setattr(settings, "flash", flash_and_fail)
    save_settings(admin)
    assert admin.answer.status_code == 503
    assert SAVED not in admin.answer.text + admin.get("/settings").text


def test_cookie_holds_only_messages(admin: Browser) -> None:
    save_settings(admin)
    app, cookie = admin.client.application, admin.answer.headers["Set-Cookie"]
    serializer = SecureCookieSessionInterface().get_signing_serializer(app)
    assert serializer.loads(cookie.split(";")[0].partition("=")[2]).keys() == {"_flashes"}
    admin.get("/settings")
    assert "Set-Cookie" not in admin.get("/settings").headers
