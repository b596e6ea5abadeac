"""Test that a host's limit counts only the failed challenges of unapproved callbacks."""

from __future__ import annotations

from contextlib import ExitStack, nullcontext
from typing import Any
from unittest.mock import Mock

import pytest

from restante.callbacks.registration import manage
from restante.callbacks.registration.host_limit import HostBusy
from restante_server.fairness.scheduler import current_ticket
from tests.blueprints.console.support.callbacks import CallbackSetup
from tests.blueprints.support.callbacks import URL, register, registered, right
from tests.support.world import verbs


def test_healthy_host_serves_many_agents(webhook: CallbackSetup) -> None:
    for number in range(22):
        registered(webhook.world.agent("acme", f"agent-{number}", verbs("main", "callback")))


def test_approved_callback_is_neither_counted_nor_limited(webhook: CallbackSetup) -> None:
    path = f"A/callbacks/{webhook.approve_new()}/challenge"
    webhook.fail_all_with(503)
    assert {webhook.agent.post(path).status_code for _ in range(11)} == {422}
    responses = [register(webhook.agent, url=f"{URL}/2") for _ in range(11)]
    assert [response.status_code for response in responses] == [422] * 8 + [429] * 3
    assert "This callback has failed 8 challenges" in responses[-1].json["detail"]
    webhook.outside.receiver.answering = right()
    assert webhook.agent.post(path).status_code == 200


def test_one_failing_callback_does_not_block_its_host(webhook: CallbackSetup) -> None:
    webhook.fail_all_with(401)
    assert [register(webhook.agent).status_code for _ in range(11)] == [422] * 8 + [429] * 3
    webhook.outside.receiver.answering = right()
    registered(webhook.world.agent("acme", "neighbor", verbs("main", "callback")))


def test_new_urls_do_not_escape_the_hosts_limit(webhook: CallbackSetup) -> None:
    webhook.fail_all_with(404)
    responses = [register(webhook.agent, url=f"{URL}/{number}") for number in range(11)]
    assert [response.status_code for response in responses] == [422] * 10 + [429]
    assert "hooks.example.com has failed 10 challenges" in responses[-1].json["detail"]


def test_registration_waits_for_its_host_without_a_permit(
    webhook: CallbackSetup, monkeypatch: pytest.MonkeyPatch
) -> None:
    def note_permit(*_: object, **__: object) -> nullcontext[None]:
        has_permit.append(current_ticket.get().is_running)
        return nullcontext()

    has_permit: list[bool] = []
    monkeypatch.setattr(webhook.world.state.challenger._slots, "hold", note_permit)
    monkeypatch.setattr(webhook.world.state.challenger, "sleep", note_permit)
    monkeypatch.setattr(manage, "count_challenge", Mock(side_effect=[HostBusy, None]))
    registered(webhook.agent)
    assert has_permit == [False, False]


def test_registration_counts_as_a_waiting_request(webhook: CallbackSetup) -> None:
    state, tenant_id = webhook.world.state, webhook.world.tenants["acme"]
    with ExitStack() as others:
        for _ in range(1_000):
            others.enter_context(state.waiting_requests.hold(tenant_id, stream_limit=10_000))
        assert register(webhook.agent).status_code == 429
    registered(webhook.agent)


def test_running_challenge_causes_only_a_short_wait(webhook: CallbackSetup) -> None:
    def meanwhile(sent: dict[str, Any]) -> bytes:
        waits.append(register(webhook.agent, url=f"{URL}/2").headers["Retry-After"])
        return right()(sent)

    waits: list[str] = []
    webhook.fail_all_with(404)
    for number in range(9):
        register(webhook.agent, url=f"{URL}/failing/{number}")
    webhook.outside.receiver.answering = meanwhile
    registered(webhook.agent)
    assert int(waits[0]) <= 5


def test_passed_challenge_of_a_deleted_callback_does_not_count(webhook: CallbackSetup) -> None:
    def delete(sent: dict[str, Any]) -> bytes:
        webhook.agent.call("DELETE", f"A/callbacks/{sent['callback_id']}")
        return right()(sent)

    webhook.outside.receiver.answering = delete
    assert {register(webhook.agent).status_code for _ in range(11)} == {404}
