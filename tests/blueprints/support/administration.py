"""Helpers for tests of the admin API."""

from __future__ import annotations

from typing import Any

from restante.audit.listing import list_entries
from tests.support.audit import verify
from tests.support.jobs import make_job
from tests.support.world import Caller, World

ALL = (
    "tenant:agents:read",
    "tenant:agents:write",
    "tenant:grants:read",
    "tenant:grants:write",
    "tenant:audit:read",
)


def administrator(world: World, tenant: str = "acme", name: str = "admin", *scopes: str) -> Caller:
    """Create a service with the given scopes, or with all admin scopes by default."""
    return world.service(tenant, name, list(scopes or ALL))


def audited(world: World, tenant: str = "acme", *, by: Caller) -> list[tuple[str, str, str]]:
    """Verify the audit chain and return the caller's (action, target, reason), oldest first."""
    state = world.state
    assert state.database.run(verify) is None
    page = state.database.run(lambda s: list_entries(s, world.tenants[tenant], limit=1000))
    return [
        (entry.action, entry.target or "", entry.reason or "")
        for entry in reversed(page.items)
        if entry.actor_id == by.id
    ]


def change(admin: Caller, agent: Caller, **members: Any) -> Any:
    """PATCH an agent and return the response."""
    return admin.call("PATCH", f"admin/agents/{agent.id}", json=members)


def step(admin: Caller, agent: Caller, what: str) -> Any:
    """Apply an action such as disable or pause, and return the agent."""
    response = admin.post(f"admin/agents/{agent.id}/{what}")
    assert response.status_code == 200, response.text
    return response.json


def run_bulk_jobs(world: World) -> None:
    while make_job("bulk_jobs", world.state.database).run_once().get("more"):
        pass
