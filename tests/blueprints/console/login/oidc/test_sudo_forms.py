"""Test that form input, except secrets, survives reauthentication."""

from __future__ import annotations

from urllib.parse import parse_qs, urlsplit

import pytest
from sqlalchemy import select

from blueprints.api_common.auth import find_access
from blueprints.console.common.guard import find_saved_form
from restante.models.members import FormDraft, Member, Role
from restante.permissions.roles import RULES
from tests.blueprints.console.support.browser import (
    Browser,
    actions,
    make_member,
    reauthenticate,
    signed_in,
)
from tests.blueprints.console.support.oidc_visitor import Visitor, invited
from tests.blueprints.support.all_routes import CONSOLE, list_rules, placeholder_url
from tests.support.world import World, verbs

INVITE = "/members/invite"
OTHER_SAVED_FORMS = {
    "/account/device-link",
    "/account/passkeys/<passkey_id>/remove",
}
"""The forms that require sudo mode, although their permission does not."""


@pytest.fixture
def operator(world: World) -> Member:
    return make_member(world, role=Role.TENANT_ADMIN)


@pytest.fixture
def stale_browser(world: World, operator: Member) -> Browser:
    """Return an admin's browser on the invitation form, after sudo mode has expired."""
    browser = signed_in(world, operator)
    browser.get(INVITE)
    world.pass_time(601)
    return browser


def test_form_is_restored_after_reauthentication(
    stale_browser: Browser, operator: Member, world: World
) -> None:
    stale_browser.send(INVITE, email="new@example.com", role="tenant_admin")
    location = stale_browser.answer.headers["Location"]
    assert location.startswith("/sign-in/again?next=/sign-in/again/kept/")
    assert "example" not in location
    reauthenticate(stale_browser, operator)
    assert stale_browser.heading == "Review and submit"
    assert "invite" not in str(actions(world)[-1]), "the action has not run yet"
    form = stale_browser.page.form(INVITE)
    assert (form["email"], form["role"]) == ("new@example.com", "tenant_admin")
    assert "Invite member" in stale_browser.page.buttons()
    stale_browser.send(INVITE, email="newer@example.com")  # The restored form is editable.
    assert "newer@example.com" in stale_browser.page.text
    assert ("member.invite", "done") in actions(world)


def test_restored_form_keeps_reason_and_offers_cancel(
    stale_browser: Browser, operator: Member, world: World
) -> None:
    path = f"/callbacks/cb_{'0' * 32}/approve"
    base = world.state.settings.public_url
    form = {"csrf": stale_browser.token(), "audit_reason": "agreed & <checked>"}
    stale_browser.post(path, form, headers={"Referer": f"{base}/members"})
    stale_browser.follow()
    assert "Your form is saved for 30 minutes" in stale_browser.page.text
    stale_browser.post(path, form, headers={"Referer": f"{base}/members"})
    reauthenticate(stale_browser, operator)
    assert stale_browser.page.form(path)["audit_reason"] == "agreed & <checked>"
    assert stale_browser.page.one("a", href="/members").text == "Cancel"


def test_restored_scope_changes_are_previewed_again(
    stale_browser: Browser, operator: Member, world: World
) -> None:
    agent = world.agent("acme", "anna", verbs("main", "read"))
    form = {
        "csrf": stale_browser.token(),
        "client": agent.id,
        "grant": "agent:main:claim",
        "audit_reason": "reads along",
    }
    stale_browser.post("/scopes/apply", form)
    reauthenticate(stale_browser, operator)
    stale_browser.send("/scopes/preview")
    assert stale_browser.answer.status_code == 200
    assert stale_browser.page.form("/scopes/apply")["audit_reason"] == "reads along"
    stale_browser.send("/scopes/apply")
    assert stale_browser.answer.headers["Location"] == f"/inboxes/{agent.id}/grants"


@pytest.mark.parametrize(
    "secret",
    [{"public_jwk": '{"kty": "OKP", "d": "hush"}'}, {"secret": "hush"}, {"x": "hush"}],
    ids=str,
)
def test_form_with_possibly_secret_field_is_not_saved(
    stale_browser: Browser, world: World, secret: dict[str, str]
) -> None:
    path = f"/inboxes/{world.agent('acme', 'anna', verbs('main')).id}/credentials/key"
    stale_browser.post(path, {"csrf": stale_browser.token(), **secret})
    assert "kept" not in stale_browser.answer.headers["Location"]
    rows = world.state.database.run(lambda s: s.execute(select(FormDraft.__table__)).all())
    assert rows == []


def test_draft_is_private_and_omits_the_csrf_token(stale_browser: Browser, world: World) -> None:
    stale_browser.send(INVITE, email="new@example.com")
    (row,) = world.state.database.run(lambda s: s.execute(select(FormDraft.__table__)).all())
    assert stale_browser.token().encode() not in row.fields
    path = f"/sign-in/again/kept/{row.draft_id.hex()}"
    assert stale_browser.get(path).status_code == 200
    other = signed_in(world, email="b@example.com", role=Role.TENANT_ADMIN)
    for wrong in (path, "/sign-in/again/kept/x", f"/sign-in/again/kept/{'0' * 32}"):
        assert other.get(wrong).status_code == 404, wrong
    assert stale_browser.post(INVITE, {"email": "c@example.com"}).status_code == 403, (
        "the CSRF token is required"
    )
    assert (
        len(world.state.database.run(lambda s: s.execute(select(FormDraft.__table__)).all())) == 1
    )


def test_form_is_restored_after_oidc_reauthentication(visitor: Visitor, world: World) -> None:
    invited(world)
    visitor.sign_in()
    visitor.get("/account")
    visitor.pass_time(601)
    sent = visitor.post(INVITE, email="new@example.com", role="operator")
    location = sent.headers["Location"]
    visitor.get(location)
    wanted = parse_qs(urlsplit(location).query)["next"][0]
    url = visitor.onward(visitor.post("/sign-in/again/oidc", next=wanted))
    back = visitor.come_back(visitor.provider.approve(url))
    assert back.headers["Location"] == wanted
    assert 'value="new@example.com"' in visitor.get(wanted).text


def test_form_is_restored_after_a_new_oidc_sign_in(visitor: Visitor, world: World) -> None:
    invited(world)
    visitor.sign_in()
    visitor.get("/account")
    visitor.pass_time(3600)
    location = visitor.post("/projects", slug="billing").headers["Location"]
    visitor.get(location)
    wanted = parse_qs(urlsplit(location).query)["next"][0]
    url = visitor.onward(visitor.post("/sign-in/oidc", next=wanted))
    assert visitor.come_back(visitor.provider.approve(url)).headers["Location"] == wanted
    assert 'value="billing"' in visitor.get(wanted).text


def test_every_sudo_form_has_a_label(world: World) -> None:
    sensitive = {
        rule.rule
        for rule in world.app.url_map.iter_rules()
        if rule.endpoint.startswith(CONSOLE)
        and "POST" in (rule.methods or ())
        and (access := find_access(world.app.view_functions[rule.endpoint])) is not None
        and access.permission is not None
        and RULES[access.permission].requires_sudo
    }
    with world.app.app_context():
        labelled = {
            rule.rule
            for rule, _ in list_rules(world, "POST")
            if (form := find_saved_form(placeholder_url(rule))) and form.always
        }
    # A consent is not saved. The admin returns to the page that names the client and its hosts.
    sensitive.remove("/consent/<draft_id>")
    assert labelled == sensitive | OTHER_SAVED_FORMS
