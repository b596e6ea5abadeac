"""Tests for reviewing, approving and suspending callbacks through the admin API."""

from __future__ import annotations

import pytest

from restante.egress.errors import FailureCause
from tests.blueprints.support.administration import administrator, audited
from tests.blueprints.support.callbacks import (
    FakeReceiver,
    decided,
    http,
    register,
    registered,
    right,
)
from tests.blueprints.support.problems import pointers, problem
from tests.support.approvals import build_approval
from tests.support.world import Caller, World, unknown_id, verbs

pytestmark = pytest.mark.quick

SCOPES = ("tenant:callbacks:read", "tenant:callbacks:write", "tenant:audit:read")


@pytest.fixture
def admin(world: World) -> Caller:
    return administrator(world, "acme", "admin", *SCOPES)


def test_callback_shows_challenge_details_without_the_address(
    fake_receiver: FakeReceiver, callback_agent: Caller, admin: Caller
) -> None:
    callback_id = registered(callback_agent)
    (reported,) = admin.get("admin/callbacks?status=pending_approval").json["callbacks"]
    assert reported == admin.get(f"admin/callbacks/{callback_id}").json
    assert (reported["callback_id"], reported["agent_name"]) == (callback_id, "hooked")
    assert reported["seen"] == {
        "address": "public_ipv4",
        "certificate_names": ["hooks.example.com", "alt.example.com"],
        "certificate_expires_at": "2031-05-01T00:00:00.000000Z",
        "latency_ms": 0,
    }
    assert "93.184" not in str(reported)
    assert admin.get("admin/callbacks?status=active").json["callbacks"] == []
    assert pointers(admin.get("admin/callbacks?status=removed")) == ["status"]


def test_approve_suspend_resume_and_reject_change_the_status(
    world: World, fake_receiver: FakeReceiver, callback_agent: Caller, admin: Caller
) -> None:
    callback_id = registered(callback_agent)
    seen = []
    for step in ("approve", "approve", "suspend", "resume", "reject", "reject"):
        response = decided(admin, callback_id, step)
        assert response.status_code == 200, response.text
        seen.append(response.json["status"])
    assert seen == ["active", "active", "suspended", "active", "rejected", "rejected"]
    assert callback_agent.get(f"A/callbacks/{callback_id}").json["status_reason"] == "agreed"
    done = [(action, reason) for action, target, reason in audited(world, by=admin)]
    assert done == [
        ("callback.approve", "agreed"),
        ("callback.suspend", "agreed"),
        ("callback.challenge", ""),
        ("callback.resume", "agreed"),
        ("callback.reject", "agreed"),
    ]
    for step in ("approve", "suspend", "resume"):
        refused = decided(admin, callback_id, step)
        assert problem(refused) == (409, "callback-conflict")
        assert refused.json["callback_status"] == "rejected"
    refused = callback_agent.post(f"A/callbacks/{callback_id}/challenge")
    assert problem(refused) == (409, "callback-conflict")
    assert "change the callback's url, mode or projects" in refused.json["detail"]


def test_reason_allows_newlines_but_no_control_characters(
    fake_receiver: FakeReceiver, callback_agent: Caller, admin: Caller
) -> None:
    path = f"admin/callbacks/{registered(callback_agent)}"
    body = build_approval(admin.get(path).json)
    for reason in ("a\0b", "a\x1bb", "a\x80b", " "):
        assert pointers(admin.post(f"{path}/approve", body | {"reason": reason})) == ["/reason"]
    assert admin.get(path).json["status"] == "pending_approval"
    approved = admin.post(f"{path}/approve", body | {"reason": "one\r\n\ttwo"})
    assert approved.json["status"] == "active"


def test_approving_and_resuming_require_the_reviewed_values(
    fake_receiver: FakeReceiver, callback_agent: Caller, admin: Caller
) -> None:
    callback_id = registered(callback_agent)
    path = f"admin/callbacks/{callback_id}"
    for step, status in (("approve", "pending_approval"), ("resume", "suspended")):
        omitted = admin.post(f"{path}/{step}", {"reason": "agreed"})
        null = admin.post(f"{path}/{step}", {"reason": "agreed", "expected": None})
        assert pointers(omitted) == pointers(null) == ["/expected"]
        assert "url, mode and projects" in omitted.json["errors"][0]["detail"]
        assert admin.get(path).json["status"] == status
        assert decided(admin, callback_id, step).json["status"] == "active"
        decided(admin, callback_id, "suspend")


def test_approval_requires_a_passed_challenge(
    fake_receiver: FakeReceiver, callback_agent: Caller, admin: Caller
) -> None:
    fake_receiver.receiver.answering = lambda _: http(b"no")
    callback_id = register(callback_agent).json["callback_id"]
    assert problem(decided(admin, callback_id, "approve")) == (409, "callback-conflict")
    without = admin.post(f"admin/callbacks/{callback_id}/reject", {})
    assert pointers(without) == ["/reason"]
    assert pointers(admin.post(f"admin/callbacks/{callback_id}/reject", {"reason": " "})) == [
        "/reason"
    ]
    assert decided(admin, callback_id, "reject").json["status"] == "rejected"


