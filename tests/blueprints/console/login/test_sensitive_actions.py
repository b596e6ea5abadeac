"""Test that one confirmation completes the action that its page showed, once, and nothing else."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Any

import pytest
from sqlalchemy import select

from blueprints.api_common.auth import find_access
from blueprints.console.common.saved_forms import find_sensitive_action
from restante.members.drafts import DRAFT_LIFETIME
from restante.models.accounts import Client
from restante.models.auth import Credential
from restante.models.members import FormDraft, Member, Role
from restante.permissions.roles import RULES
from tests.blueprints.console.support.browser import (
    SESSION,
    Browser,
    actions,
    audit_entries,
    make_member,
    signed_in,
)
from tests.blueprints.console.support.passkeys import (
    ORIGIN,
    Authenticator,
    PasskeyForm,
    enrol,
    make_passkey,
    present,
)
from tests.blueprints.console.support.resources import seed_resources
from tests.blueprints.support.all_routes import CONSOLE, list_rules, placeholder_url
from tests.blueprints.support.resources import create_resources
from tests.end_to_end.browser.pages import build_url, pages_of
from tests.end_to_end.browser.passkeys import age_sessions
from tests.support.world import Caller, World, verbs

CONFIRM, INVITE = "/sign-in/again", "/members/invite"
RAW_ID = re.compile(r"[a-z]{2,4}_[0-9a-f]{32}")


@pytest.fixture
def settings() -> dict[str, object]:
    return {"public_url": ORIGIN}


@pytest.fixture
def member(world: World) -> Member:
    return make_member(world, role=Role.TENANT_ADMIN, email="admin@example.com")


@pytest.fixture
def key() -> Authenticator:
    return Authenticator()


@pytest.fixture
def browser(world: World, member: Member, key: Authenticator) -> Browser:
    """Return the browser of an admin who has a passkey, after sudo mode has expired."""
    browser = signed_in(world, member)
    assert enrol(browser, key).status_code == 303
    world.pass_time(601)
    return browser


@pytest.fixture
def thief(world: World, browser: Browser) -> Browser:
    """Return another browser with a copy of the admin's cookie."""
    thief = Browser(world)
    thief.client.set_cookie(SESSION, browser.cookie() or "", domain=thief.host)
    return thief


@pytest.fixture
def agent(world: World) -> Caller:
    return world.agent("acme", "anna", verbs("main", "read"))


def submit(browser: Browser, path: str, **fields: Any) -> str:
    """Submit a form that requires sudo mode, and return the URL of its confirmation page."""
    location = browser.post(path, {"csrf": browser.token(), **fields}).location
    assert location.startswith(CONFIRM)
    return location


def invite(browser: Browser, email: str) -> str:
    return submit(browser, INVITE, email=email, role="tenant_admin")


def confirm(form: PasskeyForm, key: Authenticator) -> int:
    """Use the passkey, follow the redirect, and return the status code."""
    form.submit(key.get(form.fetch_options()))
    return form.browser.follow().status_code


def read_details(browser: Browser) -> dict[str, str]:
    details = browser.page.one("dl", id="action")
    return {dt.text: dd.text for dt, dd in zip(details.all("dt"), details.all("dd"), strict=True)}


def list_invited(world: World) -> list[str]:
    query = select(Member.email).where(Member.email != "admin@example.com")
    return list(world.state.database.run(lambda s: s.scalars(query).all()))


def count_secrets(world: World) -> int:
    return actions(world).count(("credential.create", "done"))


def test_passkey_applies_the_scope_change_that_the_page_shows(
    world: World, member: Member, browser: Browser, key: Authenticator, agent: Caller
) -> None:
    change = {"grant": "agent:main:claim", "previous_grant": "agent:main:read"}
    url = submit(browser, "/scopes/apply", client=agent.id, audit_reason="New job", **change)
    form = PasskeyForm.open(browser, url)
    assert read_details(browser) == {
        "Action": "Change scopes",
        "Agent": "anna",
        "Add": "agent:main:claim",
        "Remove": "agent:main:read",
        "Reason": "New job",
    }
    assert confirm(form, key) == 303
    assert browser.answer.location == f"/inboxes/{agent.id}/grants"
    entry = audit_entries(world)[-1]
    assert (entry.actor_id, entry.target) == (member.public_id, agent.id)
    assert all(text in entry.reason for text in (*change.values(), "New job"))


