"""Test passkeys and recovery links, including attacks on them."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from sqlalchemy import update

from restante.members.accounts import deactivate_member, get_member, reactivate_member
from restante.members.passkeys import MAX_PASSKEYS, PasskeyFailure, list_passkeys
from restante.models.accounts import Tenant
from restante.models.members import Member, Passkey, Role
from tests.blueprints.console.support.browser import (
    Browser,
    actions,
    audit_entries,
    make_member,
    signed_in,
)
from tests.blueprints.console.support.passkeys import (
    ORIGIN,
    PRESENT,
    VERIFIED,
    Authenticator,
    PasskeyForm,
    enrol,
    make_passkey,
    present,
)
from tests.support.databases.markers import dump_tables
from tests.support.jobs import make_job
from tests.support.world import World

NEW, CONFIRM = "/account/passkeys/new", "/sign-in/again"
FORGERIES: list[dict[str, Any]] = [
    {"origin": "https://evil.example"},
    {"origin": "http://localhost:8001"},
    {"rp_id": "evil.example"},
    {"flags": PRESENT},
    {"flags": VERIFIED},
    {"cross_origin": True},
]


@pytest.fixture
def settings() -> dict[str, object]:
    return {"public_url": ORIGIN}


@pytest.fixture
def admin(world: World) -> Member:
    return make_member(world, role=Role.TENANT_ADMIN, email="admin@example.com")


@pytest.fixture
def browser(world: World, admin: Member) -> Browser:
    return signed_in(world, admin)


@pytest.fixture
def key(browser: Browser) -> Authenticator:
    """Return the admin's passkey."""
    authenticator = Authenticator()
    assert enrol(browser, authenticator, name="Laptop").status_code == 303
    return authenticator


def stored(world: World, owner: Member) -> list[Passkey]:
    return world.state.database.run(lambda s: list_passkeys(s, owner))


def refusal(browser: Browser) -> str:
    """Return the audited reason why the browser's last request was refused."""
    assert browser.answer.status_code in (403, 422)
    assert browser.page.one("p", id="passkey-error").text
    entry = audit_entries(browser.world)[-1]
    assert entry.outcome == "refused"
    return str(entry.reason)


def add_member(world: World, **details: Any) -> tuple[Member, Browser, Authenticator]:
    member, authenticator = make_member(world, **details), Authenticator()
    browser = signed_in(world, member)
    assert enrol(browser, authenticator).status_code == 303
    return member, browser, authenticator


def test_first_link_leads_to_enrolment_which_can_be_postponed(world: World, admin: Member) -> None:
    browser = Browser(world)
    browser.get("/sign-in?next=/members")
    assert browser.signs_in(admin).headers["Location"] == f"{NEW}?next=/members"
    browser.follow()
    assert browser.page.one("a", href="/members").text == "Not now"
    assert "You have no passkey" in browser.get("/members").text
    assert enrol(browser, Authenticator(), next="/members").headers["Location"] == "/members"
    assert "You have no passkey" not in browser.get("/members").text
    assert browser.signs_in(admin).headers["Location"] == "/overview"


def test_options_require_a_discoverable_and_verified_passkey(
    browser: Browser, key: Authenticator
) -> None:
    options = PasskeyForm.open(browser, NEW).fetch_options()
    selection = options["authenticatorSelection"]
    assert (selection["residentKey"], selection["userVerification"]) == ("required", "required")
    assert (options["rp"]["id"], options["user"]["name"]) == (
        "localhost",
        "admin@example.com (acme)",
    )
    assert len(options["excludeCredentials"]) == 1


def test_sign_in_replaces_the_previous_session(
    world: World, browser: Browser, key: Authenticator
) -> None:
    previous = browser.cookie()
    form = PasskeyForm.open(browser, "/sign-in")
    response = form.submit(key.get(form.fetch_options()), next="/members")
    assert response.headers["Location"] == "/members"
    assert browser.cookie() != previous
    assert actions(world)[-2:] == [("session.end", "done"), ("session.begin", "done")]
    assert audit_entries(world)[-1].reason == "passkey"
    assert "Last used" in browser.get("/account").text


