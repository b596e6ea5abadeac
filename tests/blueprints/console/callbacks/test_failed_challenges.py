"""A failed challenge pauses an approved callback until one passes, whoever has asked for it."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from sqlalchemy import update

from restante.callbacks.registration.rechallenge import challenge_due
from restante.models.callbacks import Callback
from tests.blueprints.console.support.callbacks import CallbackSetup
from tests.blueprints.support.callbacks import deliver_once, register

pytestmark = pytest.mark.usefixtures("stopped_clock")


def send_routine_challenge(webhook: CallbackSetup, _callback_id: str) -> None:
    state = webhook.world.state
    make_due = update(Callback).values(challenge_due_at=Callback.created_at)
    state.database.run(lambda session: session.execute(make_due))
    assert challenge_due(state.challenger, limit=1) == 1


CHALLENGES: dict[str, Callable[[CallbackSetup, str], object]] = {
    "admin": lambda webhook, id_: webhook.does(id_, "challenge"),
    "agent": lambda webhook, id_: webhook.agent.post(f"A/callbacks/{id_}/challenge"),
    "registration": lambda webhook, _: register(webhook.agent),
    "routine": send_routine_challenge,
}


def deliver_later(webhook: CallbackSetup) -> int:
    webhook.world.pass_time(40)
    return deliver_once(webhook.outside)


@pytest.mark.parametrize("mode", ["deliver", "notify"])
@pytest.mark.parametrize("origin", CHALLENGES)
def test_maintenance_page_gets_nothing_until_a_challenge_passes(
    webhook: CallbackSetup, origin: str, mode: str
) -> None:
    callback_id = webhook.approve_new(mode=mode)
    webhook.publish()
    webhook.fail_all_with(200)
    for _ in range(4):
        CHALLENGES[origin](webhook, callback_id)
        assert deliver_later(webhook) == 0
    row = webhook.row(callback_id)
    assert (row.status, row.circuit) == ("active", "open")
    assert "Failing: in the last challenge, the response had no" in webhook.page(callback_id)
    webhook.respond_with(204)
    assert deliver_later(webhook) == 1
    assert "Healthy:" in webhook.page(callback_id)


@pytest.mark.parametrize("origin", CHALLENGES)
def test_passed_challenge_ends_the_pause_at_once(webhook: CallbackSetup, origin: str) -> None:
    callback_id = webhook.approve_new()
    webhook.publish()
    webhook.fail_all_with(502)
    webhook.does(callback_id, "challenge")
    webhook.respond_with(204)
    CHALLENGES[origin](webhook, callback_id)
    assert webhook.row(callback_id).circuit == "closed"
    assert deliver_once(webhook.outside) == 1


def test_callback_without_events_stops_failing_when_a_challenge_passes(
    webhook: CallbackSetup,
) -> None:
    callback_id = webhook.approve_new()
    webhook.fail_all_with(502)
    webhook.does(callback_id, "challenge")
    webhook.respond_with(204)
    deliver_later(webhook)
    row = webhook.row(callback_id)
    assert (row.circuit, row.failures, row.failing_since) == ("closed", 0, None)
    assert "Ready:" in webhook.page(callback_id)


@pytest.mark.parametrize("steps", [("challenge", "suspend"), ("suspend",)])
def test_resumed_callback_gets_no_event_before_a_challenge_passes(
    webhook: CallbackSetup, steps: tuple[str, ...]
) -> None:
    callback_id = webhook.approve_new()
    webhook.publish()
    webhook.fail_all_with(200)
    for step in (*steps, "resume"):
        webhook.does(callback_id, step)
    assert deliver_later(webhook) == 0
    webhook.respond_with(204)
    assert deliver_later(webhook) == 1


def test_registration_with_a_wrong_secret_pauses_a_healthy_endpoint_only_briefly(
    webhook: CallbackSetup,
) -> None:
    webhook.approve_new()
    webhook.respond_with(204)
    for _ in range(50):
        assert register(webhook.agent, secret="x" * 32).status_code == 422
    webhook.publish()
    webhook.world.pass_time(2)
    assert deliver_once(webhook.outside) == 1


def test_retry_now_stays_while_an_event_waits_after_the_pause(webhook: CallbackSetup) -> None:
    callback_id = webhook.approve_new()
    webhook.publish()
    webhook.respond_with(502)
    deliver_once(webhook.outside)
    webhook.respond_with(204)
    webhook.does(callback_id, "challenge")
    assert "Retry now" in webhook.page(callback_id)
    webhook.does(callback_id, "retry")
    assert deliver_once(webhook.outside) == 1


def test_page_names_no_failed_delivery_during_the_first_request_after_a_pause(
    webhook: CallbackSetup,
) -> None:
    callback_id, pages = webhook.approve_new(), []
    webhook.publish()
    webhook.fail_all_with(200)
    webhook.does(callback_id, "challenge")
    webhook.respond_with(204)
    webhook.outside.receiver.dialled = lambda: pages.append(webhook.page(callback_id))
    assert deliver_later(webhook) == 1
    assert "Ready:" in pages[-1]
