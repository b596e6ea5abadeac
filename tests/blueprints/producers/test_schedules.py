"""Test the schedule endpoints, and the events that agents get from a schedule."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

import pytest
from werkzeug.test import TestResponse

from restante_agent.types import Event, ScheduleOccurrence
from restante_agent.types.decoding import decode
from tests.blueprints.support.administration import administrator
from tests.blueprints.support.mcp_model import ToolCaller
from tests.restante.schedules.helpers import HOURLY, run_job
from tests.support.world import Caller, World, unknown_id, verbs

EVENT = {"recipients": ["bob"], "project": "main", "type": "tick", "payload": {"n": 1}}


@pytest.fixture(autouse=True)
def _bob_exists(bob: Caller) -> None:
    """Create the default recipient."""


def create(caller: Caller, changes: dict[str, Any] | None = None, **event: Any) -> TestResponse:
    body = {"name": "tick", "cron": HOURLY, "event": EVENT | event, **(changes or {})}
    return caller.post("schedules", body)


def create_path(caller: Caller, **event: Any) -> str:
    response = create(caller, **event)
    assert response.status_code == 201, response.text
    return f"schedules/{response.json['schedule_id']}"


def tick(world: World) -> None:
    world.pass_time(3600)
    run_job(world.state.database)


def get_errors(response: TestResponse) -> dict[str, str]:
    assert response.status_code == 422, response.text
    return {error["pointer"]: error["detail"] for error in response.json["errors"]}


def test_schedule_is_created_paused_resumed_deleted_and_audited(
    world: World, alice: Caller, bob: Caller
) -> None:
    created = create(alice, {"cron": " 0  0 29 2 * ", "timezone": "Asia/Tokyo"})
    assert (created.status_code, set(created.json)) == (201, {"schedule_id", "next_at"})
    assert created.json["next_at"].endswith("-02-28T15:00:00.000000Z")
    path = f"schedules/{created.json['schedule_id']}"
    found = alice.get(path).json
    expected = {"cron": "0 0 29 2 *", "coalesce": True, "paused": False, "created_by": alice.id}
    assert found.items() >= (expected | created.json).items()
    assert bob.get("A/inbox").json["events"] == []
    for _ in range(2):
        paused = alice.call("PATCH", path, json={"paused": True}).json
        assert paused == found | {"paused": True, "next_at": None}
    assert alice.call("PATCH", path, json={"paused": False}).json == found
    assert found.pop("event") == EVENT | {"recipients": [bob.id]}
    assert alice.get("schedules").json == {"schedules": [found], "next_page_token": None}
    assert [alice.call("DELETE", path).status_code for _ in range(2)] == [200, 404]
    auditor = world.service("acme", "auditor", ["tenant:audit:read"])
    entries = auditor.get(f"admin/audit?target={found['schedule_id']}").json["entries"]
    actions = ["schedule.create", "schedule.delete", "schedule.pause", "schedule.resume"]
    assert sorted(entry["action"] for entry in entries) == actions


def test_forbidden_fields_are_rejected_with_a_remedy(alice: Caller) -> None:
    for name, value, remedy in (
        ("idempotency_key", "k", "exactly once"),
        ("supersedes_key", "k", "Use coalesce"),
        ("available_at", "2031-01-01T00:00:00Z", "cron expression sets the time"),
        ("delay_seconds", 0, "cron expression sets the time"),
        ("expires_at", "2031-01-01T00:00:00Z", "Use expires_in_seconds"),
        ("events", [EVENT], "one schedule for each event"),
    ):
        errors = get_errors(create(alice, **{name: value}))
        assert list(errors) == [f"/event/{name}"]
        assert remedy in errors[f"/event/{name}"]


def test_invalid_request_points_at_its_fields(alice: Caller, bob: Caller, ci: Caller) -> None:
    for response, pointers in (
        (create(alice, {"cron": "@daily", "timezone": "Europe"}), ["/cron", "/timezone"]),
        (create(alice, {"cron": "0 0 30 2 *"}), ["/cron"]),
        (create(alice, {"name": ""}), ["/name"]),
        (create(alice, {"event": [EVENT]}), ["/event"]),
        (create(alice, type=None, payload={"type": ""}), ["/event/type"]),
        (create(alice, type="delivery_report"), ["/event/type"]),
        (create(alice, payload={"type": "restante.x"}), ["/event/payload/type"]),
        (create(alice, recipients=["bob", bob.id]), ["/event/recipients"]),
        (create(alice, corrects=unknown_id("evt")), ["/event/corrects"]),
        (create(ci, project="missing"), ["/event/project"]),
    ):
        assert list(get_errors(response)) == pointers
    too_large = create(alice, payload={"text": "x" * 256 * 1024})
    assert (too_large.status_code, too_large.json["pointer"]) == (413, "/event/payload")
    unknown = create(alice, recipients=["bob", "nobody"])
    assert (unknown.status_code, unknown.json["recipients"]) == (422, ["nobody"])
    assert alice.get("schedules").json["schedules"] == []


def test_creating_needs_the_publish_scope_but_no_room_in_the_inbox(
    world: World, alice: Caller, bob: Caller
) -> None:
    for caller in (alice, world.narrowed(alice, ["agent:main:read"])):
        response = create(caller, project="other")
        assert (response.status_code, response.json["required_scope"]) == (
            403,
            "agent:other:publish",
        )
    admin = world.service("acme", "admin", ["tenant:agents:write"])
    assert admin.call("PATCH", f"admin/agents/{bob.id}", json={"max_pending": 1}).status_code == 200
    alice.publish(bob)
    path = create_path(alice)
    tick(world)
    found = alice.get(path).json
    assert (found["paused"], found["last_published_at"]) == (False, None)
    assert "inbox is full" in found["delayed_reason"]


def test_idempotency_key_replays_and_lists_have_pages(alice: Caller) -> None:
    body, headers = {"name": "tick", "cron": HOURLY, "event": EVENT}, {"Idempotency-Key": "once"}
    first, again = (alice.post("schedules", body, headers=headers) for _ in range(2))
    assert (again.status_code, again.json) == (201, first.json)
    assert again.headers["Idempotency-Replayed"] == "true"
    changed = alice.post("schedules", body | {"name": "other"}, headers=headers)
    assert changed.json["type"] == "/problems/idempotency-key-reused"
    ids = [first.json["schedule_id"], create(alice, {"name": "b"}).json["schedule_id"]]
    page = alice.get("schedules?limit=1").json
    last = alice.get(f"schedules?limit=1&page_token={page['next_page_token']}").json
    assert [item["schedule_id"] for item in page["schedules"] + last["schedules"]] == ids
    assert last["next_page_token"] is None


def test_only_the_creator_manages_a_schedule_with_a_token_for_its_project(
    world: World, bob: Caller, ci: Caller
) -> None:
    both = world.agent("acme", "both", [*verbs("main"), *verbs("other")])
    path = create_path(both)

    def get_statuses(caller: Caller) -> list[int]:
        requests = (("GET", None), ("PATCH", {"paused": True}), ("DELETE", None))
        return [caller.call(method, path, json=body).status_code for method, body in requests]

    for caller in (bob, ci, world.narrowed(both, verbs("other"))):
        assert get_statuses(caller) == [404, 404, 404]
        assert caller.get("schedules").json["schedules"] == []
    reader = world.narrowed(both, ["agent:main:read", "agent:other:publish"])
    assert get_statuses(reader) == [200, 403, 403]
    assert get_statuses(world.narrowed(both, ["agent:main:publish"])) == [200, 200, 200]


def test_creator_that_lost_the_project_can_read_the_reason(world: World, bob: Caller) -> None:
    both = world.agent("acme", "both", [*verbs("main"), *verbs("other")])
    admin = world.service("acme", "admin", ["tenant:grants:write"])
    path, grants = create_path(both), f"admin/agents/{both.id}/grants"
    admin.call("PUT", grants, json={"grants": verbs("other")})
    world.signed_in.remove((both, [*verbs("main"), *verbs("other")]))  # It cannot be renewed.
    tick(world)
    limited = world.narrowed(both, verbs("other"))
    assert "agent:main:publish" in limited.get(path).json["paused_reason"]
    assert limited.call("PATCH", path, json={"paused": False}).status_code == 403
    admin.call("PUT", grants, json={"grants": [*verbs("main"), *verbs("other")]})
    resumed = world.narrowed(both, verbs("main")).call("PATCH", path, json={"paused": False}).json
    assert (resumed["paused"], resumed["paused_reason"]) == (False, None)
    tick(world)
    assert len(bob.claim()) == 1


def test_creator_that_lost_the_project_can_delete_its_schedule(world: World) -> None:
    creator = world.agent("acme", "creator", verbs("main"))
    admin = world.service("acme", "admin", ["tenant:grants:write"])
    path, grants = create_path(creator), ["agent:main:read"]
    assert world.narrowed(creator, grants).call("DELETE", path).status_code == 403
    admin.call("PUT", f"admin/agents/{creator.id}/grants", json={"grants": grants})
    assert world.narrowed(creator, grants).call("DELETE", path).status_code == 200


def test_payload_is_kept_byte_for_byte(world: World, alice: Caller, bob: Caller) -> None:
    payload = b'{ "type":"odd",  "n":1.10, "big":123456789012345678901234567890, "n":"\\u00e9" }'
    body = b'{"name":"n","cron":"0 * * * *","event":{"recipients":["bob"],"project":"main","payload":%b}}'
    created = alice.post("schedules", data=body % payload, content_type="application/json")
    tick(world)
    assert payload in alice.get(f"schedules/{created.json['schedule_id']}").data
    assert payload in bob.get("A/inbox").data


def test_every_occurrence_has_the_fields_of_the_publication(
    world: World, alice: Caller, bob: Caller
) -> None:
    fields = {
        "priority": 7,
        "correlation_id": "batch",
        "causation_id": bob.publish(alice)[0]["event_id"],
        "corrects": alice.publish(alice)[0]["event_id"],
        "reply_to": alice.id,
        "ordering_key": "k",
        "max_attempts": 2,
    }
    options = {
        "expires_in_seconds": 600,
        "report": ["completed"],
        "backoff": {"base_seconds": 1, "max_seconds": 2},
    }
    path = create_path(alice, **fields, **options)
    assert alice.get(path).json["event"] == EVENT | fields | options | {"recipients": [bob.id]}
    for number in (1, 2):
        found = alice.get(path).json
        origin = {"schedule_id": found["schedule_id"], "occurrence_at": found["next_at"]}
        tick(world)
        (event,) = bob.claim()
        expected = fields | {"hops": 1, "ordering_sequence": number, "schedule": origin}
        assert event.items() >= expected.items()
        expires, created = (
            datetime.fromisoformat(event[at]) for at in ("expires_at", "created_at")
        )
        assert expires - created == timedelta(seconds=600)
        bob.post(f"A/inbox/{event['event_id']}/ack", {"claim_generation": 1})
    types = [event["type"] for event in alice.get("A/inbox").json["events"]]
    assert types.count("delivery_report") == 2
    assert "schedule" not in alice.claim(limit=1)[0]


def test_sdk_and_mcp_show_the_schedule_of_an_event(
    world: World, alice: Caller, bob: Caller
) -> None:
    created = create(alice).json
    tick(world)
    (event,) = bob.claim()
    origin = decode(Event, event).schedule
    assert origin == ScheduleOccurrence(
        schedule_id=created["schedule_id"], occurrence_at=datetime.fromisoformat(created["next_at"])
    )
    bob.post(f"A/inbox/{event['event_id']}/release", {"claim_generation": 1})
    assert event["title"] == alice.get("schedules").json["schedules"][0]["name"]
    assert ToolCaller(bob).claim()["schedule"] == event["schedule"]


def test_disabling_or_removing_the_creator_pauses_its_schedules(
    world: World, alice: Caller, bob: Caller
) -> None:
    admin, path, other = administrator(world), create_path(alice), create_path(bob, type="other")
    for change in ("disable", "enable"):
        assert admin.post(f"admin/agents/{alice.id}/{change}").status_code == 200
    tick(world)
    assert [event["type"] for event in bob.claim()] == ["other"]
    assert "disabled" in alice.get(path).json["paused_reason"]
    assert not bob.get(other).json["paused"]
    assert not alice.call("PATCH", path, json={"paused": False}).json["paused"]
    assert admin.post(f"admin/agents/{alice.id}/remove").status_code == 200
    assert len(admin.get("admin/audit?action=schedule.pause").json["entries"]) == 2


def test_name_is_unique_for_its_creator(alice: Caller, bob: Caller) -> None:
    path, again = create_path(alice), create(alice)
    assert (again.status_code, f"schedules/{again.json['schedule_id']}") == (409, path)
    assert f"PATCH /api/v1/{path}" in again.json["detail"]
    create_path(bob)
    alice.call("DELETE", path)
    create_path(alice)


def test_patch_changes_the_time_and_leaves_a_paused_schedule_paused(alice: Caller) -> None:
    path = create_path(alice)
    for body, ending in (
        ({"cron": "0 0 29 2 *"}, "-29T00:00:00.000000Z"),
        ({"timezone": "Asia/Tokyo"}, "-28T15:00:00.000000Z"),
        ({"paused": True}, "None"),
        ({"cron": "0 1 29 2 *"}, "None"),
        ({"paused": False, "timezone": "UTC"}, "-29T01:00:00.000000Z"),
    ):
        found = alice.call("PATCH", path, json=body).json
        assert found.items() >= body.items()
        assert str(found["next_at"]).endswith(ending)


def test_patch_replaces_the_event_and_keeps_a_due_occurrence(
    world: World, alice: Caller, bob: Caller
) -> None:
    path, payload = create_path(alice, priority=3), {"text": "x" * 200_000}
    world.pass_time(3600)
    alice.call("PATCH", path, json={"cron": "0 0 29 2 *", "event": EVENT | {"payload": payload}})
    run_job(world.state.database)
    assert [(event["payload"], event["priority"]) for event in bob.claim()] == [(payload, 0)]
    assert "-02-29T" in alice.get(path).json["next_at"]


def test_patch_refuses_what_creation_refuses(alice: Caller) -> None:
    path = create_path(alice)
    before = alice.get(path).json
    bodies: list[dict[str, Any]] = [
        {"cron": ""},
        {"timezone": "Europe"},
        {"event": EVENT | {"project": "other"}},
        {"event": EVENT | {"recipients": ["nobody"]}},
        {"event": EVENT | {"type": "delivery_report"}},
        {"event": EVENT | {"delay_seconds": 1}},
        {"event": EVENT | {"payload": {"text": "x" * 256 * 1024}}},
    ]
    for body in bodies:
        patched = alice.call("PATCH", path, json=body | {"paused": True}).json
        created = create(alice, body | {"name": "new"}).json
        assert patched["status"] >= 400
        for field in ("status", "detail", "errors"):
            assert patched.get(field) == created.get(field)
    assert alice.call("PATCH", path, json={}).status_code == 422
    assert alice.get(path).json == before


def test_moving_to_another_project_needs_both_scopes(world: World) -> None:
    both = world.agent("acme", "both", [*verbs("main"), *verbs("other")])
    path, body = create_path(both), {"event": EVENT | {"project": "other", "recipients": ["both"]}}
    for project, status in (("main", 403), ("other", 404)):
        narrowed = world.narrowed(both, verbs(project))
        assert narrowed.call("PATCH", path, json=body).status_code == status
    assert both.call("PATCH", path, json=body).json["project"] == "other"
