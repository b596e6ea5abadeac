"""Test how the console shows a callback's status and its reject form."""

from __future__ import annotations

from datetime import timedelta

import pytest

from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.callbacks import CallbackSetup, make_callback_setup
from tests.blueprints.support.callbacks import registered
from tests.support.world import World, verbs

pytestmark = pytest.mark.quick


@pytest.fixture
def setup(world: World) -> CallbackSetup:
    return make_callback_setup(world)


def test_reject_needs_confirmation_and_warns_it_is_final(setup: CallbackSetup) -> None:
    setup.page(registered(setup.agent))
    more = setup.admin.page.one("div", id="decision").one("details")
    assert "open" not in more.attributes
    assert more.one("summary").text == "Reject…"
    assert "You cannot undo this." in more.text
    assert more.buttons() == ["Reject callback"]
    assert "Reject" not in setup.admin.page.buttons()


def test_approval_reminder_is_shown_only_to_admins(setup: CallbackSetup, world: World) -> None:
    registered(setup.agent)
    for browser, expected in (
        (setup.admin, True),
        (signed_in(world, email="other@example.com"), False),
    ):
        browser.get("/overview")
        rail = browser.page.one("nav", **{"aria-label": "Console"})
        assert ("pending approval" in rail.text) is expected
        assert ("is pending approval" in browser.page.text) is expected
        browser.get("/callbacks")
        assert "Pending approval" in [item.text for item in browser.page.all("h2")]


def test_agent_with_active_callback_is_not_shown_as_away(
    setup: CallbackSetup, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    callback_id = registered(setup.agent)
    setup.does(callback_id, "approve")
    world.agent("acme", "bob", verbs("main", "publish")).publish(setup.agent)
    setup.admin.get(f"/inboxes/{setup.agent.id}")
    assert setup.admin.page.one("h1").text.split() == ["classifier", "Callback"]
    setup.admin.get("/inboxes?state=away")
    assert "classifier" not in setup.admin.page.one("main").text
    monkeypatch.setattr("restante.reporting.alerts.LONG_WAIT", timedelta(0))
    setup.admin.get("/overview")
    assert "is offline and has pending events" not in setup.admin.page.text