def test_same_email_has_a_separate_passkey_in_each_tenant(world: World, key: Authenticator) -> None:
    world.tenant("rival")
    email = "admin@example.com"
    _, _, rival_key = add_member(world, tenant="rival", email=email)
    _, _, platform_key = add_member(world, tenant=None, role=Role.PLATFORM_ADMIN, email=email)
    for authenticator, name in (
        (key, "acme"),
        (rival_key, "rival"),
        (platform_key, "the platform"),
    ):
        browser = Browser(world)
        present(browser, authenticator)
        browser.get("/sign-in/which")
        assert f"access only to {name}" in browser.page.text


def test_confirmation_completes_the_saved_form(
    world: World, browser: Browser, key: Authenticator
) -> None:
    browser.get("/members/invite")
    previous = browser.cookie()
    world.pass_time(601)
    location = browser.send("/members/invite", email="new@example.com").headers["Location"]
    present(browser, key, location)
    assert browser.cookie() != previous
    browser.follow()
    browser.follow()
    assert browser.heading == "Invitation for new@example.com"


def test_saved_form_resumes_after_an_idle_hour(
    world: World, browser: Browser, key: Authenticator
) -> None:
    browser.get("/members/invite")
    world.pass_time(3600)
    make_job("cleanup", world.state.database).run_once()
    location = browser.send("/members/invite", email="new@example.com").headers["Location"]
    present(browser, key, location)
    browser.follow()
    assert "new@example.com" in browser.page.one("dl", id="action").text


def test_live_refresh_of_an_expired_session_remembers_the_page(
    world: World, browser: Browser
) -> None:
    world.pass_time(3600)
    headers = {"HX-Request": "true", "HX-Trigger": "poll", "Referer": f"{ORIGIN}/members"}
    response = browser.get("/members", headers=headers)
    assert response.headers["HX-Redirect"] == "/sign-in?next=/members"


def test_forged_responses_are_refused(
    world: World, admin: Member, browser: Browser, key: Authenticator
) -> None:
    for forgery in FORGERIES:
        enrol(browser, Authenticator(**forgery))
        assert refusal(browser) == PasskeyFailure.INVALID, forgery
    assert len(stored(world, admin)) == 1
    other_key = {"key": Ed25519PrivateKey.generate()}
    for forgery in (*FORGERIES, other_key, {"user_handle": None}, {"user_handle": "AAAA"}):
        visitor = Browser(world)
        present(visitor, replace(key, **forgery))
        assert refusal(visitor) == PasskeyFailure.INVALID, forgery
        assert visitor.cookie() is None


def test_malformed_responses_are_refused(
    world: World, browser: Browser, key: Authenticator
) -> None:
    for page, answer in ((NEW, Authenticator().create), ("/sign-in", key.get)):
        form = PasskeyForm.open(browser, page)
        valid = json.loads(answer(form.fetch_options()))
        texts = ["", "\0", "null", "[" * 3000, '{"id": "\\ud800"}', json.dumps(valid | {"id": 1})]
        texts += [
            json.dumps(valid | {"response": valid["response"] | {name: value}})
            for name in valid["response"]
            for value in ("W10", "_w", "é", None)
        ]
        for number, text in enumerate(texts):
            browser.address = f"192.0.2.{number}"
            form.submit(text)
            assert refusal(browser), text


def test_challenge_works_once(world: World, key: Authenticator) -> None:
    visitor = Browser(world)
    form = PasskeyForm.open(visitor, "/sign-in")
    credential = key.get(form.fetch_options())
    assert form.submit(credential).status_code == 303
    PasskeyForm.open(visitor, "/sign-in").submit(credential)
    assert refusal(visitor) == PasskeyFailure.CHALLENGE


