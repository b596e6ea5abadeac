"""Test submitting a form twice, and reopening the address that it was sent to."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import pytest

from restante.members.links import create_link
from restante.models.members import LinkPurpose, Role
from tests.blueprints.console.support.browser import (
    SESSION,
    Browser,
    actions,
    make_member,
    signed_in,
)
from tests.blueprints.console.support.resources import seed_resources
from tests.blueprints.support.all_routes import list_rules
from tests.end_to_end.browser.pages import build_url
from tests.support.world import Caller, World


def drop_response(browser: Browser, action: str, form: dict[str, str]) -> None:
    """Submit a form, and ignore the response with its cookies, as a second click does."""
    twin = Browser(browser.world)
    for name in (SESSION, "restante-visitor-8000"):
        if value := browser.cookie(name):
            twin.client.set_cookie(name, value, domain=browser.host)
    twin.post(action, form)
    twin.follow()
    twin.follow()


def test_repeated_confirmation_acts_once_and_keeps_the_session(world: World) -> None:
    member = make_member(world, role=Role.TENANT_ADMIN)
    browser = signed_in(world, member)
    browser.get("/members/invite")
    world.pass_time(700)
    browser.submit("/members/invite", email="new@example.com")
    link = world.state.database.run(lambda s: create_link(s, member, LinkPurpose.SIGN_IN))
    form = browser.page.form("/sign-in/again") | {"link": link}
    drop_response(browser, "/sign-in/again", form)
    browser.post("/sign-in/again", form)
    browser.follow()
    browser.follow()
    assert browser.heading == "Invitation for new@example.com"
    assert actions(world).count(("member.invite", "done")) == 2  # The first is the admin.


def test_old_cookie_alone_does_not_get_the_confirmed_session(world: World) -> None:
    member = make_member(world, role=Role.TENANT_ADMIN)
    browser = signed_in(world, member)
    browser.get("/sign-in/again?with=link")
    link = world.state.database.run(lambda s: create_link(s, member, LinkPurpose.SIGN_IN))
    form = browser.page.form("/sign-in/again") | {"link": link}
    drop_response(browser, "/sign-in/again", form)
    for wrong in ({"link": ""}, {"form_key": "other"}, {"csrf": "other"}):
        assert SESSION not in str(browser.post("/sign-in/again", form | wrong).headers)
    world.pass_time(61)
    assert SESSION not in str(browser.post("/sign-in/again", form).headers)


def test_repeated_sign_in_link_signs_in(world: World) -> None:
    member, browser = make_member(world), Browser(world)
    link = world.state.database.run(lambda s: create_link(s, member, LinkPurpose.SIGN_IN))
    browser.get(f"/sign-in/{link}")
    form = {one.attributes["name"]: one.attributes["value"] for one in browser.page.all("input")}
    drop_response(browser, f"/sign-in/{link}", form)
    assert browser.post(f"/sign-in/{link}", form).status_code == 303
    assert browser.get("/account").status_code == 200
    stranger = Browser(world)
    stranger.get("/sign-in")
    assert stranger.post(f"/sign-in/{link}", form).status_code == 403


@pytest.mark.usefixtures("database", "alice")
@pytest.mark.parametrize("seconds", [0, 61])
def test_repeated_form_shows_its_secret_for_a_minute(
    world: World, admin: Browser, seconds: int
) -> None:
    admin.get("/sources/new")
    typed = {"name": "hub", "scheme": "github", "project": "main", "recipients": "alice"}
    form = admin.page.form("/sources/new") | typed
    drop_response(admin, "/sources/new", form)
    world.pass_time(seconds)
    admin.post("/sources/new", form)
    admin.follow()
    assert ("no longer shown" not in admin.page.text) == (seconds < 60)
    assert actions(world).count(("source.create", "done")) == 1


def test_reloading_a_new_invitation_link_keeps_it_valid(world: World, admin: Browser) -> None:
    page = f"/members/{make_member(world, email='new@example.com').public_id}"
    admin.get(page)
    admin.submit(f"{page}/invitation")
    link, shown = admin.page.one("p", id="link").text, admin.answer.request
    admin.ask(shown.method, shown.full_path, data=admin.last_form)
    assert Browser(world).get(urlsplit(link).path).status_code == 200


@pytest.mark.all_databases
@pytest.mark.usefixtures("database")
@pytest.mark.parametrize("path", ["/services/new", "/events/cancel"])
def test_simultaneous_submissions_act_once(
    world: World, admin: Browser, alice: Caller, path: str
) -> None:
    """The second view has its own transactions."""
    alice.publish(alice)
    admin.get(f"{path}?recipient=alice")
    form = admin.page.form(path) | (
        {"name": "erp", "grant": "agent:main:publish"} if "new" in path else {}
    )
    before, cookie = len(actions(world)), admin.cookie()

    def submit(_: int) -> str:
        twin = Browser(world)
        twin.client.set_cookie(SESSION, cookie, domain=admin.host)
        return twin.post(path, form).location

    with ThreadPoolExecutor(4) as pool:
        (location,) = set(pool.map(submit, range(4)))
    assert admin.get(location).status_code == 200
    new = actions(world)[before:]
    assert len(new) == len(set(new))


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
