"""Test that form input, except secrets, survives reauthentication."""

from __future__ import annotations

from urllib.parse import parse_qs, urlsplit

import pytest
from sqlalchemy import select

from restante.models.members import FormDraft, Member, Role
from tests.blueprints.console.support.browser import (
    Browser,
    actions,
    make_member,
    reauthenticate,
    signed_in,
)
from tests.blueprints.console.support.html import parse
from tests.blueprints.console.support.oidc_visitor import Visitor, invited
from tests.blueprints.support.resources import create_resources
from tests.support.world import World, verbs

INVITE = "/members/invite"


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


def test_link_completes_the_saved_form(
    stale_browser: Browser, operator: Member, world: World
) -> None:
    stale_browser.send(INVITE, email="new@example.com", role="tenant_admin")
    location = stale_browser.answer.headers["Location"]
    assert location.startswith("/sign-in/again?next=/sign-in/again/kept/")
    assert "example" not in location
    assert ("member.invite", "done") not in actions(world)[-1:], "the action has not run yet"
    reauthenticate(stale_browser, operator)
    stale_browser.follow()
    assert stale_browser.heading == "Invitation for new@example.com"


def test_confirmation_shows_the_reason_and_offers_cancel(
    stale_browser: Browser, world: World
) -> None:
    path = f"/callbacks/{create_resources(world, 'acme', 'anna').ids.callback_id}/approve"
    base = world.state.settings.public_url
    form = {"csrf": stale_browser.token(), "audit_reason": "agreed & <checked>"}
    stale_browser.post(path, form, headers={"Referer": f"{base}/members"})
    stale_browser.follow()
    assert "Your form is saved for 30 minutes" in stale_browser.page.text
    assert "agreed & <checked>" in stale_browser.page.one("dl", id="action").text
    assert stale_browser.page.one("a", href="/members").text == "Cancel"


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
    page = parse(visitor.get(wanted).text)
    assert "new@example.com" in page.one("dl", id="action").text
    assert actions(world)[-1] == ("session.sudo", "done"), (
        "the provider's redirect completes nothing"
    )
    confirmation = page.form(INVITE)["saved_form"]
    assert (
        "Invitation for" in visitor.get(visitor.post(INVITE, saved_form=confirmation).location).text
    )
    assert visitor.post(INVITE, saved_form=confirmation).status_code == 404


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