def test_challenge_is_bound_to_its_browser_purpose_and_time(
    world: World, browser: Browser, key: Authenticator
) -> None:
    victim, attacker = (PasskeyForm.open(Browser(world), "/sign-in") for _ in range(2))
    credential = key.get(victim.fetch_options())
    attacker.submit(credential)
    assert refusal(attacker.browser) == PasskeyFailure.CHALLENGE
    registration = PasskeyForm.open(browser, NEW).fetch_options()
    PasskeyForm.open(browser, CONFIRM).submit(key.get(registration))
    assert refusal(browser) == PasskeyFailure.CHALLENGE
    world.pass_time(301)
    victim.submit(credential)
    assert refusal(victim.browser) == PasskeyFailure.CHALLENGE


def test_anonymous_challenges_store_nothing(world: World) -> None:
    before = dump_tables(world.state.database)
    form = PasskeyForm.open(Browser(world), "/sign-in")
    assert form.fetch_options()["challenge"] != form.fetch_options()["challenge"]
    assert dump_tables(world.state.database) == before


def test_counter_must_increase_once_it_is_in_use(world: World, key: Authenticator) -> None:
    browser = Browser(world)
    for count in (0, 0, 5):
        assert present(browser, replace(key, sign_count=count)).status_code == 303
    for count in (5, 4, 0):
        present(browser, replace(key, sign_count=count))
        assert refusal(browser) == PasskeyFailure.COUNTER


def test_another_members_passkey_does_not_confirm(
    world: World, browser: Browser, key: Authenticator
) -> None:
    _, _, other_key = add_member(world)
    world.pass_time(601)
    present(browser, other_key, CONFIRM)
    assert refusal(browser) == PasskeyFailure.OTHER_MEMBER
    assert browser.get("/members/invite").status_code == 303


def test_failed_sign_ins_are_rate_limited(world: World, key: Authenticator) -> None:
    form = PasskeyForm.open(Browser(world), "/sign-in")
    assert {form.submit("{}").status_code for _ in range(20)} == {403}
    assert form.submit("{}").status_code == 429
    assert form.submit(key.get(form.fetch_options())).status_code == 303


def test_disabled_member_and_suspended_tenant_cannot_sign_in(
    world: World, admin: Member, key: Authenticator
) -> None:
    run, visitor = world.state.database.run, Browser(world)
    run(lambda s: deactivate_member(s, admin.tenant_id, admin.id))
    present(visitor, key)
    assert refusal(visitor) == PasskeyFailure.LOCKED_OUT
    run(lambda s: reactivate_member(s, get_member(s, admin.id)))
    assert present(visitor, key).status_code == 303
    run(lambda s: s.execute(update(Tenant).values(status="suspended")))
    world.state.audit_repeats.end_window(world.state.database)
    present(visitor, key)
    assert refusal(visitor) == PasskeyFailure.LOCKED_OUT


def test_stolen_session_cannot_add_or_remove_passkeys(
    world: World, admin: Member, browser: Browser, key: Authenticator
) -> None:
    before = [(p.public_id, p.name, p.sign_count, p.used_at) for p in stored(world, admin)]
    world.pass_time(500)
    form = PasskeyForm.open(browser, NEW)
    credential = Authenticator().create(form.fetch_options())
    world.pass_time(101)
    for response in (
        form.submit(credential),
        browser.get(NEW),
        browser.post(form.options_url, form.fields),
        browser.post(f"/account/passkeys/{before[0][0]}/remove", form.fields),
        browser.post(f"/members/{admin.public_id}/passkeys/revoke", form.fields),
        browser.post(f"/members/{admin.public_id}/recovery", form.fields),
    ):
        assert response.headers["Location"].startswith(CONFIRM)
    assert [(p.public_id, p.name, p.sign_count, p.used_at) for p in stored(world, admin)] == before


