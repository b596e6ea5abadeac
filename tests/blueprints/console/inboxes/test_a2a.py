"""Test the A2A tab of an agent's page."""

from __future__ import annotations

from restante.models.members import Role
from tests.blueprints.console.support.browser import actions, signed_in
from tests.blueprints.console.support.html_checks import check_markup
from tests.blueprints.support.administration import administrator, change
from tests.support.world import Caller, World


def read_a2a(world: World, agent: Caller) -> bool:
    return bool(administrator(world).get(f"admin/agents/{agent.id}").json["a2a"])


def test_admin_turns_a2a_on_and_off(world: World, alice: Caller) -> None:
    browser, path = signed_in(world, role=Role.TENANT_ADMIN), f"/inboxes/{alice.id}/a2a"
    card = f"/a2a/{alice.id}/.well-known/agent-card.json"
    browser.get(path)
    assert "A2A is off" in browser.page.text
    assert card not in browser.page.text
    assert browser.send(f"{path}/on").status_code == 303
    assert actions(world)[-1] == ("agent.update", "done")
    browser.follow()
    check_markup(browser.page)
    assert card in browser.page.text
    assert "A2A on" in browser.page.one("div", id="summary").text
    assert browser.send(f"{path}/off").status_code == 303
    assert not read_a2a(world, alice)


def test_operator_sees_the_urls_but_cannot_turn_a2a_off(world: World, alice: Caller) -> None:
    change(administrator(world), alice, a2a=True)
    browser, path = signed_in(world, role=Role.OPERATOR), f"/inboxes/{alice.id}/a2a"
    browser.get(path)
    assert "agent-card.json" in browser.page.text
    assert "Turn off A2A" not in browser.page.text
    assert browser.post(f"{path}/off", {"csrf": browser.token()}).status_code == 403


def test_tab_warns_if_the_tenant_has_turned_a2a_off(world: World, alice: Caller) -> None:
    browser, path = signed_in(world, role=Role.TENANT_ADMIN), f"/inboxes/{alice.id}/a2a"
    browser.get(path)
    assert "whole tenant" not in browser.page.text
    administrator(world).call("PATCH", "admin/tenant", json={"protocols": ["mcp"]})
    browser.get(path)
    assert "A2A is turned off for the whole tenant." in browser.page.text
