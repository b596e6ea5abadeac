"""Tests for listing, redriving, amending and discarding quarantined events."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.blueprints.support.administration import run_bulk_jobs
from tests.blueprints.support.assignments import rejected_work
from tests.blueprints.support.events import quarantine_events
from tests.blueprints.support.route_requests import ADMIN
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.quick


def test_failures_are_grouped_counted_and_redriven(
    world: World, alice: Caller, bob: Caller, triager: Caller
) -> None:
    ids = quarantine_events(alice, bob, "no field 'a' in 17", "no field 'b' in 23", "else")
    reported = triager.get(f"{ADMIN}/quarantine").json
    assert {e["event_id"] for e in reported["events"]} == set(ids)
    assert [g["count"] for g in reported["groups"]] == [2, 1]
    assert reported["next_page_token"] is None
    signature = reported["groups"][0]["failure_signature"]
    of_kind = triager.get(f"{ADMIN}/quarantine?failure_signature={signature}&limit=1").json
    assert (len(of_kind["events"]), len(of_kind["groups"])) == (1, 1)
    rest = triager.get(
        f"{ADMIN}/quarantine?failure_signature={signature}&page_token={of_kind['next_page_token']}"
    ).json
    assert (len(rest["events"]), rest["groups"], rest["next_page_token"]) == (1, [], None)

    wanted = {"filter": {"failure_signature": signature}, "reason": "fixed"}
    counted = triager.post(f"{ADMIN}/quarantine/redrive", {**wanted, "dry_run": True})
    assert (counted.status_code, counted.json["state"], counted.json["total"]) == (
        200,
        "dry_run",
        2,
    )
    created = triager.post(f"{ADMIN}/quarantine/redrive", wanted)
    assert (created.status_code, created.json["state"], created.json["total"]) == (
        202,
        "running",
        2,
    )
    run_bulk_jobs(world)
    job = triager.get(f"{ADMIN}/jobs/{created.json['job_id']}").json
    assert (job["state"], job["done"], job["skipped"]) == ("completed", 2, 0)
    assert job["actor"] == {"kind": "service", "id": triager.id}
    again = alice.claim(limit=10)
    assert [e["event_id"] for e in again] == ids[:2]
    assert all(e["redriven"] for e in again)
    assert len(triager.get(f"{ADMIN}/quarantine").json["events"]) == 1


def test_discard_by_event_ids(world: World, alice: Caller, bob: Caller, triager: Caller) -> None:
    ids = quarantine_events(alice, bob, "x", "y")
    created = triager.post(f"{ADMIN}/quarantine/discard", {"event_ids": [ids[1]], "reason": "junk"})
    assert created.status_code == 202
    run_bulk_jobs(world)
    assert alice.get(f"A/inbox/{ids[1]}").json["status"] == "cancelled"
    assert alice.get(f"A/inbox/{ids[0]}").json["status"] == "quarantined"


def test_amend_creates_a_new_event_and_cancels_the_old(
    world: World, alice: Caller, bob: Caller, triager: Caller
) -> None:
    bob.publish(alice, title="Prices")
    old = alice.claim()[0]["event_id"]
    alice.post(f"A/inbox/{old}/reject", {"claim_generation": 1, "reason": "x"})
    created = triager.post(
        f"{ADMIN}/quarantine/redrive",
        {"event_ids": [old], "reason": "a slip", "amend": {"payload": {"n": 2}}},
    )
    assert (created.status_code, created.json["action"]) == (202, "amend")
    run_bulk_jobs(world)
    (event,) = alice.claim()
    assert (event["corrects"], event["payload"], event["title"]) == (old, {"n": 2}, "Prices")
    assert event["producer"]["id"] == triager.id
    assert alice.get(f"A/inbox/{old}").json["status"] == "cancelled"


def test_cancelled_job_reports_its_state_and_progress(
    world: World, alice: Caller, bob: Caller, triager: Caller
) -> None:
    quarantine_events(alice, bob, "x", "y")
    created = triager.post(
        f"{ADMIN}/quarantine/redrive", {"filter": {}, "reason": "r", "canary": True}
    ).json
    run_bulk_jobs(world)
    ended = triager.post(f"{ADMIN}/jobs/{created['job_id']}/cancel")
    assert (ended.status_code, ended.json["state"], ended.json["done"]) == (200, "cancelled", 1)


def test_canary_redrive_waits_for_the_first_event(
    world: World, alice: Caller, bob: Caller, triager: Caller
) -> None:
    ids = quarantine_events(alice, bob, "x", "y")
    wanted = {"filter": {}, "reason": "r", "canary": True}
    created = triager.post(f"{ADMIN}/quarantine/redrive", wanted).json
    assert (created["canary"], created["canary_event_id"], created["stopped_because"]) == (
        True,
        None,
        None,
    )
    run_bulk_jobs(world)
    (event,) = alice.claim(limit=10)
    reported = triager.get(f"{ADMIN}/jobs/{created['job_id']}").json
    assert (reported["state"], reported["done"], reported["canary_event_id"]) == (
        "running",
        1,
        ids[0],
    )
    alice.post(f"A/inbox/{ids[0]}/ack", {"claim_generation": event["claim_generation"]})
    world.pass_time(2)
    run_bulk_jobs(world)
    assert triager.get(f"{ADMIN}/jobs/{created['job_id']}").json["state"] == "completed"
    assert [e["event_id"] for e in alice.claim(limit=10)] == ids[1:]


def test_idempotent_repeat_creates_one_job(
    world: World, alice: Caller, bob: Caller, triager: Caller
) -> None:
    quarantine_events(alice, bob, "x")
    wanted = {"filter": {}, "reason": "r"}
    key = {"headers": {"Idempotency-Key": "k-1"}}
    first = triager.post(f"{ADMIN}/quarantine/redrive", wanted, **key)
    again = triager.post(f"{ADMIN}/quarantine/redrive", wanted, **key)
    assert again.headers["Idempotency-Replayed"] == "true"
    assert (again.status_code, again.json["job_id"]) == (202, first.json["job_id"])
    other = triager.post(f"{ADMIN}/quarantine/redrive", {**wanted, "reason": "s"}, **key)
    assert other.json["type"] == "/problems/idempotency-key-reused"


@pytest.mark.parametrize(
    ("body", "pointer"),
    [
        ({"reason": "r"}, ""),
        ({"filter": {}, "event_ids": ["evt_x"], "reason": "r"}, ""),
        ({"filter": {}, "reason": ""}, "/reason"),
        ({"filter": {}, "reason": " \u00a0\n"}, "/reason"),
        ({"filter": {}, "reason": "a\x1bb"}, "/reason"),
        ({"event_ids": ["evt_x"], "reason": " ", "amend": {"payload": {}}}, "/reason"),
        ({"filter": {"colour": "red"}, "reason": "r"}, "/filter/colour"),
        ({"filter": {"since": "yesterday"}, "reason": "r"}, "/filter/since"),
        ({"filter": {"failure_signature": "x"}, "reason": "r"}, "/filter/failure_signature"),
        ({"event_ids": [], "reason": "r"}, "/event_ids"),
        ({"event_ids": ["evt_x"], "reason": "r"}, "/event_ids/0"),
        ({"filter": {}, "reason": "r", "dry_run": "no"}, "/dry_run"),
        ({"filter": {}, "reason": "r", "amend": {"payload": {}}}, "/amend"),
        ({"event_ids": ["evt_x"], "reason": "r", "amend": {}}, "/amend/payload"),
        ({"filter": {}, "reason": "r", "merge_patch": {"n": 2}}, "/merge_patch"),
    ],
)
def test_invalid_redrive_request_returns_422(
    triager: Caller, body: dict[str, Any] | str, pointer: str
) -> None:
    text = body if isinstance(body, str) else json.dumps(body)
    sent = {"data": text, "content_type": "application/json"}
    response = triager.call("POST", f"{ADMIN}/quarantine/redrive", **sent)
    assert response.status_code == 422, response.text
    assert [e["pointer"] for e in response.json["errors"]] == [pointer]


@pytest.mark.parametrize("reason", [" ", "a\x1bb", "a\x80b"])
def test_blank_or_control_character_reason_returns_422(world: World, reason: str) -> None:
    may = ["events:publish", "events:cancel", "quarantine:write"]
    admin_service = world.service("acme", "boss", [f"tenant:{one}" for one in may])
    for path, body in (
        (f"{ADMIN}/quarantine/discard", {"event_ids": ["evt_x"]}),
        ("assignments/asg_x/cancel", {}),
        ("events/evt_x/cancel", {}),
    ):
        response = admin_service.post(path, {**body, "reason": reason})
        assert response.status_code == 422, response.text
        (error,) = response.json["errors"]
        assert (error["pointer"], error["detail"][:17]) == ("/reason", "must not be blank")


def test_assignment_event_cannot_be_amended(world: World, alice: Caller, triager: Caller) -> None:
    event = rejected_work(world, alice)
    amend = {"event_ids": [event], "reason": "r", "amend": {"payload": {}}}
    response = triager.post(f"{ADMIN}/quarantine/redrive", amend)
    assert response.status_code == 422
    (fault,) = response.json["errors"]
    assert fault["pointer"] == "/event_ids/0"
    assert "Redrive the event or create a new assignment" in fault["detail"]


def test_discard_with_amend_returns_422(triager: Caller) -> None:
    body = {"event_ids": ["evt_x"], "reason": "r", "amend": {"payload": {}}}
    assert triager.post(f"{ADMIN}/quarantine/discard", body).status_code == 422


def test_oversized_amended_payload_returns_413(
    world: World, alice: Caller, bob: Caller, triager: Caller
) -> None:
    (old,) = quarantine_events(alice, bob, "x")
    body = {"event_ids": [old], "reason": "r", "amend": {"payload": {"t": "x" * 300_000}}}
    response = triager.post(f"{ADMIN}/quarantine/redrive", body)
    assert (response.status_code, response.json["pointer"]) == (413, "/amend/payload")


def test_quarantine_is_isolated_between_tenants(
    world: World, alice: Caller, bob: Caller, triager: Caller
) -> None:
    (event,) = quarantine_events(alice, bob, "x")
    created = triager.post(f"{ADMIN}/quarantine/redrive", {"filter": {}, "reason": "r"}).json
    world.tenant("globex", "main")
    stranger = world.service(
        "globex", "stranger", ["tenant:quarantine:read", "tenant:quarantine:write"]
    )
    reported = stranger.get(f"{ADMIN}/quarantine").json
    assert (reported["events"], reported["groups"]) == ([], [])
    for path in (f"jobs/{created['job_id']}", "jobs/job_" + "0" * 32, "jobs/x"):
        assert stranger.get(f"{ADMIN}/{path}").status_code == 404
        assert stranger.post(f"{ADMIN}/{path}/cancel").status_code == 404
    refused = stranger.post(f"{ADMIN}/quarantine/discard", {"event_ids": [event], "reason": "mine"})
    assert refused.status_code == 422
    counted = stranger.post(f"{ADMIN}/quarantine/discard", {"filter": {}, "dry_run": True})
    assert counted.json["matched"] == 0


def test_each_endpoint_requires_its_scope(world: World, alice: Caller, triager: Caller) -> None:
    reader = world.narrowed(triager, ["tenant:quarantine:read"])
    writer = world.narrowed(triager, ["tenant:quarantine:write"])
    agent = world.agent("acme", "mallory", verbs("main"))
    redrive = {"filter": {}, "dry_run": True}
    assert reader.get(f"{ADMIN}/quarantine").status_code == 200
    refused = reader.post(f"{ADMIN}/quarantine/redrive", redrive)
    assert (refused.status_code, refused.json["required_scope"]) == (403, "tenant:quarantine:write")
    assert writer.post(f"{ADMIN}/quarantine/redrive", redrive).status_code == 200
    assert agent.get(f"{ADMIN}/quarantine").status_code == 403
    assert agent.post(f"{ADMIN}/quarantine/discard", redrive).status_code == 403


def test_redrive_filter_selects_only_the_named_project(
    alice: Caller, bob: Caller, triager: Caller
) -> None:
    quarantine_events(alice, bob, "x")
    for project, total in (("main", 1), ("other", 0)):
        body = {"filter": {"project": project}, "reason": "fixed", "dry_run": True}
        assert triager.post(f"{ADMIN}/quarantine/redrive", body).json["total"] == total


def test_amend_cannot_add_a_reserved_type(alice: Caller, bob: Caller, triager: Caller) -> None:
    bob.publish(alice)
    old = alice.claim()[0]["event_id"]
    alice.post(f"A/inbox/{old}/reject", {"claim_generation": 1, "reason": "x"})
    body = {"event_ids": [old], "reason": "r", "amend": {"payload": {"type": "callback_test"}}}
    (error,) = triager.post(f"{ADMIN}/quarantine/redrive", body).json["errors"]
    assert error["pointer"] == "/amend/payload/type"