def test_duplicate_oversized_and_surplus_passkeys_are_refused(
    world: World, admin: Member, browser: Browser
) -> None:
    _, _, other_key = add_member(world)
    enrol(browser, Authenticator(credential_id=other_key.credential_id))
    assert refusal(browser) == PasskeyFailure.DUPLICATE
    enrol(browser, Authenticator(credential_id=bytes(1024)))
    assert refusal(browser) == PasskeyFailure.INVALID
    form = PasskeyForm.open(browser, NEW)
    for _ in range(MAX_PASSKEYS):
        make_passkey(world, admin)
    assert "up to 20 passkeys" in form.submit(Authenticator().create(form.fetch_options())).text
    assert len(stored(world, admin)) == MAX_PASSKEYS


def test_passkey_can_be_renamed_and_removed(
    world: World, admin: Member, browser: Browser, key: Authenticator
) -> None:
    passkey_id = stored(world, admin)[0].public_id
    path = f"/account/passkeys/{passkey_id}"
    browser.get(f"/account?rename={passkey_id}")
    for name in (" ", "a\0b", "x" * 65):
        assert browser.send(f"{path}/rename", name=name).status_code == 422
        assert "The name must be 1 to 64 printable characters." in browser.page.text
    browser.send(f"{path}/rename", name="<b>Phone</b>")
    browser.follow()
    assert "<b>Phone</b>" in browser.page.text
    browser.send(f"{path}/remove")
    assert [action for action, _ in actions(world)[-2:]] == ["passkey.rename", "passkey.remove"]
    present(browser, key)
    assert refusal(browser) == PasskeyFailure.UNKNOWN


def create_recovery_link(browser: Browser, member: Member) -> str:
    browser.get(f"/members/{member.public_id}")
    browser.submit(f"/members/{member.public_id}/recovery")
    return browser.page.one("p", id="link").text.removeprefix(ORIGIN)


def test_using_a_recovery_link_ends_passkeys_and_sessions(world: World, browser: Browser) -> None:
    world.tenant("rival")
    member, old_browser, old_key = add_member(world)
    namesake, _, _ = add_member(world, tenant="rival")
    replaced, link = create_recovery_link(browser, member), create_recovery_link(browser, member)
    assert (audit_entries(world)[-1].action, audit_entries(world)[-1].reason) == (
        "link.create",
        "recovery",
    )
    old_browser.post(CONFIRM, {"csrf": old_browser.token(), "link": link})
    assert old_browser.answer.status_code == 403, "a recovery link does not re-authenticate"
    visitor = Browser(world)
    assert visitor.get(replaced).status_code == 404
    assert "removes all passkeys" in visitor.get(link).text
    assert stored(world, member), "a GET changes nothing"
    token = visitor.page.one("input", name="csrf").attributes["value"]
    assert visitor.post(link, {"csrf": token}).headers["Location"].startswith(NEW)
    assert old_browser.get("/account").status_code == 303
    present(old_browser, old_key)
    assert refusal(old_browser) == PasskeyFailure.UNKNOWN
    assert stored(world, namesake)
    assert enrol(visitor, Authenticator()).status_code == 303
    assert visitor.get(link).status_code == 410


def test_recovery_link_is_shown_once_and_expires(world: World, browser: Browser) -> None:
    member, _, _ = add_member(world)
    path = f"/members/{member.public_id}/recovery"
    browser.get(f"/members/{member.public_id}")
    form = browser.page.form(path)
    location = browser.post(path, form).location
    browser.follow()
    link = browser.page.one("p", id="link").text.removeprefix(ORIGIN)
    assert "no longer shown" in browser.get(location).text
    assert link not in browser.answer.text
    assert Browser(world).get(link).status_code == 200
    world.pass_time(3601)
    assert Browser(world).get(link).status_code == 410


