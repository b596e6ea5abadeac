"""Test the pages that show and change quotas."""

from __future__ import annotations

from restante.permissions.roles import Role
from restante.storage.ids import Prefix, encode_id
from tests.blueprints.console.support.browser import actions, signed_in
from tests.blueprints.console.test_all_pages import check_page
from tests.blueprints.support.quotas import set_quotas
from tests.blueprints.support.world import Caller, World


def get_path(world: World) -> str:
    return f"/platform/tenants/{encode_id(Prefix.TENANT, world.tenants['acme'])}/quotas"


def test_platform_admin_changes_quotas(world: World, alice: Caller) -> None:
    path = get_path(world)
    browser = signed_in(world, tenant=None, role=Role.PLATFORM_ADMIN, email="p@example.com")
    browser.get(path)
    check_page(browser, path)
    assert browser.send(path, agents="1", rooms="many").status_code == 422
    assert "must be a whole number" in browser.page.text
    assert ("tenant.quota", "done") not in actions(world)
    assert browser.send(path, rooms="unlimited", stored_bytes="5GiB").status_code == 303
    assert actions(world).count(("tenant.quota", "done")) == 2  # The platform's and the tenant's.
    browser.get(path)
    values = {
        i.attributes["name"]: i.attributes["value"] for i in browser.page.one("main").all("input")
    }
    assert (values["agents"], values["rooms"], values["stored_bytes"]) == (
        "1",
        "unlimited",
        "5 GiB",
    )
    set_quotas(world, agents=7)
    assert browser.send(path, agents="2").status_code == 409
    assert browser.get("/platform/tenants/unknown/quotas").status_code == 404


def test_tenant_admin_sees_usage_but_cannot_change_quotas(world: World, alice: Caller) -> None:
    set_quotas(world, projects=2, requests_per_second=1)
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get("/settings/quotas")
    assert "Limit reached" in browser.page.one("tr", id="quota-projects").text
    assert browser.get(get_path(world)).status_code == 403
    browser.get("/projects")
    assert browser.send("/projects", slug="third").status_code == 429
    assert "projects quota of 2" in browser.page.text