@pytest.mark.usefixtures("database")
def test_replay_back_and_second_tab_do_not_repeat_the_action(
    world: World, browser: Browser, key: Authenticator, agent: Caller
) -> None:
    path, before = f"/inboxes/{agent.id}/credentials/secret", count_secrets(world)
    url = submit(browser, path, **browser.open_form(path.removesuffix("/secret")))
    first_tab, second_tab = PasskeyForm.open(browser, url), PasskeyForm.open(browser, url)
    assert confirm(first_tab, key) == 303
    result = browser.answer.location
    assert browser.post(path, browser.last_form).location == result
    assert confirm(second_tab, key) == 404
    browser.get(url)
    assert browser.follow().status_code == 404
    assert count_secrets(world) == before + 1


def test_form_that_was_sent_twice_is_completed_once(
    world: World, browser: Browser, key: Authenticator, agent: Caller
) -> None:
    path, before = f"/inboxes/{agent.id}/credentials/secret", count_secrets(world)
    form = browser.open_form(path.removesuffix("/secret")) | {"form_key": "same"}
    tabs = [PasskeyForm.open(browser, submit(browser, path, **form)) for _ in range(2)]
    assert [confirm(tab, key) for tab in tabs] == [303, 404]
    assert count_secrets(world) == before + 1


def test_confirmation_does_not_complete_a_thiefs_form(
    world: World, browser: Browser, thief: Browser, key: Authenticator
) -> None:
    form = PasskeyForm.open(browser, invite(browser, "friend@example.com"))
    link = invite(thief, "thief@example.com")
    stolen = PasskeyForm.open(thief, link).fields
    assert confirm(form, key) == 303
    present(browser, key, CONFIRM)
    browser.get(link)
    assert browser.follow().status_code == 200
    assert read_details(browser)["Email"] == "thief@example.com"
    browser.get(INVITE, query_string=stolen)
    assert thief.post(INVITE, stolen).location.startswith("/sign-in?")
    assert list_invited(world) == ["friend@example.com"]


def test_saved_form_is_not_completed_without_a_valid_passkey(world: World, thief: Browser) -> None:
    link = invite(thief, "thief@example.com")
    form = PasskeyForm.open(thief, link)
    assert thief.post(INVITE, form.fields).location == link
    assert form.submit("{}").status_code == 403
    assert read_details(thief)["Email"] == "thief@example.com"
    assert list_invited(world) == []


def test_failed_attempt_is_audited_even_if_its_draft_is_unknown(
    world: World, thief: Browser
) -> None:
    form = {"csrf": thief.token(), "link": "guess", "next": f"{CONFIRM}/kept/{'0' * 32}"}
    assert thief.post(CONFIRM, form).status_code == 403
    assert audit_entries(world)[-1].outcome == "refused"


def test_confirmed_form_needs_its_csrf_token_url_and_session(
    world: World, member: Member, browser: Browser, key: Authenticator
) -> None:
    fields = PasskeyForm.open(browser, invite(browser, "friend@example.com")).fields
    present(browser, key, CONFIRM)
    assert browser.post(INVITE, fields | {"csrf": "guess"}).status_code == 403
    assert browser.post(INVITE, fields, headers={"Origin": "https://evil.test"}).status_code == 403
    assert browser.post("/services/new", fields).status_code == 404
    other = signed_in(world, member)
    assert other.post(INVITE, fields | {"csrf": other.token()}).status_code == 404
    assert list_invited(world) == []
    assert browser.post(INVITE, fields | {"email": "other@example.com"}).status_code == 303
    assert list_invited(world) == ["friend@example.com"]


