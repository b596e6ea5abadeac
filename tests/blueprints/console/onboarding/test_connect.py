"""Test the Connect tab. tests/end_to_end/browser/test_onboarding.py runs its snippets."""

from __future__ import annotations

import pytest

from restante.notifications.presence import write_presence
from tests.blueprints.console.support.browser import Browser, actions, signed_in
from tests.blueprints.console.support.html_checks import check_live_regions
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.quick


def test_secret_is_created_once_and_shown_once(world: World, admin: Browser, alice: Caller) -> None:
    path = f"/inboxes/{alice.id}/connect"
    assert "RESTANTE_CLIENT_SECRET=YOUR_CLIENT_SECRET" in admin.get(path).text
    form = admin.page.form(path) | {"client": "curl"}
    assert "RESTANTE_CLIENT_SECRET=rst_" in admin.post(path, form, follow_redirects=True).text
    assert admin.page.one("input", name="client", checked="").attributes["value"] == "curl"
    world.pass_time(61)
    assert "no longer shown" in admin.post(path, form, follow_redirects=True).text
    assert "rst_" not in admin.answer.text
    assert admin.send(path).status_code == 409, "an agent can have two secrets"
    assert actions(world).count(("credential.create", "done")) == 1


def test_snippets_use_a_project_in_which_the_agent_can_claim(world: World, admin: Browser) -> None:
    agent = world.agent("acme", "packer", [*verbs("main", "read"), *verbs("other", "claim")])
    text = admin.get(f"/inboxes/{agent.id}/connect?project=main").text
    assert "RESTANTE_PROJECT=other" in text
    assert "--scope agent:" not in text
    assert "agent:main" not in admin.page.text


def test_operator_sees_who_can_create_a_secret(world: World, alice: Caller) -> None:
    browser = signed_in(world)
    browser.get(f"/inboxes/{alice.id}/connect")
    assert "Only a tenant admin can create a client secret." in browser.page.text
    assert "Create client secret" not in browser.page.buttons()


def test_status_is_polled_until_an_mcp_client_connects(
    world: World, admin: Browser, alice: Caller
) -> None:
    path = f"/inboxes/{alice.id}/connect"
    admin.get(path)
    status = admin.page.one("div", id="connection")
    assert status.one("h2").text == "Waiting for first connection…"
    assert admin.page.one("div", id="poll").attributes["hx-trigger"] == "every 2s"
    ping = {"jsonrpc": "2.0", "id": 1, "method": "ping"}
    world.client.post("/mcp", json=ping, headers={"Authorization": f"Bearer {alice.token}"})
    world.state.database.run(lambda s: write_presence(s, world.state.presence.take()))
    admin.get(path)
    status = admin.page.one("div", id="connection")
    assert status.one("h2").text.startswith("Last seen")
    check_live_regions(admin.page)
    assert admin.page.one("p", id="connection-state").text == "The server has accepted the agent."
    assert admin.page.one("div", id="poll").attributes["hx-trigger"] == "every 5s"


def test_removed_agent_has_no_snippets(admin: Browser, alice: Caller) -> None:
    base = f"/inboxes/{alice.id}"
    admin.get(f"{base}/remove")
    admin.send(f"{base}/remove", audit_reason="Retired", typed="alice")
    admin.get(f"{base}/connect")
    assert "A removed agent cannot connect" in admin.page.text
    assert admin.page.all("pre") == []
    assert admin.post(f"{base}/connect", {"csrf": admin.token()}).status_code == 404


@pytest.mark.parametrize(("action", "selected"), [("callback", "callback"), ("read", "cli")])
def test_callback_is_offered_and_selected_with_its_scope(
    world: World, admin: Browser, action: str, selected: str
) -> None:
    agent = world.agent("acme", "packer", verbs("main", "claim", action))
    admin.get(f"/inboxes/{agent.id}/connect")
    assert admin.page.one("input", name="client", checked="").attributes["value"] == selected
    text = admin.page.one("section", id="guide-callback").text
    assert all(step in text for step in ("=whsec_", "callback register", "Approve callback"))
    assert ("Grant the agent" in text) is (action == "read")
