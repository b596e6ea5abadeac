"""A field that an SDK or a command fills with a constant is optional over HTTP."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.console.support.callbacks import CallbackSetup
from tests.blueprints.support.callbacks import SECRET, URL
from tests.support.world import Caller, World

pytestmark = pytest.mark.quick

MESSAGE = {"recipients": ["bob"], "payload": {}}
NO_REASON = "No reason was given."


def post(caller: Caller, path: str, body: Any) -> Any:
    response = caller.post(path, body, headers={"Idempotency-Key": path})
    assert response.status_code < 300, response.text
    return response.json


@pytest.fixture
def lease(alice: Caller) -> dict[str, Any]:
    alice.publish(alice)
    return {"event_id": alice.claim()[0]["event_id"], "claim_generation": 1}


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("events", MESSAGE),
        ("events", MESSAGE | {"payload": {"type": 7}}),
        ("events", {"events": [MESSAGE]}),
        ("agents/bob/events", {"payload": {}}),
        ("A/inbox/turn", {"publish": [MESSAGE]}),
    ],
)
def test_type_defaults_to_message(alice: Caller, bob: Caller, path: str, body: Any) -> None:
    post(alice, path, body)
    assert [event["type"] for event in bob.claim()] == ["message"]


def test_type_of_a_schedule_defaults_to_message(alice: Caller, bob: Caller) -> None:
    post(alice, "schedules", {"name": "daily", "cron": "0 9 * * *", "event": MESSAGE})
    assert alice.get("schedules/daily").json["event"]["type"] == "message"


def test_type_of_a_question_defaults_to_request(alice: Caller, bob: Caller, lease: Any) -> None:
    post(alice, "A/inbox/turn", {"release": [lease | {"ask": MESSAGE}]})
    assert [event["type"] for event in bob.claim()] == ["request"]


@pytest.mark.parametrize(
    ("action", "fields", "expected"),
    [
        ("release", {"error": {}}, ("error", "")),
        ("release", {"outage": {}}, None),
        ("reject", {}, ("rejected", "The handler rejected the event.")),
    ],
)
def test_settlement_needs_no_text(
    alice: Caller, lease: Any, action: str, fields: Any, expected: Any
) -> None:
    event_id = lease.pop("event_id")
    post(alice, f"A/inbox/{event_id}/{action}", lease | fields)
    error = alice.get(f"events/{event_id}").json["last_error"]
    assert (error and (error["code"], error["message"])) == expected


def test_room_needs_no_members(alice: Caller) -> None:
    assert post(alice, "rooms", {"name": "lobby"})["members"] == [alice.id]


def test_callback_mode_defaults_to_deliver(webhook: CallbackSetup) -> None:
    assert post(webhook.agent, "A/callbacks", {"url": URL, "secret": SECRET})["mode"] == "deliver"


def test_sender_cancels_without_a_reason(alice: Caller, bob: Caller) -> None:
    event_id = alice.publish(bob)[0]["event_id"]
    post(alice, f"events/{event_id}/cancel", {})
    assert alice.get(f"events/{event_id}").json["cancel_reason"] == NO_REASON
    assignment_id = post(alice, "assignments", {"payload": {}})["assignment_id"]
    assert post(alice, f"assignments/{assignment_id}/cancel", {})["state"] == "cancelled"


@pytest.mark.parametrize("path", ["quarantine/redrive", "quarantine/discard", "events/cancel"])
def test_bulk_job_needs_no_reason(world: World, path: str) -> None:
    admin = world.service("acme", "ops", ["tenant:quarantine:write", "tenant:events:cancel"])
    assert post(admin, f"admin/{path}", {"filter": {"project": "main"}})["reason"] == NO_REASON


def test_erasure_needs_no_reason(world: World, lease: Any) -> None:
    admin = world.service("acme", "ops", ["tenant:data:erase"])
    post(admin, f"admin/events/{lease['event_id']}/erase", {})
