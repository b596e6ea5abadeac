"""Test a callback's health line, its success rate and its alerts."""

from __future__ import annotations

from typing import Any

import pytest

from restante.egress.errors import CallFailed, FailureCause
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.callbacks import (
    CallbackSetup,
    add_attempts,
)
from tests.blueprints.support.callbacks import (
    deliver_once,
    deliveries_get,
    http,
    register,
    registered,
    right,
)


def read_health_line(webhook: CallbackSetup, callback_id: str) -> str:
    """Return the health line, after checking that the list and the agent's tab show the same."""
    webhook.page(callback_id)
    line = webhook.admin.page.one("div", id="health").one("strong").text
    for path in ("/callbacks", f"/inboxes/{webhook.agent.id}/callbacks"):
        webhook.admin.get(path)
        listed = webhook.admin.page.one("span", **{"class": "health-line"}).text
        assert listed.split(" succeeded")[0] == line.split(" succeeded")[0]
    return line


def read_alerts(webhook: CallbackSetup) -> str:
    webhook.admin.get("/overview")
    return " ".join(item.text for item in webhook.admin.page.all("ol", **{"class": "alerts"}))


@pytest.mark.usefixtures("stopped_clock")
def test_health_follows_approval_failure_and_recovery(webhook: CallbackSetup) -> None:
    callback_id = registered(webhook.agent)
    assert read_health_line(webhook, callback_id).startswith("Pending approval:")
    webhook.does(callback_id, "approve")
    assert read_health_line(webhook, callback_id).startswith("Ready:")
    webhook.publish()
    webhook.respond_with(503)
    for seconds in (0, 151):
        webhook.world.pass_time(seconds)
        assert deliver_once(webhook.outside) == 1
    webhook.world.pass_time(5)
    failure = "last 2 deliveries returned HTTP 503. Next retry within 2 min."
    assert read_health_line(webhook, callback_id) == f"Failing: {failure}"
    assert f"is failing hooks.example.com/restante: {failure}" in read_alerts(webhook)
    webhook.admin.get("/callbacks?state=failing")
    assert "0% of the last 2 deliveries" in webhook.admin.page.text
    webhook.admin.get("/inboxes")
    assert "classifier Callback failing" in webhook.admin.page.text

    webhook.respond_with(204)
    webhook.world.pass_time(151)
    assert deliver_once(webhook.outside) == 1
    assert read_health_line(webhook, callback_id).startswith("Healthy: last delivery succeeded")
    assert "33% of the last 3 deliveries" in webhook.admin.page.text
    assert "callback" not in read_alerts(webhook)


def test_slowed_callback_stops_failing_when_its_event_is_gone(webhook: CallbackSetup) -> None:
    callback_id, event_id = webhook.approve_new(), webhook.publish()
    webhook.respond_with(503)
    assert deliver_once(webhook.outside) == 1
    assert "is failing" in read_alerts(webhook)
    assert webhook.producer.post(f"events/{event_id}/cancel", {}).status_code == 200
    assert "is failing" not in read_alerts(webhook)
    assert "Failing" not in read_health_line(webhook, callback_id)
    for path, text in (
        ("/callbacks?state=failing", "classifier"),
        ("/inboxes", "Callback failing"),
    ):
        webhook.admin.get(path)
        assert text not in webhook.admin.page.one("main").text


def test_paused_callback_says_why_its_challenges_fail(webhook: CallbackSetup) -> None:
    callback_id = webhook.approve_new()
    webhook.publish()
    webhook.outside.receiver.answering = lambda body: (
        right("x" * 32)(body) if "challenge" in body else http(b"", status=401)
    )
    deliver_once(webhook.outside)
    assert "the response did not match the secret" in read_health_line(webhook, callback_id)
    assert "Delivery resumes when the endpoint passes a challenge" in webhook.page(callback_id)


def test_handler_error_appears_by_name_and_is_no_failure_of_the_endpoint(
    webhook: CallbackSetup,
) -> None:
    callback_id = webhook.approve_new()
    webhook.publish(max_attempts=1)
    body = b'{"error": {"code": "<b>KeyError", "message": "currency"}}'
    response = http(body, status=422, fields="Restante-Outcome: release\r\n")
    webhook.outside.receiver.answering = deliveries_get(response)
    deliver_once(webhook.outside)
    line = read_health_line(webhook, callback_id)
    assert (line.partition(":")[0], line.rpartition(" ")[2]) == ("Event failed", "<b>KeyError.")
    text = webhook.page(callback_id)
    assert "Handler error: <b>KeyError" in text
    assert "Success rate 0% of the last delivery" in text
    assert "HTTP 422" not in text
    assert "callback" not in read_alerts(webhook)


