"""Test that a host's limit counts only the failed challenges of unapproved callbacks."""

from __future__ import annotations

from typing import Any

from tests.blueprints.console.support.callbacks import CallbackSetup
from tests.blueprints.support.callbacks import URL, register, registered, right
from tests.support.world import verbs


def test_healthy_host_serves_many_agents(webhook: CallbackSetup) -> None:
    for number in range(12):
        registered(webhook.world.agent("acme", f"agent-{number}", verbs("main", "callback")))


def test_approved_callback_is_neither_counted_nor_limited(webhook: CallbackSetup) -> None:
    path = f"A/callbacks/{webhook.approve_new()}/challenge"
    webhook.fail_all_with(503)
    assert {webhook.agent.post(path).status_code for _ in range(11)} == {422}
    responses = [register(webhook.agent, url=f"{URL}/2") for _ in range(11)]
    assert [response.status_code for response in responses] == [422] * 10 + [429]
    assert "hooks.example.com has failed 10 challenges" in responses[-1].json["detail"]
    webhook.outside.receiver.answering = right()
    assert webhook.agent.post(path).status_code == 200


def test_running_challenge_causes_only_a_short_wait(webhook: CallbackSetup) -> None:
    def meanwhile(sent: dict[str, Any]) -> bytes:
        waits.append(register(webhook.agent, url=f"{URL}/2").headers["Retry-After"])
        return right()(sent)

    waits: list[str] = []
    webhook.fail_all_with(404)
    for _ in range(9):
        register(webhook.agent)
    webhook.outside.receiver.answering = meanwhile
    registered(webhook.agent)
    assert int(waits[0]) <= 5


def test_passed_challenge_of_a_deleted_callback_does_not_count(webhook: CallbackSetup) -> None:
    def delete(sent: dict[str, Any]) -> bytes:
        webhook.agent.call("DELETE", f"A/callbacks/{sent['callback_id']}")
        return right()(sent)

    webhook.outside.receiver.answering = delete
    assert {register(webhook.agent).status_code for _ in range(11)} == {404}
