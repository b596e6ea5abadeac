"""Test what each quota refuses, and what stays possible at a quota."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

from restante.accounts.quotas.limits import Quota
from restante.auth.tenant_limiter import TenantLimiter
from restante_server.jobs.base import Job
from restante_server.jobs.stats import MetricsUpdater
from tests.blueprints.support.a2a import A2AClient, build_message, settle, turn_on_a2a
from tests.blueprints.support.mcp import call_tool, send
from tests.blueprints.support.quotas import get_refusal, measure, set_quotas
from tests.blueprints.support.route_requests import ALL_TENANT
from tests.blueprints.support.sources import create_sender
from tests.blueprints.support.waits import replace_waits
from tests.blueprints.support.world import Caller, World, verbs

NOTE = {"recipients": ["alice"], "project": "main", "type": "note", "payload": {"n": 1}}
SOURCE = {"project": "main", "recipients": ["alice"], "scheme": "github", "secret": "s" * 32}
CREATIONS: dict[str, tuple[str, str, dict[str, Any]]] = {
    "agents": ("admin/agents", "name", {}),
    "services": ("admin/services", "name", {"scopes": ["tenant:agents:read"]}),
    "projects": ("admin/projects", "slug", {}),
    "rooms": ("rooms", "name", {"project": "main", "members": ["alice"]}),
    "schedules": ("schedules", "name", {"cron": "0 9 * * *", "event": NOTE}),
    "sources": ("admin/sources", "name", SOURCE),
}


@pytest.fixture
def manager(world: World, alice: Caller) -> Caller:
    return world.service("acme", "boss", ALL_TENANT)


def stop_the_clock(world: World) -> TenantLimiter:
    """Keep the rate limit from refilling, however slowly the test runs."""
    limiter = TenantLimiter(clock=lambda: 0.0)
    world.app.extensions["restante"] = replace(world.state, tenant_limiter=limiter)
    return limiter


def lease_of(event: dict[str, Any]) -> dict[str, Any]:
    return {"event_id": event["event_id"], "claim_generation": event["claim_generation"]}


def count_slots(world: World) -> tuple[int, int]:
    usage = world.state.tenant_limiter.get_usage(world.tenants["acme"])
    return usage[Quota.STREAMS], usage[Quota.HELD_REQUESTS]


def test_removing_an_agent_frees_the_rooms_that_nobody_else_uses(
    world: World, manager: Caller, alice: Caller, bob: Caller
) -> None:
    set_quotas(world, rooms=2)
    room = {"project": "main", "name": "room", "members": []}
    assert alice.post("rooms", room).status_code == 201
    shared = alice.post("rooms", room | {"members": ["bob"]}).json["room_id"]
    assert manager.post(f"admin/agents/{alice.id}/remove").status_code == 200
    assert [bob.post("rooms", room).status_code for _ in range(2)] == [201, 429]
    assert bob.get(f"rooms/{shared}").json["members"] == [bob.id]


def test_each_count_quota_refuses_the_object_after_the_last(world: World, manager: Caller) -> None:
    before = manager.get("admin/tenant/quotas").json["usage"]
    set_quotas(world, **{quota: before[quota] + 1 for quota in CREATIONS})
    for quota, (path, field, body) in CREATIONS.items():
        created = manager.post(path, {**body, field: "last"})
        assert created.status_code == 201, created.text
        refused = manager.post(path, {**body, field: "extra"})
        assert (get_refusal(refused), "Retry-After" in refused.headers) == (quota, False)
    report = manager.get("admin/tenant/quotas").json
    assert all(report["usage"][quota] == report["quotas"][quota] for quota in CREATIONS)


def test_removed_agent_frees_its_place(world: World, manager: Caller, alice: Caller) -> None:
    set_quotas(world, agents=1)
    assert manager.post("admin/agents", {"name": "alice"}).status_code == 422
    assert manager.post(f"admin/agents/{alice.id}/remove").status_code == 200
    assert manager.post("admin/agents", {"name": "next"}).status_code == 201
    assert get_refusal(manager.post("admin/agents", {"name": "extra"})) == "agents"


@pytest.mark.parametrize("quota", ["pending_events", "stored_bytes"])
def test_volume_quota_refuses_every_way_to_publish(
    world: World, manager: Caller, alice: Caller, bob: Caller, quota: str
) -> None:
    room = manager.post("rooms", {"name": "r", "project": "main", "members": ["alice"]}).json
    sender = create_sender(world, recipients=["alice"])
    turn_on_a2a(world, alice)
    key = {"Idempotency-Key": "first"}
    first = manager.post("events", NOTE, headers=key)
    keyed = manager.publish(alice, idempotency_key="second", delay_seconds=60)
    set_quotas(world, **{quota: measure(world)[quota]})
    responses = [
        manager.post("events", NOTE),
        manager.post("events", {"events": [NOTE, NOTE]}),
        bob.post("A/inbox/turn", {"publish": [NOTE]}, headers={"Idempotency-Key": "turn"}),
        manager.post(f"rooms/{room['room_id']}/posts", {"content": {"text": "Hello"}}),
        manager.post("assignments", {"project": "main", "payload": {"n": 1}}),
        manager.call("PUT", f"/api/v1/agents/{alice.id}/memory/main/k", json={"value": 1}),
        sender.send(b'{"action": "opened"}'),
        A2AClient(bob, alice.id).post("SendMessage", message=build_message()),
    ]
    assert [get_refusal(response) for response in responses] == [quota] * len(responses)
    assert all("Retry-After" in response.headers for response in responses)
    assert (
        quota
        in call_tool(bob, "publish", to="alice", payload={"n": 1})["structuredContent"]["error"]
    )
    assert sender.counts() == {"over_quota": 1}
    assert (measure(world)["pending_events"], count_slots(world)) == (2, (0, 0))

    assert manager.post("events", NOTE, headers=key).json == first.json
    repeated = manager.publish(alice, idempotency_key="second", delay_seconds=60)
    assert repeated[0]["event_id"] == keyed[0]["event_id"]
    settle(alice, alice.claim()[0])
    measure(world)
    manager.publish(alice)


def test_settling_and_deleting_work_beyond_every_quota(
    world: World, manager: Caller, alice: Caller, bob: Caller
) -> None:
    memory = f"/api/v1/agents/{alice.id}/memory/main/k"
    assert alice.call("PUT", memory, json={"value": "long value"}).status_code < 300
    events = [bob.publish(alice, report=["completed"])[0] for _ in range(7)]
    leases = alice.claim(limit=6)
    measure(world)
    set_quotas(world, pending_events=0, stored_bytes=0, held_requests=0)
    assert get_refusal(alice.call("PUT", memory, json={"value": "longer value"})) == "stored_bytes"
    assert alice.call("PUT", memory, json={"value": "short"}).status_code == 200
    stop_the_clock(world)
    set_quotas(world, requests_per_second=1)
    statuses = [alice.get("A/inbox/stats").status_code for _ in range(3)]
    assert statuses[-1] == 429
    assert get_refusal(alice.post("A/inbox/claim", {})) == "requests_per_second"
    assert get_refusal(send(alice, "tools/list")) == "requests_per_second"
    put = {"name": "memory_put", "arguments": {"key": "k", "value": 1}}
    assert get_refusal(send(alice, "tools/call", put)) == "requests_per_second"
    assert not call_tool(alice, "memory_put", key="other", value=None)["isError"]

    alice = world.narrowed(alice, verbs("main"))  # A new token.
    settle(alice, leases[0], "renew")
    settle(alice, leases[0], result={"large": "x" * 1000})
    settle(alice, leases[1], "reject", reason="no")
    settle(alice, leases[2], "release")
    assert alice.post("A/inbox/turn", {"ack": [lease_of(leases[3])]}).status_code == 200
    assert alice.post("A/inbox/settle", {"ack": [lease_of(leases[4])]}).status_code == 200
    claim = alice.post("A/inbox/claim", {"ack": [lease_of(leases[5])], "wait_seconds": 20}).json
    assert (claim["results"][0]["status"], claim["events"], claim["reason"]) == (
        "completed",
        [],
        "quota",
    )
    assert bob.post(f"events/{events[6]['event_id']}/cancel", {"reason": "late"}).status_code == 200
    assert manager.call("DELETE", memory).status_code == 200
    set_quotas(world, requests_per_second=None)
    assert [e["type"] for e in world.narrowed(bob, verbs("main")).claim()] == [
        "delivery_report"
    ] * 4


def test_rate_is_shared_by_a_tenant_and_follows_a_change(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    stop_the_clock(world)
    world.tenant("other", "main")
    stranger = world.agent("other", "stranger", verbs("main"))
    set_quotas(world, requests_per_second=2)
    statuses = [who.get("A/inbox").status_code for who in (alice, bob, alice, bob, stranger)]
    assert statuses == [200, 200, 429, 429, 200]
    set_quotas(world, requests_per_second=None)
    monkeypatch.setattr("blueprints.api.quotas.MAX_LIMIT_AGE_SECONDS", 0)
    assert alice.get("A/inbox").status_code == 200


def test_held_requests_quota_refuses_only_a_request_that_must_wait(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    turn_on_a2a(world, alice)
    set_quotas(world, held_requests=1)
    (event,) = alice.publish(bob)

    def while_alice_waits() -> None:
        (lease,) = bob.claim(wait_seconds=20)
        refused = [
            bob.post("A/inbox/claim", {"wait_seconds": 20}),
            alice.get(f"events/{event['event_id']}?wait_seconds=20"),
            A2AClient(bob, alice.id).post("SendMessage", message=build_message()),
            A2AClient(bob, alice.id).post("SendStreamingMessage", message=build_message()),
        ]
        assert {get_refusal(response) for response in refused} == {"held_requests"}
        assert "held_requests" in call_tool(bob, "claim", seconds=20)["structuredContent"]["error"]
        claim = bob.post("A/inbox/claim", {"ack": [lease_of(lease)], "wait_seconds": 20}).json
        assert (claim["results"][0]["status"], claim["reason"]) == ("completed", "quota")

    waits = replace_waits(world, monkeypatch)
    assert waits.get(alice, "A/inbox", while_alice_waits).json["events"] == []
    assert (waits.steps, count_slots(world)) == ([], (0, 0))


def test_closed_stream_frees_its_place(world: World, alice: Caller, bob: Caller) -> None:
    turn_on_a2a(world, alice)
    set_quotas(world, streams=1)
    client = A2AClient(bob, alice.id)
    with alice.get("A/subscribe"):
        assert get_refusal(bob.get("A/subscribe")) == "streams"
        assert (
            get_refusal(client.post("SendStreamingMessage", message=build_message())) == "streams"
        )
        assert alice.claim() == []
    client.fail("SendStreamingMessage", message=build_message(taskId="unknown"))
    with client.post("SendStreamingMessage", message=build_message()):
        assert count_slots(world) == (1, 1)
    assert count_slots(world) == (0, 0)


@pytest.mark.parametrize("settings", [{"max_pending": 2, "max_in_flight": 1}])
def test_tenant_cannot_raise_the_limits_of_the_server(
    world: World, manager: Caller, alice: Caller
) -> None:
    agent = f"admin/agents/{alice.id}"
    for path, name in (
        (agent, "max_pending"),
        (agent, "max_in_flight"),
        ("admin/tenant", "max_pending"),
    ):
        refused = manager.call("PATCH", path, json={name: 3})
        assert (refused.status_code, refused.json["errors"][0]["pointer"]) == (422, f"/{name}")
    # The agent's values are stored while the server's are higher.
    context = world.state.database.context
    lowered, context.limits = (
        context.limits,
        replace(context.limits, max_pending=9, max_in_flight=9),
    )
    assert (
        manager.call("PATCH", agent, json={"max_pending": 9, "max_in_flight": 9}).status_code == 200
    )
    context.limits = lowered
    assert [manager.post("events", NOTE).status_code for _ in range(3)] == [201, 201, 429]
    assert len(alice.claim()) == 1


def test_metrics_show_usage_limits_and_refusals(world: World, manager: Caller) -> None:
    set_quotas(world, agents=1, streams=5)
    measure(world)
    manager.post("admin/agents", {"name": "extra"})
    state, alice = world.state, world.signed_in[0][0]
    with alice.get("A/subscribe"):
        updater = MetricsUpdater(state.metrics, [], limiter=state.tenant_limiter)
        Job(state.database, "stats", 0, updater.run).run_once()
    families = text_string_to_metric_families(state.metrics.render().decode())
    tenant = manager.get("admin/tenant").json["tenant_id"]
    values = {
        (sample.name, sample.labels["quota"]): sample.value
        for family in families
        for sample in family.samples
        if "quota" in sample.labels and sample.labels.get("tenant", tenant) == tenant
    }
    assert values["quota_usage", "agents"] == values["quota_limit", "agents"] == 1
    assert values["process_quota_usage", "streams"] == 1
    assert values["process_quota_limit", "streams"] == 5
    assert values["quota_refusals_total", "agents"] >= 1
