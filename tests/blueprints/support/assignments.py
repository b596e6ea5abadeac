"""Helpers for tests of assignments."""

from __future__ import annotations

from typing import Any

from tests.blueprints.support.events import settle_next
from tests.support.world import Caller, World


def assign(by: Caller, *candidates: Caller, **overrides: Any) -> dict[str, Any]:
    body = {"project": "main", "policy": "in_order", "payload": {"ref": "main"}, **overrides}
    if candidates:
        body["candidates"] = [c.id for c in candidates]
    response = by.post("assignments", body)
    assert response.status_code == 201, response.text
    created: dict[str, Any] = response.json
    return created


def read(by: Caller, made: dict[str, Any]) -> dict[str, Any]:
    response = by.get(f"assignments/{made['assignment_id']}")
    assert response.status_code == 200, response.text
    reported: dict[str, Any] = response.json
    return reported


def rejected_work(world: World, agent: Caller) -> str:
    """Return the event id of an assignment that its only candidate rejected."""
    created = assign(world.service("acme", "planner", ["tenant:events:publish"]), agent)
    settle_next(agent, "reject", reason="x")
    return str(created["event_id"])