def test_expired_form_is_not_completed(world: World, browser: Browser, key: Authenticator) -> None:
    form = PasskeyForm.open(browser, invite(browser, "friend@example.com"))
    for _ in range(2):
        world.pass_time(DRAFT_LIFETIME.total_seconds() / 2 + 1)
        browser.get("/account")  # Keep the session alive.
    assert confirm(form, key) == 404
    assert list_invited(world) == []


def test_action_is_refused_if_its_target_changed_after_the_page_was_shown(
    world: World, member: Member, browser: Browser, key: Authenticator
) -> None:
    path = f"/account/passkeys/{make_passkey(world, member, 'Old phone')}"
    form = PasskeyForm.open(browser, submit(browser, f"{path}/remove"))
    browser.post(f"{path}/rename", {"csrf": browser.token(), "name": "New phone"})
    assert confirm(form, key) == 422
    assert "New phone" in browser.get("/account").text


def test_edit_that_someone_else_made_meanwhile_is_kept(
    world: World, browser: Browser, key: Authenticator
) -> None:
    path = f"/sources/{create_resources(world, 'acme', 'anna').ids.source_id}/edit"
    colleague = signed_in(world, role=Role.TENANT_ADMIN)
    colleague.get(path)
    fields = colleague.page.form(path) | {"csrf": browser.token(), "types": "mine"}
    form = PasskeyForm.open(browser, submit(browser, path, **fields))
    assert colleague.send(path, types="theirs").status_code == 303
    assert confirm(form, key) == 409


def test_page_shows_every_submitted_value_as_text(browser: Browser) -> None:
    name = "<img src=x>\N{RIGHT-TO-LEFT OVERRIDE}" + "x" * 300
    scopes = ["agent:main:publish", "tenant:grants:write"]
    browser.get(submit(browser, "/services/new?name=hidden", name=name, grant=scopes))
    details = read_details(browser)
    assert details["Name"] == "<img src=x>\\u202e" + "x" * 300
    assert details["Scopes"].split() == scopes
    rows = browser.world.state.database.run(lambda s: s.scalars(select(FormDraft.fields)).all())
    assert b"hidden" not in b"".join(rows)


def test_form_with_an_undeclared_field_is_not_saved(browser: Browser) -> None:
    form = PasskeyForm.open(browser, submit(browser, INVITE, email="a@example.com", name="decoy"))
    assert "saved_form" not in form.fields


def test_saved_path_cannot_lead_to_another_action(browser: Browser, thief: Browser) -> None:
    """Browsers read a backslash as a slash, and do not send what follows `#`."""
    thief_form = {"csrf": thief.token(), "audit_reason": "harmless"}
    browser.world.pass_time(3_600)
    path = "/callbacks/..%5Cmembers%5Cinvite%23/suspend"
    link = thief.post(path, thief_form).location.partition("next=")[2]
    member = browser.world.state.database.run(lambda s: s.scalars(select(Member)).one())
    victim = signed_in(browser.world, member)
    victim.get(link)
    assert victim.page.one("main").one("form").attributes["action"] == path


def test_form_with_a_secret_is_named_and_submitted_again(
    world: World, browser: Browser, key: Authenticator, agent: Caller
) -> None:
    page = f"/inboxes/{agent.id}/credentials"
    fields = {"csrf": browser.token(), "public_jwk": "hush"}
    url = browser.post(f"{page}/key", fields, headers={"Referer": ORIGIN + page}).location
    form = PasskeyForm.open(browser, url)
    assert read_details(browser) == {"Action": "Register public key", "Agent": "anna"}
    assert "not saved" in browser.page.text
    assert "hush" not in url + browser.answer.text
    assert confirm(form, key) == 200
    assert "Submit it again" in browser.page.one("div", id="flash").text
    assert browser.page.find_form(f"{page}/key", 0)


def test_page_names_no_target_that_the_member_may_not_see(world: World, member: Member) -> None:
    world.tenant("rival")
    operator = signed_in(world)
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    for visitor in (operator, rival):
        visitor.get(CONFIRM, query_string={"unsaved": f"/members/{member.public_id}/role"})
        assert (visitor.answer.status_code, member.email in visitor.answer.text) == (200, False)


