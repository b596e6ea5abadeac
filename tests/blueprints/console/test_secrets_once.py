"""Test that submitting a form twice creates only one secret."""

from __future__ import annotations

from tests.blueprints.console.support.browser import Browser, actions
from tests.blueprints.console.support.callbacks import make_callback_setup
from tests.blueprints.support.callbacks import registered
from tests.support.world import Caller, World

CREDENTIAL_CREATED = ("credential.create", "done")


def submit_twice(browser: Browser, page: str, path: str) -> None:
    browser.get(page)
    form = browser.page.form(path)
    url = browser.post(path, form).location
    assert browser.post(path, form).location == url
    assert "will not be shown again" in browser.get(url).text
    assert "The new secret is no longer shown." in browser.get(url).text
    assert "If you did not copy it," in browser.page.text


def test_double_submit_creates_one_agent_secret(
    world: World, admin: Browser, alice: Caller
) -> None:
    base = f"/inboxes/{alice.id}/credentials"
    submit_twice(admin, base, f"{base}/secret")
    assert actions(world).count(CREDENTIAL_CREATED) == 1


def test_double_submit_creates_one_service_secret(world: World, admin: Browser) -> None:
    service = world.service("acme", "ci", ["tenant:events:publish"])
    submit_twice(admin, f"/services/{service.id}", f"/services/{service.id}/credentials")
    assert actions(world).count(CREDENTIAL_CREATED) == 1


def test_double_submit_creates_one_callback_secret(world: World) -> None:
    hooked = make_callback_setup(world)
    callback_id = registered(hooked.agent)
    submit_twice(hooked.admin, f"/callbacks/{callback_id}", f"/callbacks/{callback_id}/secret")
    assert actions(hooked.world).count(("callback.secret", "done")) == 1
