"""Test how the console shows a callback's status and its reject form."""

from __future__ import annotations

import pytest

from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.callbacks import CallbackSetup
from tests.blueprints.console.support.pages import list_alerts
from tests.blueprints.support.callbacks import registered
from tests.support.world import World, verbs

pytestmark = pytest.mark.quick


def test_reject_needs_confirmation_and_warns_it_is_final(webhook: CallbackSetup) -> None:
    webhook.page(registered(webhook.agent))
    more = webhook.admin.page.one("div", id="decision").one("details")
    assert "open" not in more.attributes
    assert more.one("summary").text == "Reject…"
    assert "You cannot undo this." in more.text
    assert more.buttons() == ["Reject callback"]
    assert "Reject" not in webhook.admin.page.buttons()


def test_active_callback_asks_for_a_reason_only_after_an_action_is_selected(
    webhook: CallbackSetup,
) -> None:
    callback_id, admin = webhook.approve_new(), webhook.admin
    webhook.page(callback_id)
    panel = admin.page.one("div", id="decision")
    folded = [item for item in panel.all("details") if "open" not in item.attributes]
    assert [item.one("summary").text for item in folded] == ["Reject…", "Suspend…"]
    assert panel.all("textarea") == [item.one("textarea") for item in folded]
    admin.send(f"/callbacks/{callback_id}/suspend", audit_reason="x" * 3_000)
    reopened = admin.page.one("div", id="decision").one("details", open="")
    assert reopened.one("summary").text == "Suspend…"
    assert "xxx" in reopened.one("textarea").text


def test_approval_reminder_is_shown_only_to_admins(webhook: CallbackSetup, world: World) -> None:
    registered(webhook.agent)
    for browser, expected in (
        (webhook.admin, True),
        (signed_in(world, email="other@example.com"), False),
    ):
        browser.get("/overview")
        rail = browser.page.one("nav", **{"aria-label": "Console"})
        assert ("pending approval" in rail.text) is expected
        assert ("is pending approval" in browser.page.text) is expected
        browser.get("/callbacks")
        assert "Pending approval" in [item.text for item in browser.page.all("h2")]


def test_agent_with_active_callback_is_not_shown_as_away(
    webhook: CallbackSetup, world: World
) -> None:
    callback_id = registered(webhook.agent)
    webhook.does(callback_id, "approve")
    world.agent("acme", "bob", verbs("main", "publish")).publish(webhook.agent)
    webhook.admin.get(f"/inboxes/{webhook.agent.id}")
    assert webhook.admin.page.one("h1").text.split() == ["classifier", "Callback"]
    webhook.admin.get("/inboxes?state=away")
    assert "classifier" not in webhook.admin.page.one("main").text
    world.pass_time(3_700)
    assert list_alerts(world) == ["classifier has overdue events"]
