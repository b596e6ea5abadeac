"""Tests for reassigning an assignment to another agent."""

from __future__ import annotations

from typing import Any

import pytest

from restante.storage.tables.coordination import assignment
from tests.blueprints.console.support.browser import audit_entries
from tests.blueprints.producers.test_routing import set_agent
from tests.blueprints.support.assignments import assign, read, settle
from tests.blueprints.support.world import Caller, World, unknown_id, verbs
from tests.support.jobs import make_job


@pytest.fixture
def manager(world: World) -> Caller:
    return world.service(
        "acme",
        "boss",
        ["tenant:events:publish", "tenant:events:cancel", "tenant:quarantine:write"],
    )


@pytest.fixture
def one(world: World) -> Caller:
    return world.agent("acme", "one", verbs("main"))


@pytest.fixture
def two(world: World) -> Caller:
    return world.agent("acme", "two", verbs("main"))


def reassign(by: Caller, created: dict[str, Any], **fields: Any) -> Any:
    path = f"admin/assignments/{created['assignment_id']}/reassign"
    return by.post(path, {"reason": "gone fishing", **fields})


def error_detail(response: Any, pointer: str) -> str:
    assert response.status_code == 422, response.text
    (error,) = response.json["errors"]
    assert error["pointer"] == pointer
    return str(error["detail"])


def test_reassign_picks_the_next_candidate_and_cancels_the_old_event(
    world: World, manager: Caller, one: Caller, two: Caller
) -> None:
    created = assign(manager, one, two)
    response = reassign(manager, created)
    assert response.status_code == 200, response.text
    reported = response.json
    assert (reported["state"], reported["agent_id"]) == ("assigned", two.id)
    assert reported["event_id"] != created["event_id"]
    last = reported["routing"][-1]
    assert last["reason"] == "reassigned: first eligible candidate"
    assert [(c["agent_id"], c["why"]) for c in last["candidates"]] == [
        (one.id, "was already tried"),
        (two.id, None),
    ]
    assert one.claim() == []
    receipt = manager.get(f"events/{created['event_id']}").json
    assert receipt["status"] == "cancelled"
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.target) == ("assignment.reassign", created["assignment_id"])
    assert entry.reason == f"to {two.id}: gone fishing"
    settle(two, "ack", result={"by": "two"})
    assert (read(manager, created)["state"], read(manager, created)["result"]) == (
        "completed",
        {"by": "two"},
    )
    assert reassign(manager, created).json["type"] == "/problems/event-final"


def test_explicit_agent_overrides_the_policy(
    world: World, manager: Caller, one: Caller, two: Caller
) -> None:
    set_agent(world, two, paused=True)
    created = assign(manager, one, capability=None)
    reported = reassign(manager, created, agent_id=two.id).json
    assert (reported["agent_id"], reported["routing"][-1]["reason"]) == (
        two.id,
        "reassigned: chosen manually",
    )
    assert reported["routing"][-1]["candidates"][-1]["why"] == "is paused"
    assert reassign(manager, created, agent_id=one.id).json["agent_id"] == one.id
    assert [event["event_id"] for event in one.claim()] == [read(manager, created)["event_id"]]


def test_ineligible_agent_returns_422_and_changes_nothing(
    world: World, manager: Caller, one: Caller, two: Caller
) -> None:
    created = assign(manager, one)
    world.tenant("rival", "main")
    theirs = world.agent("rival", "theirs", verbs("main"))
    without = world.agent("acme", "without", verbs("main", "read"))
    before = read(manager, created)
    nobody = [theirs.id, without.id, unknown_id("agt"), "x"]
    fields = {error_detail(reassign(manager, created, agent_id=one), "/agent_id") for one in nobody}
    assert fields == {
        "The agent is unknown or cannot claim in this project. Choose a different agent."
    }
    assert "already has this assignment" in error_detail(
        reassign(manager, created, agent_id=one.id), "/agent_id"
    )
    set_agent(world, two, status="disabled")
    assert "is disabled" in error_detail(reassign(manager, created, agent_id=two.id), "/agent_id")
    set_agent(world, two, status="active", max_pending=0)
    assert "has a full inbox" in error_detail(
        reassign(manager, created, agent_id=two.id), "/agent_id"
    )
    assert "no candidate is eligible" in error_detail(reassign(manager, created), "")
    assert read(manager, created) == before
    assert len(one.claim()) == 1


def test_claimed_assignment_needs_force_and_ignores_the_late_ack(
    manager: Caller, one: Caller, two: Caller
) -> None:
    created = assign(manager, one, two)
    (event,) = one.claim()
    assert "is working on this assignment" in error_detail(reassign(manager, created), "/force")
    generation = {"claim_generation": event["claim_generation"]}
    path = f"A/inbox/{event['event_id']}"
    assert not one.post(f"{path}/renew", generation).json["cancel_requested"]
    assert reassign(manager, created, force=True).json["agent_id"] == two.id
    assert one.post(f"{path}/renew", generation).json["cancel_requested"]
    assert one.post(f"{path}/ack", {**generation, "result": {"by": "one"}}).status_code == 200
    assert read(manager, created)["state"] == "assigned"
    settle(two, "ack", result={"by": "two"})
    assert read(manager, created)["result"] == {"by": "two"}


