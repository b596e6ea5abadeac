"""Test choosing and changing a service's scopes, in the console and with the admin API."""

from __future__ import annotations

from typing import Any

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, audit_entries, signed_in
from tests.blueprints.console.support.members import APPLY, PREVIEW
from tests.support.world import Caller, World

MANAGER = ["tenant:agents:write", "tenant:grants:write", "agent:main:publish"]


def list_checked(browser: Browser) -> list[str]:
    boxes = browser.page.all("input", name="grant")
    return [box.attributes["value"] for box in boxes if "checked" in box.attributes]


def replace(caller: Caller, service: Caller, *grants: str) -> Any:
    return caller.call("PUT", f"admin/services/{service.id}/grants", json={"grants": grants})


def test_new_service_has_a_default_only_with_one_project(world: World) -> None:
    world.tenant("solo", "mail")
    for tenant, expected in (("solo", ["agent:mail:publish"]), ("acme", [])):
        admin = signed_in(world, tenant=tenant, role=Role.TENANT_ADMIN, email=f"a@{tenant}.example")
        admin.get("/services/new")
        assert list_checked(admin) == expected


def test_editor_changes_a_services_scopes_and_audits_it(world: World) -> None:
    service = world.service("acme", "shop", ["tenant:audit:read", "agent:main:read"])
    admin = signed_in(world, role=Role.TENANT_ADMIN)
    admin.get(f"/services/{service.id}")
    assert list_checked(admin) == ["agent:main:read", "tenant:audit:read"]
    form = {
        "client": service.id,
        "previous_grant": "tenant:audit:read",
        "grant": "agent:other:publish",
    }
    assert "2 changes, not applied yet" in admin.post(PREVIEW, form | {"csrf": admin.token()}).text
    admin.get(admin.send(APPLY, audit_reason="moved").location)
    assert list_checked(admin) == ["agent:main:read", "agent:other:publish"]
    reason = "removed: tenant:audit:read; added: agent:other:publish; reason: moved"
    assert (service.id, reason) in [(entry.target, entry.reason) for entry in audit_entries(world)]
    assert service.get("admin/audit").status_code == 403


@pytest.mark.parametrize("kept", ["tenant:events:publish", "agent:other:publish"])
def test_preview_says_if_another_scope_covers_a_removed_one(world: World, kept: str) -> None:
    service = world.service("acme", "shop", ["agent:main:publish", kept])
    admin = signed_in(world, role=Role.TENANT_ADMIN)
    form = {"csrf": admin.token(), "client": service.id, "previous_grant": "agent:main:publish"}
    warning = f"agent:main:publish keeps working, because {kept} also allows it."
    assert (warning in admin.post(PREVIEW, form).text) == (kept == "tenant:events:publish")


def test_service_without_scopes_is_advised_its_default_project(world: World) -> None:
    service = world.service("acme", "shop", ["agent:main:publish"])
    replace(world.service("acme", "manager", MANAGER), service)
    refused = service.post("events", {"to": ["alice"], "payload": {}})
    assert refused.json["required_scope"] == "agent:main:publish"


def test_service_passes_on_its_own_scopes_and_keeps_others(world: World) -> None:
    manager = world.service("acme", "manager", MANAGER)
    service = world.service("acme", "shop", ["tenant:audit:read"])
    grants = ["agent:main:publish", "tenant:audit:read"]
    assert replace(manager, service, *grants).json == {"service_id": service.id, "grants": grants}
    assert manager.get(f"admin/services/{service.id}/grants").json["grants"] == grants


@pytest.mark.parametrize(
    ("scope", "status"),
    [("tenant:data:erase", 403), ("agent:other:publish", 403), ("agent:*:publish", 422)],
)
def test_service_cannot_escalate_itself_or_another(world: World, scope: str, status: int) -> None:
    manager = world.service("acme", "manager", MANAGER)
    for target in (manager, world.service("acme", "shop", MANAGER)):
        assert replace(manager, target, *MANAGER, scope).status_code == status
        assert manager.get(f"admin/services/{target.id}").json["scopes"] == sorted(MANAGER)