def test_approval_checks_the_url_again(
    world: World, fake_receiver: FakeReceiver, callback_agent: Caller, admin: Caller
) -> None:
    callback_id = registered(callback_agent)
    fake_receiver.names._answers = [["10.0.0.1"]]
    refused = decided(admin, callback_id, "approve")
    assert problem(refused) == (422, "challenge-failed")
    assert (refused.json["reason"], fake_receiver.waited) == ("unreachable", [5.5])
    fake_receiver.names._answers = [["93.184.215.14"]]
    assert decided(admin, callback_id, "approve").status_code == 200
    assert len(fake_receiver.receiver.requests) == 1


def test_one_delivering_callback_is_active_per_agent_and_project(
    world: World, fake_receiver: FakeReceiver, admin: Caller
) -> None:
    agent = world.agent(
        "acme", "two", [*verbs("main", "claim", "callback"), *verbs("other", "claim", "callback")]
    )
    first = registered(agent, projects=["main"])
    both = registered(agent, url="https://both.example.com/", projects=["main", "other"])
    every = registered(agent, url="https://every.example.com/")
    other = registered(agent, url="https://other.example.com/", projects=["other"])
    telling = registered(agent, url="https://telling.example.com/", mode="notify")
    assert decided(admin, first, "approve").status_code == 200
    for callback_id in (both, every):
        refused = decided(admin, callback_id, "approve")
        assert problem(refused) == (409, "callback-conflict")
        assert refused.json["callback_id"] == first
    for callback_id in (other, telling):
        assert decided(admin, callback_id, "approve").status_code == 200
    assert decided(admin, first, "suspend").status_code == 200
    assert decided(admin, other, "suspend").status_code == 200
    assert decided(admin, both, "approve").status_code == 200
    assert problem(decided(admin, first, "resume")) == (409, "callback-conflict")
    assert decided(admin, both, "reject").status_code == 200
    assert decided(admin, first, "resume").status_code == 200


def test_changing_the_mode_requires_a_new_approval(
    fake_receiver: FakeReceiver, callback_agent: Caller, admin: Caller
) -> None:
    callback_id = registered(callback_agent)
    decided(admin, callback_id, "approve")
    path = f"A/callbacks/{callback_id}"
    assert callback_agent.post(f"{path}/challenge").json["status"] == "active"
    assert callback_agent.call("PATCH", path, json={"max_in_flight": 1}).json["status"] == "active"
    changed = callback_agent.call("PATCH", path, json={"mode": "notify"}).json
    assert (changed["status"], changed["approved_at"]) == ("pending_approval", None)


@pytest.mark.parametrize("status", [200, 204, 410])
def test_failed_challenges_pause_the_callback_and_never_suspend_it(
    fake_receiver: FakeReceiver, callback_agent: Caller, admin: Caller, status: int
) -> None:
    callback_id = registered(callback_agent)
    decided(admin, callback_id, "approve")
    receiver = fake_receiver.receiver
    path = f"A/callbacks/{callback_id}"
    for code in (None, 404, 502, status, status, status):
        receiver.failing = None if code else FailureCause.CONNECT
        receiver.answering = lambda _, code=code: http(b"", status=code)
        assert callback_agent.post(f"{path}/challenge").json["reason"]
        reported = callback_agent.get(path).json
        assert (reported["status"], reported["circuit"]) == ("active", "open")
    decided(admin, callback_id, "suspend")
    receiver.answering = right()
    assert callback_agent.post(f"{path}/challenge").json["status"] == "suspended"
    assert decided(admin, callback_id, "resume").json["status"] == "active"


def test_decisions_require_the_write_scope_and_the_same_tenant(
    world: World, fake_receiver: FakeReceiver, callback_agent: Caller, admin: Caller
) -> None:
    callback_id = registered(callback_agent)
    reader = administrator(world, "acme", "reader", "tenant:callbacks:read")
    assert len(reader.get("admin/callbacks").json["callbacks"]) == 1
    for step in ("approve", "reject", "suspend", "resume"):
        assert problem(decided(reader, callback_id, step)) == (403, "insufficient-scope")
        for unknown in (unknown_id("cb"), "cb_x", "x"):
            assert problem(decided(admin, unknown, step)) == (404, "not-found")
    world.tenant("rival", "main")
    rival = administrator(world, "rival", "admin", *SCOPES)
    assert rival.get("admin/callbacks").json["callbacks"] == []
    assert problem(rival.get(f"admin/callbacks/{callback_id}")) == (404, "not-found")
    assert problem(decided(rival, callback_id, "approve")) == (404, "not-found")
