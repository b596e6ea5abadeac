"""The console and the admin API really run on Flask-Login, Flask-HTMX and Flask-SQLAlchemy."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import flask_htmx
import flask_login
import pytest
from flask import has_app_context
from sqlalchemy import event
from sqlalchemy.orm import Session

from blueprints.console.login import account
from restante.models.members import Role
from restante.storage.transaction import RetryTransaction, is_retry
from restante_server.extensions import db
from tests.blueprints.console.support.browser import SESSION, signed_in
from tests.support.world import Caller, World

pytestmark = pytest.mark.quick


@pytest.fixture
def commits() -> Iterator[list[bool]]:
    """Record, for each commit of a Flask-SQLAlchemy session, whether it is the current `db.session`."""
    recorded: list[bool] = []

    def record(session: Session) -> None:
        recorded.append(has_app_context() and session is db.session())

    event.listen(db.session, "after_commit", record)
    yield recorded
    event.remove(db.session, "after_commit", record)


def test_console_request_commits_on_db_session(world: World, commits: list[bool]) -> None:
    browser = signed_in(world)
    commits.clear()
    assert browser.get("/inboxes").status_code == 200
    assert commits == [True]


def test_admin_request_commits_on_db_session(world: World, commits: list[bool]) -> None:
    service = world.service("acme", "admin", ["tenant:agents:read"])
    service.get("admin/agents")  # The first request also loads the keys and the caller.
    commits.clear()
    assert service.call("GET", "/api/v1/admin/agents").status_code == 200
    assert commits == [True]


def test_claim_does_not_use_db_session(alice: Caller, commits: list[bool]) -> None:
    alice.claim()  # The first request also loads the keys and the caller.
    commits.clear()
    assert alice.claim() == []
    assert commits == []


def test_user_is_loaded_in_the_transaction_and_again_on_retry(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    browser = signed_in(world, email="ada@example.com")
    list_sessions, loads = account.list_sessions, []

    def fail_once(session: Session, member_id: bytes) -> Any:
        assert flask_login.current_user.member.id == member_id
        if not is_retry(session):
            raise RetryTransaction
        return list_sessions(session, member_id)

    def record(sender: object, user: Any) -> None:
        loads.append((user.member.email, is_retry(db.session())))

    monkeypatch.setattr(account, "list_sessions", fail_once)
    with flask_login.user_logged_in.connected_to(record, world.app):
        assert browser.get("/account").status_code == 200
    assert loads == [("ada@example.com", False), ("ada@example.com", True)]
    assert "ada@example.com" in browser.page.text


def test_session_that_ends_before_a_retry_is_rejected(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    browser = signed_in(world)

    def end_session_and_retry(*_args: object) -> None:
        monkeypatch.setattr("blueprints.console.common.user.resume_session", lambda *_a, **_k: None)
        raise RetryTransaction

    monkeypatch.setattr(account, "list_sessions", end_session_and_retry)
    response = browser.client.get("/account", base_url=world.state.settings.public_url)
    assert response.status_code == 303


def test_unknown_session_is_rejected_by_flask_login(world: World) -> None:
    client, rejected = world.app.test_client(), []
    client.set_cookie(SESSION, "unknown", domain="127.0.0.1")
    with flask_login.user_unauthorized.connected_to(rejected.append, world.app):
        response = client.get("/account", base_url=world.state.settings.public_url)
    assert (response.status_code, len(rejected)) == (303, 1)


def test_flask_session_and_remember_cookies_are_not_used(world: World) -> None:
    browser = signed_in(world)
    browser.client.set_cookie("remember_token", "1|from-another-application", domain="127.0.0.1")
    response = browser.get("/account")
    assert response.status_code == 200
    assert "Set-Cookie" not in response.headers


def test_error_page_has_no_current_user(world: World) -> None:
    browser = signed_in(world, role=Role.OPERATOR, email="ada@example.com")
    response = browser.get("/platform")
    assert response.status_code == 403
    assert "/sign-out" not in response.text


def test_flask_htmx_detects_requests_and_builds_redirects(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(flask_htmx.HTMX, "__bool__", lambda _: True)
    response = world.app.test_client().get("/account", base_url=world.state.settings.public_url)
    assert (response.status_code, response.headers["HX-Redirect"]) == (401, "/sign-in")
