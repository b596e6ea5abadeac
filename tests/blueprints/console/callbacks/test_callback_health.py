"""Test a callback's health line, its success rate and its alerts."""

from __future__ import annotations

import pytest

from restante.egress.errors import FailureCause
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.callbacks import (
    CallbackSetup,
    add_attempts,
    make_callback_setup,
)
from tests.blueprints.support.callbacks import register, registered, run_relay_once
from tests.support.world import World


@pytest.fixture
def setup(world: World) -> CallbackSetup:
    return make_callback_setup(world)


def read_health_line(setup: CallbackSetup, callback_id: str) -> str:
    """Return the health line, after checking that the list and the agent's tab show the same."""
    setup.page(callback_id)
    line = setup.admin.page.one("div", id="health").one("strong").text
    for path in ("/callbacks", f"/inboxes/{setup.agent.id}/callbacks"):
        setup.admin.get(path)
        listed = setup.admin.page.one("span", **{"class": "health-line"}).text
        assert listed.split(" succeeded")[0] == line.split(" succeeded")[0]
    return line


def read_alerts(setup: CallbackSetup) -> str:
    setup.admin.get("/overview")
    return " ".join(item.text for item in setup.admin.page.all("ol", **{"class": "alerts"}))


def test_health_follows_approval_failure_and_recovery(setup: CallbackSetup) -> None:
    callback_id = registered(setup.agent)
    assert read_health_line(setup, callback_id).startswith("Pending approval:")
    setup.does(callback_id, "approve")
    assert read_health_line(setup, callback_id).startswith("Ready:")
    setup.publish()
    setup.respond_with(502)
    for seconds in (0, 151):
        setup.world.pass_time(seconds)
        assert run_relay_once(setup.outside) == 1
    failure = "last 2 deliveries returned HTTP 502. Next retry within 2 min."
    assert read_health_line(setup, callback_id) == f"Failing: {failure}"
    assert f"is failing hooks.example.com/restante: {failure}" in read_alerts(setup)
    setup.admin.get("/callbacks?state=failing")
    assert "0% of the last 2 deliveries" in setup.admin.page.text
    setup.admin.get("/inboxes")
    assert "classifier Callback failing" in setup.admin.page.text

    setup.respond_with(204)
    setup.world.pass_time(151)
    assert run_relay_once(setup.outside) == 1
    assert read_health_line(setup, callback_id).startswith("Healthy: last delivery succeeded")
    assert "33% of the last 3 deliveries" in setup.admin.page.text
    assert "callback" not in read_alerts(setup)


def test_mixed_failures_name_only_the_latest_status(setup: CallbackSetup) -> None:
    callback_id = setup.approve_new()
    add_attempts(setup.world, callback_id, 204, 500, 503, 502)
    expected = "Failing: last 3 deliveries failed. The latest returned HTTP 502."
    assert read_health_line(setup, callback_id).startswith(expected)


def test_resumed_callback_is_not_healthy_until_it_delivers(setup: CallbackSetup) -> None:
    callback_id = setup.approve_new()
    add_attempts(setup.world, callback_id, 204, 502)
    setup.does(callback_id, "suspend", why="Maintenance")
    assert read_health_line(setup, callback_id) == "Suspended: Maintenance."
    setup.does(callback_id, "resume")
    assert read_health_line(setup, callback_id).startswith("Resumed:")


def test_failed_challenge_needs_attention_and_hides_its_cause(setup: CallbackSetup) -> None:
    setup.outside.receiver.failing = FailureCause.TLS
    callback_id = register(setup.agent).json["callback_id"]
    assert read_health_line(setup, callback_id) == "Challenge failed: the request got no response."
    assert "The callback of classifier failed its challenge" in read_alerts(setup)
    assert "restante egress check --connect https://hooks.example.com " in setup.page(callback_id)
    assert setup.row(callback_id).challenge_cause is None


def test_challenge_cause_of_an_approved_callback_is_shown_only_to_admins(
    setup: CallbackSetup,
) -> None:
    callback_id = setup.approve_new()
    setup.outside.receiver.failing = FailureCause.TLS
    setup.does(callback_id, "challenge")
    assert "failed with a TLS error" in read_health_line(setup, callback_id)
    member = signed_in(setup.world, email="operator@example.com")
    for path in ("/overview", f"/callbacks/{callback_id}"):
        member.get(path)
        assert "the request got no response" in member.page.text
        assert "TLS failed" not in member.page.text


def test_tokens_in_the_url_are_shown_only_to_admins_on_the_detail_page(
    setup: CallbackSetup,
) -> None:
    url = "https://hooks.example.com/v1/order-events/Zk81xQ0pLm27?key=hunter2"
    detail = f"/callbacks/{registered(setup.agent, url=url)}"
    member = signed_in(setup.world, email="operator@example.com")
    for browser, path in ((setup.admin, "/callbacks"), (member, detail)):
        html = browser.get(path).text
        assert "hooks.example.com/v1/order-events/…?…" in html
        assert "Zk81" not in html
        assert "hunter2" not in html
    assert url in setup.admin.get(detail).text