def test_every_route_with_a_sudo_permission_has_a_description(world: World) -> None:
    with world.app.app_context():
        missing = [
            rule.rule
            for rule, _ in list_rules(world, "POST")
            if rule.endpoint.startswith(CONSOLE)
            and (access := find_access(world.app.view_functions[rule.endpoint]))
            and access.permission
            and RULES[access.permission].requires_sudo
            and find_sensitive_action(placeholder_url(rule)) is None
        ]
    assert missing == []


def test_every_form_that_asks_for_confirmation_names_its_action_and_target(
    world: World, member: Member
) -> None:
    """This also finds a view that raises `SudoRequired` although its permission does not."""
    _, ids = seed_resources(world, "acme", "anna", slug="main")
    ids |= {"passkey_id": make_passkey(world, member)}
    admin = signed_in(world, member)
    platform = signed_in(world, make_member(world, None, Role.PLATFORM_ADMIN, "p@example.com"))
    world.pass_time(601)
    login = select(Credential).join(Client, Client.principal_id == Credential.principal_id)
    ids["credential_id"] = world.state.database.run(
        lambda s: s.scalars(login.where(Client.name == "anna")).all()[0].public_id
    )
    named = []
    for rule, _ in list_rules(world, "POST"):
        # A script asks for a passkey's options, and the other routes start or end sessions.
        if not rule.endpoint.startswith(CONSOLE) or re.search(
            "/options$|^/sign-|^/platform/.*/suspend", rule.rule
        ):
            continue
        browser = platform if rule.rule.startswith("/platform") else admin
        response = browser.post(build_url(rule, ids), {"csrf": browser.token()})
        if response.headers.get("Location", "").startswith(CONFIRM):
            assert browser.follow().status_code == 200, rule.rule
            details = read_details(browser)
            assert len(details) > len(rule.arguments - {"draft_id"}), rule.rule
            assert not RAW_ID.search(str(details)), rule.rule
            named.append(details["Action"])
    assert len(named) >= 30, named


def test_revoking_ones_own_passkeys_is_completed(
    world: World, member: Member, browser: Browser, key: Authenticator
) -> None:
    form = PasskeyForm.open(
        browser, submit(browser, f"/members/{member.public_id}/passkeys/revoke")
    )
    assert read_details(browser) == {"Action": "Revoke all passkeys", "Member": member.email}
    assert confirm(form, key) == 303
    assert ("passkey.remove", "done") in actions(world)


def test_erasure_is_started_and_stopped_with_a_confirmation_each(
    world: World, browser: Browser, key: Authenticator, agent: Caller
) -> None:
    browser.get(f"/inboxes/{agent.id}/remove")
    browser.send(f"/inboxes/{agent.id}/remove", typed="anna")
    url = submit(browser, f"/inboxes/{agent.id}/erase", typed="anna", audit_reason="Asked for")
    assert confirm(PasskeyForm.open(browser, url), key) == 303
    job_url = browser.answer.location
    age_sessions(world.state.database, timedelta(minutes=11))
    form = PasskeyForm.open(browser, submit(browser, f"{job_url}/cancel"))
    assert read_details(browser)["Agent"] == "anna"
    assert confirm(form, key) == 303


def test_every_sensitive_form_declares_its_fields(world: World, member: Member) -> None:
    _, ids = seed_resources(world, "acme", "anna", slug="main")
    admin, forms = signed_in(world, member), []
    for path in (*pages_of(world.app, Role.TENANT_ADMIN, ids), "/sources/new?scheme=hmac"):
        if admin.get(path).status_code == 200 and admin.answer.mimetype == "text/html":
            forms += admin.page.all("form", method="post")
    with world.app.app_context():
        for form in forms:
            path = form.attributes.get("action", "/").partition("?")[0]
            if (action := find_sensitive_action(path)) and path != "/account/passkeys/new":
                controls = [c for c in form if c.tag in ("input", "textarea", "select", "button")]
                names = {c.attributes["name"] for c in controls if "name" in c.attributes}
                assert action.confidential or action.can_save(names - {"csrf"}), (path, names)
