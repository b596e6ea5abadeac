"""Tests for updating and deleting a callback and rotating its secret."""

from __future__ import annotations

from typing import Any

from tests.blueprints.support.administration import audited
from tests.blueprints.support.callbacks import (
    SECRET,
    FakeReceiver,
    http,
    register,
    registered,
    right,
)
from tests.blueprints.support.problems import pointers, problem
from tests.support.world import Caller, World, unknown_id, verbs

NEW_SECRET = "another secret, also of thirty-two bytes"


def test_changing_url_needs_a_new_challenge_but_max_in_flight_does_not(
    fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    path = f"A/callbacks/{registered(callback_agent)}"
    same = callback_agent.call("PATCH", path, json={"max_in_flight": 2, "mode": "deliver"})
    assert (same.json["status"], same.json["max_in_flight"]) == ("pending_approval", 2)
    assert len(fake_receiver.receiver.requests) == 1
    fake_receiver.receiver.answering = lambda _: http(b"no")
    changed = callback_agent.call("PATCH", path, json={"url": "https://new.example.com"})
    assert (problem(changed)[1], changed.json["reason"]) == ("challenge-failed", "body")
    current = callback_agent.get(path).json
    assert (current["status"], current["url"]) == ("challenge_failed", "https://new.example.com/")
    assert current["challenged_at"] is None
    fake_receiver.receiver.answering = right()
    assert callback_agent.call("PATCH", path, json={"projects": ["main"]}).json["projects"] == [
        "main"
    ]
    every = callback_agent.call("PATCH", path, json={"projects": None}).json
    assert (every["projects"], every["status"]) == (None, "pending_approval")


def test_challenge_accepts_the_old_secret_during_the_overlap(
    world: World, fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    path = f"A/callbacks/{registered(callback_agent)}"
    changed = callback_agent.post(f"{path}/secret", {"secret": NEW_SECRET})
    assert changed.status_code == 200
    assert NEW_SECRET not in changed.text
    for secret in (NEW_SECRET, SECRET):
        fake_receiver.receiver.answering = right(secret)
        assert callback_agent.post(f"{path}/challenge").status_code == 200
    world.pass_time(24 * 3600 + 1)
    callback_agent = world.narrowed(callback_agent, verbs("main", "callback"))
    assert callback_agent.post(f"{path}/challenge").json["reason"] == "signature"
    fake_receiver.receiver.answering = right(NEW_SECRET)
    assert callback_agent.post(f"{path}/challenge").json["status"] == "pending_approval"
    keyed = callback_agent.post(
        f"{path}/secret", {"secret": SECRET}, headers={"Idempotency-Key": "k"}
    )
    assert pointers(keyed) == ["Idempotency-Key"]


def test_deleted_callback_returns_404(fake_receiver: FakeReceiver, callback_agent: Caller) -> None:
    path = f"A/callbacks/{registered(callback_agent)}"
    removed = callback_agent.call("DELETE", path)
    assert (removed.status_code, removed.json["status"]) == (200, "removed")
    assert callback_agent.get("A/callbacks").json["callbacks"] == []
    for method, below in (("GET", ""), ("DELETE", ""), ("POST", "/challenge")):
        assert callback_agent.call(method, path + below).status_code == 404


def test_change_or_delete_during_a_challenge_fails_the_registration(
    fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    def meanwhile(sent: dict[str, Any]) -> bytes:
        fake_receiver.receiver.answering = right()
        path = f"A/callbacks/{sent['callback_id']}"
        callback_agent.call("PATCH", path, json={"mode": "notify"})
        return right()(sent)

    fake_receiver.receiver.answering = meanwhile
    assert problem(register(callback_agent)) == (409, "callback-conflict")
    (current,) = callback_agent.get("A/callbacks").json["callbacks"]
    assert (current["mode"], current["status"]) == ("notify", "pending_approval")

    def gone(sent: dict[str, Any]) -> bytes:
        assert (
            callback_agent.call("DELETE", f"A/callbacks/{sent['callback_id']}").status_code == 200
        )
        return right()(sent)

    fake_receiver.receiver.answering = gone
    assert register(callback_agent).status_code == 404


def test_other_agents_cannot_access_a_callback(
    world: World, fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    other = world.agent("acme", "neighbour", verbs("main", "callback"))
    mine = registered(callback_agent)
    for callback_id in (mine, unknown_id("cb"), "cb_nonsense", "x"):
        for method, below, body in (
            ("GET", "", None),
            ("PATCH", "", {"mode": "notify"}),
            ("DELETE", "", None),
            ("POST", "/challenge", None),
            ("POST", "/secret", {"secret": NEW_SECRET}),
        ):
            kwargs = {} if body is None else {"json": body}
            response = other.call(method, f"A/callbacks/{callback_id}{below}", **kwargs)
            assert problem(response) == (404, "not-found"), (method, below)
    assert other.get("A/callbacks").json["callbacks"] == []
    without = world.narrowed(callback_agent, verbs("main", "read"))
    assert problem(register(without)) == (403, "insufficient-scope")


def test_callback_changes_are_audited_without_secrets(
    world: World, fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    callback_id = registered(callback_agent, url="https://hooks.example.com/t0ps3cret")
    callback_agent.post(f"A/callbacks/{callback_id}/secret", {"secret": NEW_SECRET})
    callback_agent.call("DELETE", f"A/callbacks/{callback_id}")
    entries = [
        entry for entry in audited(world, by=callback_agent) if entry[0].startswith("callback.")
    ]
    assert entries == [
        ("callback.register", callback_id, "mode deliver, host hooks.example.com"),
        ("callback.challenge", callback_id, ""),
        ("callback.secret", callback_id, ""),
        ("callback.remove", callback_id, ""),
    ]
