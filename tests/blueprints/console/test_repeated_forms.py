"""Test submitting a form twice, and reopening the address that it was sent to."""

from __future__ import annotations

import pytest

from tests.blueprints.console.support.browser import Browser, actions
from tests.blueprints.console.support.resources import seed_resources
from tests.blueprints.support.all_routes import list_rules
from tests.end_to_end.browser.pages import build_url
from tests.support.world import World

FORMS = (
    ("/projects", "", {"slug": "twice"}),
    ("/services/new", "", {"name": "twice", "grant": "tenant:events:publish"}),
    ("/members/invite", "", {"email": "twice@example.com", "role": "operator"}),
    ("/members/{member_id}", "/sessions/{session_id}/end", {}),
    ("/members/{member_id}", "/recovery", {}),
    ("/schedules/{schedule_id}", "/delete", {}),
    ("/sources/{source_id}/delete", "", {}),
)
"""The page of each form, the rest of its action, and the values to enter."""


@pytest.mark.usefixtures("database")
def test_repeated_form_is_no_error_and_changes_nothing(world: World, admin: Browser) -> None:
    _, ids = seed_resources(world, "acme", "anna", slug="main")
    for page, suffix, typed in FORMS:
        admin.get(page.format(**ids))
        action = (page + suffix).format(**ids)
        form = admin.page.form(action) | typed
        assert admin.post(action, form).status_code in (200, 303), action
        before = actions(world)
        assert admin.post(action, form).status_code == 303, action
        assert (actions(world), admin.follow().status_code) == (before, 200), action


@pytest.mark.slow
def test_every_form_action_can_be_reopened(world: World, admin: Browser) -> None:
    _, ids = seed_resources(world, "acme", "anna", slug="main")
    failed = {}
    for rule, _ in list_rules(world, "POST"):
        # A sign-in link and a request for consent expire, and their pages say so.
        if rule.endpoint.startswith("console.") and not rule.arguments & {"secret", "draft_id"}:
            admin.get(build_url(rule, ids), headers={"Accept": "text/html"})
            admin.follow()
            if admin.follow().status_code != (403 if rule.rule.startswith("/platform") else 200):
                failed[rule.rule] = admin.answer.status_code
    assert not failed
