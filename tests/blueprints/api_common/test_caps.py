"""Test the fixed limits on objects and on waiting requests."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from restante.accounts import caps
from restante.accounts.agents import create_agent
from restante.errors import LimitReached
from restante.notifications import waiting
from tests.blueprints.support.mcp import call_tool
from tests.blueprints.support.route_requests import ALL_TENANT
from tests.blueprints.support.waits import replace_waits
from tests.support.caps import lower_caps
from tests.support.paths import ROOT
from tests.support.world import Caller, World, verbs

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


def lease_of(event: dict[str, Any]) -> dict[str, Any]:
    return {"event_id": event["event_id"], "claim_generation": event["claim_generation"]}


def test_removing_an_agent_frees_the_rooms_that_nobody_else_uses(
    world: World, manager: Caller, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    lower_caps(monkeypatch, rooms=2)
    room = {"project": "main", "name": "room", "members": []}
    assert alice.post("rooms", room).status_code == 201
    shared = alice.post("rooms", room | {"members": ["bob"]}).json["room_id"]
    assert manager.post(f"admin/agents/{alice.id}/remove").status_code == 200
    assert [bob.post("rooms", room).status_code for _ in range(2)] == [201, 409]
    assert bob.get(f"rooms/{shared}").json["members"] == [bob.id]


def test_each_cap_refuses_the_object_after_the_last(
    world: World, manager: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.tenant("rival", "main")
    limits = dict.fromkeys(CREATIONS, 1) | {"agents": 2, "services": 2, "projects": 3}
    lower_caps(monkeypatch, **limits)
    for kind, (path, field, body) in CREATIONS.items():
        created = manager.post(path, {**body, field: f"last-{kind}"})
        assert created.status_code == 201, created.text
        refused = manager.post(path, {**body, field: "extra"})
        assert (refused.status_code, refused.json["type"]) == (409, "/problems/limit-reached")
        assert (refused.json["kind"], refused.json["limit"]) == (kind, limits[kind])


def test_reference_lists_every_cap() -> None:
    reference = (ROOT / "docs/reference/http-api.md").read_text("utf-8")
    for cap in vars(caps).values():
        if isinstance(cap, caps.Cap):
            assert f"| `{cap.kind}` | {cap.limit:,} per {cap.per} |" in reference


def test_removed_agent_frees_its_place(
    manager: Caller, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    lower_caps(monkeypatch, agents=1)
    assert manager.post("admin/agents", {"name": "alice"}).status_code == 422
    assert manager.post(f"admin/agents/{alice.id}/remove").status_code == 200
    assert manager.post("admin/agents", {"name": "next"}).status_code == 201
    assert manager.post("admin/agents", {"name": "extra"}).status_code == 409


@pytest.mark.servers_only
def test_concurrent_creations_stop_exactly_at_the_cap(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    lower_caps(monkeypatch, agents=3)

    def create(number: int) -> bool:
        work = partial(create_agent, tenant_id=world.tenants["acme"], name=f"agent-{number}")
        try:
            world.state.database.run(work)
        except LimitReached:
            return False
        return True

    with ThreadPoolExecutor(4) as threads:
        assert sum(threads.map(create, range(8))) == 3


@pytest.mark.parametrize("settings", [{"max_streams": 10}])
def test_full_share_refuses_only_that_tenants_requests_that_must_wait(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(waiting, "MIN_WAITS", 0)
    world.tenant("rival", "main")
    stranger = world.agent("rival", "stranger", verbs("main"))
    (event,) = alice.publish(bob)
    waits = replace_waits(world, monkeypatch)

    with world.state.waiting_requests.hold(world.tenants["acme"], stream_limit=10):
        (lease,) = bob.claim(wait_seconds=20)
        for refused in (
            bob.post("A/inbox/claim", {"wait_seconds": 20}),
            alice.get(f"events/{event['event_id']}?wait_seconds=20"),
        ):
            assert (refused.status_code, "Retry-After" in refused.headers) == (429, True)
        assert (
            "waiting requests" in call_tool(bob, "claim", seconds=20)["structuredContent"]["error"]
        )
        claim = bob.post("A/inbox/claim", {"ack": [lease_of(lease)], "wait_seconds": 20}).json
        assert (claim["results"][0]["status"], claim["events"]) == ("completed", [])
        assert waits.get(stranger, "A/inbox").status_code == 200
    assert [waits.get(alice, "A/inbox").status_code for _ in range(2)] == [200, 200]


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