@pytest.mark.parametrize("status", [400, 409, 422, 500])
def test_page_agrees_with_a_run_of_failed_attempts(webhook: CallbackSetup, status: int) -> None:
    def deliver(count: int, answer: int) -> None:
        webhook.respond_with(answer)
        for _ in range(count):
            webhook.publish(max_attempts=1)
        assert deliver_once(webhook.outside) == count

    callback_id = webhook.approve_new()
    deliver(14, 204)
    deliver(20, status)
    assert f"last 20 deliveries returned HTTP {status}" in read_health_line(webhook, callback_id)
    assert "41% of the last 34 deliveries" in webhook.page(callback_id)
    step = webhook.admin.page.one("ol", id="steps").all("li")[-1]
    assert (step.attributes["class"], step.one("b").text) == ("bad", "Failing events")
    deliver(1, 204)
    assert "20 of the last 35 deliveries failed" in read_health_line(webhook, callback_id)


@pytest.mark.parametrize("passes_challenges", [False, True])
def test_timeout_advises_a_lower_max_in_flight_until_it_is_changed(
    webhook: CallbackSetup, *, passes_challenges: bool
) -> None:
    def time_out(body: Any) -> bytes:
        if passes_challenges and "challenge" in body:
            return right()(body)
        raise CallFailed(FailureCause.TIMEOUT, "all threads are busy")

    callback_id, advice = webhook.approve_new(), "lower max_in_flight"
    assert advice not in webhook.page(callback_id)
    webhook.publish()
    webhook.outside.receiver.answering = time_out
    deliver_once(webhook.outside)
    assert advice in webhook.page(callback_id)
    webhook.agent.call("PATCH", f"A/callbacks/{callback_id}", json={"max_in_flight": 2})
    assert advice not in webhook.page(callback_id)


def test_mixed_failures_name_only_the_latest_status(webhook: CallbackSetup) -> None:
    callback_id = webhook.approve_new()
    add_attempts(webhook.world, callback_id, 204, 500, 503, 502)
    expected = "Failing: last 3 deliveries failed. The latest returned HTTP 502."
    assert read_health_line(webhook, callback_id).startswith(expected)


def test_resumed_callback_is_not_healthy_until_it_delivers(webhook: CallbackSetup) -> None:
    callback_id = webhook.approve_new()
    add_attempts(webhook.world, callback_id, 204, 502)
    webhook.does(callback_id, "suspend", audit_reason="Maintenance")
    assert read_health_line(webhook, callback_id) == "Suspended: Maintenance."
    webhook.does(callback_id, "resume")
    assert read_health_line(webhook, callback_id).startswith("Resumed:")


def test_failed_challenge_needs_attention_and_hides_its_cause(webhook: CallbackSetup) -> None:
    webhook.outside.receiver.failing = FailureCause.TLS
    callback_id = register(webhook.agent).json["callback_id"]
    assert (
        read_health_line(webhook, callback_id) == "Challenge failed: the request got no response."
    )
    assert "The callback of classifier failed its challenge" in read_alerts(webhook)
    assert "restante egress check --connect https://hooks.example.com " in webhook.page(callback_id)
    assert webhook.row(callback_id).challenge_cause is None


def test_challenge_cause_of_an_approved_callback_is_shown_to_operators(
    webhook: CallbackSetup,
) -> None:
    callback_id = webhook.approve_new()
    webhook.outside.receiver.failing = FailureCause.TLS
    webhook.does(callback_id, "challenge")
    assert "failed with a TLS error" in read_health_line(webhook, callback_id)
    member = signed_in(webhook.world, email="operator@example.com")
    for path in ("/overview", f"/callbacks/{callback_id}"):
        member.get(path)
        assert "failed with a TLS error" in member.page.text


def test_tokens_in_the_url_are_shown_only_to_admins_on_the_detail_page(
    webhook: CallbackSetup,
) -> None:
    url = "https://hooks.example.com/v1/order-events/Zk81xQ0pLm27?key=hunter2"
    detail = f"/callbacks/{registered(webhook.agent, url=url)}"
    member = signed_in(webhook.world, email="operator@example.com")
    for browser, path in ((webhook.admin, "/callbacks"), (member, detail)):
        html = browser.get(path).text
        assert "hooks.example.com/v1/order-events/…?…" in html
        assert "Zk81" not in html
        assert "hunter2" not in html
    assert url in webhook.admin.get(detail).text
