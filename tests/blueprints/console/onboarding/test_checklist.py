"""Test the first-run checklist on the overview."""

from __future__ import annotations

import pytest
from sqlalchemy import delete, update

from restante.models.inbox import Inbox, InboxEvent
from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, actions, signed_in
from tests.blueprints.console.support.presence import save_presence
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.quick

DISMISS = "/overview/checklist/dismiss"


def read_checklist(browser: Browser) -> str:
    browser.get("/overview")
    return browser.page.one("div", id="checklist").text


def test_empty_tenant_gets_the_checklist_instead_of_no_issues(world: World) -> None:
    world.tenant("empty")
    browser = signed_in(world, tenant="empty", role=Role.TENANT_ADMIN)
    assert "0 of 4 steps done" in read_checklist(browser)
    assert "No issues" not in browser.page.text


def test_checklist_follows_the_setup_and_stays_away(world: World, admin: Browser) -> None:
    run = world.state.database.run
    assert "1 of 4" in read_checklist(admin)
    agent = world.agent("acme", "packer", verbs("main"))
    assert "2 of 4" in read_checklist(admin)
    agent.publish(agent)
    agent.get("A/inbox/stats")
    save_presence(world)  # `restante doctor` also uses the agent without claiming.
    assert "2 of 4" in read_checklist(admin)
    (event,) = agent.claim()
    save_presence(world)
    assert "3 of 4" in read_checklist(admin)
    agent.post(f"A/inbox/{event['event_id']}/ack", {"claim_generation": 1})
    assert read_checklist(admin) == ""
    run(lambda s: s.execute(delete(InboxEvent)))  # As retention does.
    run(lambda s: s.execute(update(Inbox).values(oldest_cursor=1)))
    assert read_checklist(admin) == ""


def test_admin_dismisses_the_checklist_for_one_tenant(
    world: World, admin: Browser, alice: Caller
) -> None:
    world.tenant("rival")
    member, rival = signed_in(world), signed_in(world, tenant="rival")
    assert "Only a tenant admin can" in read_checklist(member)
    assert member.page.all("form", action=DISMISS) == []
    for _ in range(2):
        assert admin.post(DISMISS, {"csrf": admin.token()}).status_code == 303
    assert actions(world).count(("tenant.update", "done")) == 1
    assert read_checklist(member) == ""
    assert read_checklist(rival) != ""