@pytest.mark.parametrize("action", ["disable", "role"])
def test_links_end_with_their_creators_access(world: World, browser: Browser, action: str) -> None:
    member, _, _ = add_member(world)
    creator = make_member(world, role=Role.TENANT_ADMIN, email="former-admin@example.com")
    creator_browser, visitor = signed_in(world, creator), Browser(world)
    creator_browser.get("/members/invite")
    creator_browser.submit("/members/invite", email="new@example.com", role="tenant_admin")
    invitation = creator_browser.page.one("p", id="link").text.removeprefix(ORIGIN)
    links = (invitation, create_recovery_link(creator_browser, member))
    assert [visitor.get(link).status_code for link in links] == [200, 200]
    token = visitor.page.one("input", name="csrf").attributes["value"]
    form = browser.open_form(f"/members/{creator.public_id}") | {"role": "operator"}
    assert browser.post(f"/members/{creator.public_id}/{action}", form).status_code == 303
    assert [visitor.post(link, {"csrf": token}).status_code for link in links] == [410, 410]
    assert stored(world, member)


def test_no_recovery_link_for_platform_admins_or_disabled_members(
    world: World, browser: Browser
) -> None:
    platform_admin = make_member(world, None, Role.PLATFORM_ADMIN)
    disabled, form = make_member(world), {"csrf": browser.token()}
    browser.post(f"/members/{disabled.public_id}/disable", form)
    for target, status in ((platform_admin, 404), (disabled, 409)):
        assert browser.post(f"/members/{target.public_id}/recovery", form).status_code == status


def test_admin_revokes_and_disables_without_confirming(world: World, browser: Browser) -> None:
    member, member_browser, _ = add_member(world)
    world.pass_time(601)
    path = f"/members/{member.public_id}"
    for action in ("passkeys/revoke", "sessions/end", "logins/revoke", "disable"):
        response = browser.post(f"{path}/{action}", {"csrf": browser.token()})
        assert response.headers["Location"] == path
        assert member_browser.get("/account").status_code == 303
    assert stored(world, member) == []


def test_sign_in_ignores_the_return_address_of_another_tab(
    browser: Browser, key: Authenticator
) -> None:
    browser.get("/sign-in?next=/members")
    assert present(browser, key).headers["Location"] == "/overview"


def test_each_tab_reaches_its_own_page(world: World, key: Authenticator) -> None:
    visitor = Browser(world)
    forms = {
        path: PasskeyForm.open(visitor, f"/sign-in?next={path}") for path in ("/account", "/events")
    }
    for path, form in forms.items():
        assert form.submit(key.get(form.fetch_options())).location == path


def test_link_to_a_question_leads_through_a_sign_in(world: World, admin: Member) -> None:
    link, browser, key = f"/questions/evt_{'0' * 32}", Browser(world), Authenticator()
    browser.get(sign_in := browser.get(link).headers["Location"])
    assert browser.signs_in(admin).headers["Location"] == f"{NEW}?next={link}"
    assert enrol(browser, key, next=link).headers["Location"] == link
    assert present(Browser(world), key, sign_in).headers["Location"] == link


def test_enrolment_rejects_the_challenge_of_another_browser(
    world: World, admin: Member, browser: Browser
) -> None:
    options = PasskeyForm.open(signed_in(world, admin), NEW).fetch_options()
    PasskeyForm.open(browser, NEW).submit(Authenticator().create(options))
    assert refusal(browser) == PasskeyFailure.CHALLENGE
    assert stored(world, admin) == []


def test_confirmation_is_skipped_only_after_a_recent_sign_in(
    world: World, browser: Browser, key: Authenticator
) -> None:
    world.pass_time(1_200)
    assert browser.get(f"{CONFIRM}?next=/members").status_code == 200
    present(browser, key, CONFIRM)
    assert browser.get(f"{CONFIRM}?next=/members").headers["Location"] == "/members"