def test_unroutable_assignment_goes_to_a_newly_eligible_agent(
    world: World, manager: Caller, one: Caller
) -> None:
    created = assign(manager, capability="build", payload={"ref": "v1"})
    assert created["state"] == "unroutable"
    error_detail(reassign(manager, created), "")
    set_agent(world, one, capabilities='["build"]')
    reported = reassign(manager, created).json
    assert (reported["state"], reported["agent_id"], reported["ended_at"]) == (
        "assigned",
        one.id,
        None,
    )
    (event,) = one.claim()
    assert event["payload"] == {"ref": "v1"}


def test_reassign_supersedes_the_failed_event_and_resets_failures(
    manager: Caller, one: Caller, two: Caller
) -> None:
    created = assign(manager, one, max_candidates=1)
    settle(one, "reject", reason="cannot")
    assert read(manager, created)["state"] == "unroutable"
    reported = reassign(manager, created, agent_id=two.id).json
    assert (reported["state"], reported["reason"]) == ("assigned", None)
    wanted = {"event_ids": [created["event_id"]], "reason": "again"}
    response = manager.post("admin/quarantine/redrive", wanted)
    assert "superseded_by" in error_detail(response, "/event_ids/0")
    settle(two, "reject", reason="neither")
    assert read(manager, created)["reason"] == "1 candidate failed (max_candidates reached)"


def test_reassign_restarts_the_unread_timeout(
    world: World, manager: Caller, one: Caller, two: Caller
) -> None:
    created = assign(manager, one, unread_timeout_seconds=60)
    world.pass_time(50)
    reassign(manager, created, agent_id=two.id)
    worker = make_job("assignments", world.state.database)
    world.pass_time(50)
    assert (worker.run_once()["routed"], read(manager, created)["agent_id"]) == (0, two.id)
    world.pass_time(11)
    assert (worker.run_once()["routed"], read(manager, created)["state"]) == (1, "unroutable")
    set_agent(world, one, paused=True)
    # An assignment whose unread event was cancelled can still be reassigned.
    assert reassign(manager, created, agent_id=one.id).json["agent_id"] == one.id


def test_reassign_after_the_deadline_returns_422(
    world: World, manager: Caller, one: Caller
) -> None:
    created = assign(manager, capability="none", deadline_seconds=60)
    world.pass_time(61)
    assert "deadline has passed" in error_detail(reassign(manager, created, agent_id=one.id), "")


def test_missing_payload_is_taken_from_the_last_event(
    world: World, manager: Caller, one: Caller, two: Caller
) -> None:
    failed, never = assign(manager, one, max_candidates=1), assign(manager, capability="none")
    settle(one, "reject", reason="cannot")
    world.state.database.run(lambda s: s.execute(assignment.update().values(payload=b"")))
    assert reassign(manager, failed, agent_id=two.id).status_code == 200
    assert [event["payload"] for event in two.claim()] == [{"ref": "main"}]
    assert "payload has been deleted" in error_detail(reassign(manager, never, agent_id=two.id), "")
    assert read(manager, never)["state"] == "unroutable"


def test_reassign_requires_publish_and_cancel_scopes(
    world: World, manager: Caller, one: Caller, two: Caller
) -> None:
    created = assign(manager, one, two)
    for held, missing in (("publish", "cancel"), ("cancel", "publish")):
        half = world.service("acme", held, [f"tenant:events:{held}"])
        response = reassign(half, created)
        assert response.status_code == 403, response.text
        assert response.json["required_scope"] == f"tenant:events:{missing}"
    assert reassign(one, created).status_code == 403
    assert read(manager, created)["agent_id"] == one.id


def test_idempotent_repeat_reassigns_once(manager: Caller, one: Caller, two: Caller) -> None:
    created = assign(manager, one, two)
    path = f"admin/assignments/{created['assignment_id']}/reassign"
    fields = {"json": {"reason": "r"}, "headers": {"Idempotency-Key": "k"}}
    first, again = (manager.post(path, **fields) for _ in range(2))
    assert (first.status_code, again.json) == (200, first.json)
    assert again.headers["Idempotency-Replayed"] == "true"
    assert len(read(manager, created)["routing"]) == 2


def test_cancel_scope_does_not_reveal_the_result(
    manager: Caller, ci: Caller, one: Caller, two: Caller
) -> None:
    created = assign(ci, one, two)
    path = f"admin/assignments/{created['assignment_id']}/reassign"
    request = {"json": {"reason": "gone fishing"}, "headers": {"Idempotency-Key": "k"}}
    assert manager.post(path, **request).status_code == 200
    settle(two, "ack", result={"iban": "s3cret"})
    assert read(ci, created)["result"] == {"iban": "s3cret"}
    replay = manager.post(path, **request)
    assert (replay.json["state"], replay.json["result"]) == ("completed", None)
    assert "s3cret" not in manager.get(f"assignments/{created['assignment_id']}").text
