"""Test registering a URL for which the agent already has a callback."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import update

from restante.callbacks.secrets import generate_secret
from restante.models.callbacks import CallbackSecret
from restante.storage.clock import database_now
from restante.storage.rotation import MAX_OLD_SECRETS
from tests.blueprints.console.support.callbacks import CallbackSetup
from tests.blueprints.support.callbacks import SECRET, URL, register, registered, right
from tests.blueprints.support.problems import problem
from tests.support.world import verbs

NEW_SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSwXR5Cd5rDEPk="


def repeat(webhook: CallbackSetup, **fields: Any) -> tuple[str, str]:
    callback_id = registered(webhook.agent, **fields)
    return callback_id, webhook.row(callback_id).status


def load_secrets(webhook: CallbackSetup, callback_id: str) -> list[str]:
    state, raw = webhook.world.state, webhook.row(callback_id).callback_id
    return state.database.run(lambda s: state.challenger.secrets.load_live(s, raw, database_now(s)))


def test_only_a_new_mode_or_other_projects_need_approval(webhook: CallbackSetup) -> None:
    scopes = [*verbs("main", "callback"), *verbs("other", "callback")]
    webhook.agent = webhook.world.agent("acme", "both", scopes)
    callback_id = webhook.approve_new(projects=["main", "other"])
    url = "https://HOOKS.example.com:443/restante"
    assert repeat(webhook, url=url, projects=["other", "main"]) == (callback_id, "active")
    for mode in ("deliver", "notify"):
        assert repeat(webhook, projects=["main"], mode=mode) == (callback_id, "pending_approval")
        webhook.does(callback_id, "approve")


def test_omitted_limits_and_headers_are_kept(webhook: CallbackSetup) -> None:
    callback_id = webhook.approve_new(max_in_flight=2, gateway_headers={"X-Key": "value"})
    assert repeat(webhook, timeout_seconds=90) == (callback_id, "active")
    row = webhook.row(callback_id)
    assert (row.max_in_flight, row.timeout_seconds, row.header_names) == (2, 90, ("X-Key",))
    assert b"X-Key: value" in webhook.outside.receiver.requests[-1]


def test_omitted_mode_and_projects_are_kept(webhook: CallbackSetup) -> None:
    callback_id = webhook.approve_new(mode="notify", projects=["main"])
    webhook.outside.receiver.answering = right(NEW_SECRET)
    body = {"url": URL, "secret": NEW_SECRET}
    kept = webhook.agent.post("A/callbacks", body).json
    assert (kept["status"], kept["mode"], kept["projects"]) == ("active", "notify", ["main"])
    assert load_secrets(webhook, callback_id) == [NEW_SECRET, SECRET]
    widened = webhook.agent.post("A/callbacks", body | {"projects": None}).json
    assert (widened["status"], widened["projects"]) == ("pending_approval", None)


def test_corrected_registration_keeps_the_id_but_not_the_secret(webhook: CallbackSetup) -> None:
    callback_id = register(webhook.agent, secret=NEW_SECRET).json["callback_id"]
    assert repeat(webhook) == (callback_id, "pending_approval")
    assert load_secrets(webhook, callback_id) == [SECRET]


def test_new_secret_rotates_once(webhook: CallbackSetup) -> None:
    callback_id = webhook.approve_new()
    webhook.outside.receiver.answering = right(NEW_SECRET)
    for secret in (NEW_SECRET, NEW_SECRET, SECRET):
        assert repeat(webhook, secret=secret) == (callback_id, "active")
        assert load_secrets(webhook, callback_id) == [NEW_SECRET, SECRET]
    webhook.agent.post(f"A/callbacks/{callback_id}/secret", {"secret": NEW_SECRET})
    assert load_secrets(webhook, callback_id) == [NEW_SECRET, SECRET]


@pytest.mark.parametrize("deployed", [0, 8])
def test_unused_secrets_do_not_end_the_one_in_use(webhook: CallbackSetup, deployed: int) -> None:
    callback_id, in_use = webhook.approve_new(), SECRET
    for number in range(deployed):
        in_use = generate_secret()
        webhook.outside.receiver.answering = right(in_use)
        repeat(webhook, secret=in_use)
        webhook.world.pass_time(3600 - 60 * number)  # The one in use has had the shortest time.
    path = f"A/callbacks/{callback_id}"
    for _ in range(MAX_OLD_SECRETS + 3):
        assert (
            webhook.agent.post(f"{path}/secret", {"secret": generate_secret()}).status_code == 200
        )
    assert len(load_secrets(webhook, callback_id)) == 1 + MAX_OLD_SECRETS
    webhook.world.pass_time(23.9 * 3600)
    assert webhook.agent.post(f"{path}/challenge").status_code == 200
    webhook.agent.post(f"{path}/secret", {"secret": NEW_SECRET})
    webhook.world.pass_time(0.2 * 3600)
    assert in_use not in load_secrets(webhook, callback_id)


def test_registration_replaces_an_unreadable_secret(webhook: CallbackSetup) -> None:
    callback_id = webhook.approve_new()
    damage = update(CallbackSecret).values(secret_encrypted=bytes(64))
    webhook.world.state.database.run(lambda s: s.execute(damage))
    assert repeat(webhook) == (callback_id, "active")
    assert load_secrets(webhook, callback_id) == [SECRET]


@pytest.mark.parametrize("is_down", [False, True])
def test_failure_and_its_replay_change_no_setting(webhook: CallbackSetup, *, is_down: bool) -> None:
    callback_id = webhook.approve_new()
    if is_down:
        webhook.fail_all_with(503)
    for number in range(24):
        key = {"Idempotency-Key": str(number // 2)}
        response = register(webhook.agent, secret=NEW_SECRET, mode="notify", headers=key)
        assert problem(response) == (422, "challenge-failed")
        assert response.json["callback_id"] == callback_id
    row = webhook.row(callback_id)
    assert (row.status, row.mode, load_secrets(webhook, callback_id)) == (
        "active",
        "deliver",
        [SECRET],
    )


def test_suspension_and_rejection_stay(webhook: CallbackSetup) -> None:
    callback_id = webhook.approve_new()
    webhook.does(callback_id, "suspend")
    assert repeat(webhook) == (callback_id, "suspended")
    assert problem(register(webhook.agent, mode="notify")) == (409, "callback-conflict")
    webhook.does(callback_id, "reject")
    for mode in ("deliver", "notify"):
        assert problem(register(webhook.agent, mode=mode)) == (409, "callback-conflict")
    assert webhook.row(callback_id).status == "rejected"


def test_repeat_works_at_the_limit_of_callbacks(webhook: CallbackSetup) -> None:
    ids = [registered(webhook.agent, url=f"{URL}/{number}") for number in range(20)]
    assert registered(webhook.agent, url=f"{URL}/0") == ids[0]


def test_matching_and_active_duplicate_is_preferred(webhook: CallbackSetup) -> None:
    modes = ("deliver", "deliver", "notify")
    ids = [registered(webhook.agent, url=f"{URL}/{n}", mode=mode) for n, mode in enumerate(modes)]
    for callback_id in ids:
        webhook.agent.call("PATCH", f"A/callbacks/{callback_id}", json={"url": URL})
    webhook.does(ids[1], "approve")
    assert repeat(webhook) == (ids[1], "active")
    assert repeat(webhook, mode="notify") == (ids[2], "pending_approval")
