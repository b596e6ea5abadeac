"""Test the notification forms on the account page."""

from __future__ import annotations

import logging
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest
from sqlalchemy import select

from restante.auth import rate_limits
from restante.models import metadata
from restante.models.members import Role
from restante_server.extensions import make_egress
from tests.blueprints.console.support.browser import Browser, audit_entries, signed_in
from tests.blueprints.console.support.html_checks import check_live_regions
from tests.blueprints.support.callbacks import call_out_to
from tests.restante.member_notifications.receiver import URL, NotificationReceiver
from tests.support.programs.ntfy import run_ntfy
from tests.support.world import World

SAVE, TEST = "/account/notifications", "/account/notifications/test"


@pytest.fixture
def receiver(world: World) -> NotificationReceiver:
    receiver = NotificationReceiver()
    world.app.extensions["restante"] = replace(world.state, egress=receiver.egress)
    return receiver


@pytest.fixture
def member(
    world: World, receiver: NotificationReceiver, caplog: pytest.LogCaptureFixture
) -> Browser:
    caplog.set_level(logging.DEBUG, "restante")
    browser = signed_in(world)
    browser.get("/account")
    browser.submit(SAVE, format="ntfy", url=URL, token="secret-token")
    return browser


def test_member_tests_and_turns_off_notifications(
    world: World, member: Browser, receiver: NotificationReceiver
) -> None:
    member.submit(TEST)
    assert "The last message was delivered" in member.page.text
    check_live_regions(member.page)
    assert receiver.titles == ["Test notification"]
    member.submit(f"{SAVE}/delete")
    assert "Set up notifications" in member.page.text
    assert member.post(TEST, {"csrf": member.token()}).status_code == 404
    reasons = {entry.reason for entry in audit_entries(world)}
    assert {"notification URL saved (ntfy)", "notifications turned off"} <= reasons


def test_secrets_and_responses_are_not_shown_stored_or_logged(
    world: World, member: Browser, receiver: NotificationReceiver, caplog: pytest.LogCaptureFixture
) -> None:
    receiver.status = 403
    page = member.submit(TEST).text
    assert "The receiver responded with HTTP 403." in page
    tables = metadata.sorted_tables
    rows = world.state.database.run(
        lambda s: [tuple(r) for t in tables for r in s.execute(select(t))]
    )
    logs = [vars(record) for record in caplog.get_records("setup") + caplog.records]
    assert "member_not_notified" in str(logs)
    assert "secret-" not in f"{page}{rows}{logs}"


def test_token_is_not_sent_to_a_changed_url(
    member: Browser, receiver: NotificationReceiver
) -> None:
    member.submit(TEST)
    member.submit(SAVE, format="ntfy", url="https://other.example.com/topic")
    member.submit(TEST)
    assert ["Bearer secret-token" in text for text in receiver.requests] == [True, False]


def test_host_with_a_private_address_names_the_setting(
    world: World, member: Browser, receiver: NotificationReceiver
) -> None:
    network, receiver.address = call_out_to(world), "10.0.0.7"
    page = member.submit(TEST).text
    assert "RESTANTE_EGRESS_ALLOW" in page
    assert "10.0.0.7" not in page
    assert receiver.requests == []
    assert len(network.waited) == 1, "the response time must not reveal the cause"


def test_errors_explain_invalid_values_without_repeating_them(member: Browser) -> None:
    for field, value, expected in (
        ("url", "https://192.168.1.5/secret-topic", "RESTANTE_EGRESS_ALLOW"),
        ("url", "http://ntfy.example.com/secret-topic", "https://"),
        ("url", "https://a:secret-word@ntfy.example.com/topic", "password"),
        ("url", "https://ntfy.example.com", "topic"),
        ("token", "secret-token\r\nX-Email: a", "ASCII"),
        ("format", "email", "ntfy or slack"),
    ):
        response = member.submit(SAVE, **{"format": "ntfy", "url": URL, field: value})
        assert response.status_code == 422
        assert expected in member.page.one("p", id=f"error-{field}").text
        assert "secret-" not in member.page.text
        assert "secret-token" not in response.text


def test_tests_are_rate_limited(
    member: Browser, receiver: NotificationReceiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rate_limits, "WINDOW", timedelta(hours=1))
    assert [member.submit(TEST).status_code for _ in range(4)] == [200, 200, 200, 429]
    assert "You can send 3 tests a minute." in member.page.text
    assert len(receiver.requests) == 3


def test_platform_admin_has_no_notifications(world: World) -> None:
    browser = signed_in(world, tenant=None, role=Role.PLATFORM_ADMIN)
    assert "Notifications" not in browser.get("/account").text
    form = {"csrf": browser.token(), "format": "ntfy", "url": URL}
    assert browser.post(SAVE, form).status_code == 403


@pytest.mark.slow
def test_used_up_ntfy_quota_is_reported_as_a_limit(world: World, tmp_path: Path) -> None:
    with run_ntfy(tmp_path, daily_limit=1) as ntfy:
        changes = {"egress_allow": f"127.0.0.1:{ntfy.port}", "egress_ca_file": ntfy.ca_file}
        settings = world.state.settings.model_copy(update=changes)
        state = replace(world.state, settings=settings, egress=make_egress(settings))
        world.app.extensions["restante"] = state
        member = signed_in(world)
        member.get("/account")
        member.submit(SAVE, format="ntfy", url=ntfy.url, token=ntfy.token)
        assert "The last message was delivered" in member.submit(TEST).text
        assert (
            "HTTP 429. You have reached its rate limit or daily quota." in member.submit(TEST).text
        )
