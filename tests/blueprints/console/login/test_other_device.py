"""Test "Sign in on another device"."""

from __future__ import annotations

import pytest

from restante.members.accounts import change_role, deactivate_member
from restante.members.sessions import list_sessions, revoke_all_sessions, revoke_session
from restante.models.members import Member, Role
from tests.blueprints.console.support.browser import (
    Browser,
    audit_entries,
    make_member,
    signed_in,
)
from tests.blueprints.console.support.passkeys import ORIGIN, Authenticator, enrol, present
from tests.support.world import World

pytestmark = pytest.mark.usefixtures("stopped_clock")

CREATE, CONFIRM = "/account/device-link", "/sign-in/again"
REVOCATIONS = {
    "disabled": lambda s, who: deactivate_member(s, who.tenant_id, who.id),
    "new role": lambda s, who: change_role(s, who, Role.TENANT_ADMIN),
    "all sessions": revoke_all_sessions,
    "one session": lambda s, who: revoke_session(s, who, list_sessions(s, who.id)[0].public_id),
}


@pytest.fixture
def settings() -> dict[str, object]:
    return {"public_url": ORIGIN}


@pytest.fixture
def member(world: World) -> Member:
    return make_member(world)


@pytest.fixture
def laptop(world: World, member: Member) -> Browser:
    return signed_in(world, member)


def show_link(browser: Browser) -> str:
    browser.get("/account")
    browser.submit(CREATE)
    return browser.page.one("code", id="link").text.removeprefix(ORIGIN)


def scan(world: World, link: str) -> Browser:
    phone = Browser(world)
    phone.get(link)
    phone.post(link, {"csrf": phone.page.one("input", name="csrf").attributes["value"]})
    return phone


def test_phone_adds_a_passkey_and_returns_the_next_day(world: World, laptop: Browser) -> None:
    laptop_key, phone_key = Authenticator(), Authenticator()
    enrol(laptop, laptop_key)
    world.pass_time(599)
    link = show_link(laptop)
    assert audit_entries(world)[-1].reason == "another device"
    assert link not in laptop.get("/account?new=link").text
    assert Browser(world).get(link).status_code == 200  # A link preview.
    world.pass_time(299)
    phone = scan(world, link)
    phone.follow()
    assert phone.heading == "Create a passkey"
    enrol(phone, phone_key, name="Phone")
    assert Browser(world).get(link).status_code == 410
    assert laptop.get("/account").status_code == 200
    world.pass_time(86_400)
    assert present(phone, phone_key).status_code == present(laptop, laptop_key).status_code == 303


def test_link_ends_when_replaced_expired_or_signed_out(world: World, laptop: Browser) -> None:
    first, second = show_link(laptop), show_link(laptop)
    assert Browser(world).get(first).status_code == 404
    world.pass_time(300)
    assert Browser(world).get(second).status_code == 410
    third = show_link(laptop)
    laptop.send("/sign-out")
    assert Browser(world).get(third).status_code == 404


@pytest.mark.parametrize("name", REVOCATIONS)
def test_revocation_ends_the_link(world: World, member: Member, laptop: Browser, name: str) -> None:
    link = show_link(laptop)
    world.state.database.run(lambda s: REVOCATIONS[name](s, member))
    assert Browser(world).get(link).status_code == 404


def test_links_cannot_prolong_a_session(world: World, laptop: Browser) -> None:
    enrol(laptop, key := Authenticator())
    link = show_link(laptop)
    assert laptop.post(CONFIRM, {"csrf": laptop.token(), "link": link}).status_code == 403
    phone = scan(world, link)
    confirmation = phone.post(CREATE, {"csrf": phone.token()}).location
    assert confirmation.startswith(CONFIRM)
    present(phone, key, confirmation)
    phone.follow()
    phone.follow()
    assert phone.page.one("code", id="link").text
    world.pass_time(601)
    assert laptop.post(CREATE, {"csrf": laptop.token()}).location.startswith(CONFIRM)
