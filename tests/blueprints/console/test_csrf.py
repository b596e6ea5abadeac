"""Test CSRF protection and redirects after sign-in."""

from __future__ import annotations

from urllib.parse import urlsplit

import pytest

from blueprints.api_common.auth import find_access
from blueprints.console.common.cookies import csrf_token
from restante.members.links import create_link
from restante.models.members import LinkPurpose, Role
from restante.permissions.roles import role_allows
from tests.blueprints.console.support.browser import (
    Browser,
    actions,
    audit_entries,
    make_member,
    signed_in,
)
from tests.blueprints.console.support.logins import device
from tests.blueprints.support.all_routes import CONSOLE, list_rules, placeholder_url
from tests.support.databases.markers import dump_tables
from tests.support.world import World, verbs

UNSAFE = ("POST", "PUT", "PATCH", "DELETE")


def test_htmx_request_needs_a_csrf_token(world: World) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    waiting = device(world, world.agent("acme", "a", verbs("main")).id)
    before = dump_tables(world.state.database, "audit_entry", "audit_chain")
    form = {"user_code": waiting.user_code, "same": "yes"}
    response = browser.post("/device/approve", form, headers={"HX-Request": "true"})
    assert (response.status_code, response.mimetype) == (403, "text/html")
    assert dump_tables(world.state.database, "audit_entry", "audit_chain") == before
    assert actions(world)[-1] == ("request.refuse", "refused")


def test_csrf_token_is_bound_to_one_session(world: World) -> None:
    """Tokens of other members, other browsers and ended sessions are rejected."""
    who = make_member(world)
    mine, other = signed_in(world, who), signed_in(world, email="b@example.com")
    old = mine.token()
    mine.post("/sign-out", {"csrf": old})
    mine.signs_in(who)
    for token in (other.token(), signed_in(world, who).token(), old, "", "é" * 64):
        response = mine.post("/sign-out", {"csrf": token})
        assert response.status_code == 403, token
    assert mine.get("/account").status_code == 200
    assert mine.post("/sign-out", {"csrf": mine.token()}).status_code == 303


@pytest.mark.parametrize("idle_seconds", [0, 3600])
def test_form_still_works_after_its_member_signs_in_again(world: World, idle_seconds: int) -> None:
    member = make_member(world)
    browser = signed_in(world, member)
    form, old_cookie = {"csrf": browser.token()}, browser.cookie("restante-session-8000")
    world.pass_time(idle_seconds)
    browser.signs_in(member)
    assert browser.cookie("restante-session-8000") != old_cookie
    assert browser.post("/sign-out", form).status_code == 303


def test_form_is_refused_after_another_member_signs_in(world: World) -> None:
    member = make_member(world)
    browser = signed_in(world, member)
    form = {"csrf": browser.token()}
    for next_member in (make_member(world, email="b@example.com"), member):
        browser.signs_in(next_member)
        assert browser.post("/sign-out", form).status_code == 403


def test_planted_cookie_does_not_choose_the_csrf_token(world: World) -> None:
    member, browser = make_member(world), Browser(world)
    planted = f"rsts_unknown.chosen.{member.public_id}"
    browser.client.set_cookie("restante-session-8000", planted, domain="127.0.0.1")
    browser.signs_in(member)
    assert browser.post("/sign-out", {"csrf": csrf_token(planted)}).status_code == 403


def test_pre_login_token_is_invalid_after_sign_in(world: World) -> None:
    who = make_member(world)
    secret = world.state.database.run(lambda s: create_link(s, who, LinkPurpose.SIGN_IN))
    browser = Browser(world)
    browser.get(f"/sign-in/{secret}")
    token = browser.page.one("input", name="csrf").attributes["value"]
    assert browser.post(f"/sign-in/{secret}", {"csrf": token}).status_code == 303
    assert browser.post("/sign-out", {"csrf": token}).status_code == 403


@pytest.mark.slow
def test_every_unsafe_route_requires_a_token(world: World) -> None:
    """Console routes need a CSRF token. Other routes ignore cookies and need their own credentials."""
    browser = signed_in(world)
    tried = 0
    for rule, method in list_rules(world, *UNSAFE):
        access = find_access(world.app.view_functions[rule.endpoint])
        before = dump_tables(world.state.database, "audit_entry", "audit_chain", "failed_attempt")
        response = browser.ask(method, placeholder_url(rule))
        if rule.endpoint.startswith(CONSOLE):
            # This route returns 404 without an identity provider.
            expected = {404} if rule.rule == "/sign-in/oidc" else {403}
        elif rule.rule in ("/in/<source_id>", "/a2a/<agent_id>"):
            expected = {404}  # These routes ask for credentials only if their target exists.
        else:
            assert access is not None
            expected = {400, 401, 405} if access.public_reason else {401}
        assert response.status_code in expected, (method, rule.rule)
        assert (
            dump_tables(world.state.database, "audit_entry", "audit_chain", "failed_attempt")
            == before
        ), rule.rule
        tried += rule.endpoint.startswith(CONSOLE)
    assert tried >= 7


@pytest.mark.parametrize(
    "headers",
    [
        {"Origin": "https://evil.example"},
        {"Origin": "null"},
        {"Sec-Fetch-Site": "cross-site"},
        {"Sec-Fetch-Site": "same-site"},
        {"Sec-Fetch-Site": "none"},
    ],
    ids=str,
)
def test_cross_site_form_is_refused_despite_valid_token(
    world: World, headers: dict[str, str]
) -> None:
    browser = signed_in(world)
    good = {"csrf": browser.token()}
    assert browser.post("/sign-out", good, headers=headers).status_code == 403
    assert browser.get("/account").status_code == 200
    own = {"Origin": world.state.settings.public_url, "Sec-Fetch-Site": "same-origin"}
    assert browser.post("/sign-out", good, headers=own).status_code == 303


@pytest.mark.slow
def test_get_and_head_change_nothing(world: World) -> None:
    role = Role.TENANT_ADMIN
    browser = signed_in(world, role=role)
    device(world, world.agent("acme", "a", verbs("main")).id)
    before = dump_tables(world.state.database)
    for rule, _ in list_rules(world, "GET"):
        access = find_access(world.app.view_functions[rule.endpoint])
        right = access.permission if access else None
        # Skip forbidden routes, because refusals write an audit entry.
        if not rule.endpoint.startswith(CONSOLE) or (right and not role_allows(role, right)):
            continue
        for method in ("GET", "HEAD", "GET", "HEAD"):
            response = browser.ask(method, placeholder_url(rule))
            # This route rejects a request that names no client.
            expected = (400,) if rule.rule == "/oauth/authorize" else (200, 303, 404, 422)
            assert response.status_code in expected, rule.rule
    assert dump_tables(world.state.database) == before


@pytest.mark.slow
@pytest.mark.parametrize(
    "wanted",
    [
        "//evil.example",
        "///evil.example",
        "////evil.example",
        "/\\evil.example",
        "\\\\evil.example",
        "https:evil.example",
        "https:/evil.example",
        "https:///evil.example",
        "http://evil.example",
        "javascript:alert(1)",
        "data:text/html,x",
        "/\t/evil.example",
        " //evil.example",
        "/%0d%0aLocation:%20//evil.example",
        "/\r\nLocation: //evil.example",
        "https://inbox.example.com@evil.example",
        "https://inbox.example.com.evil.example",
        "//inbox.example.com:443@evil.example",
        "/account/../../evil",
        "/account//evil.example",
        "/nowhere",
        "/static/css/base.css",
        "/sign-out",
        "/device?user_code=" + "x" * 300,
        "/device?a=\\\\evil",
        "",
    ],
)
def test_sign_in_ignores_unsafe_next_url(world: World, wanted: str) -> None:
    browser, who = Browser(world), make_member(world)
    response = browser.get("/sign-in", query_string={"next": wanted})
    assert response.status_code == 200
    assert browser.cookie("restante-next-8000") is None
    browser.client.set_cookie("restante-next-8000", wanted, domain="127.0.0.1")
    assert browser.signs_in(who).headers["Location"] == "/overview"


@pytest.mark.parametrize("wanted", ["/device", "/device?user_code=BCDFG-HJKLM&x=%20", "/account"])
def test_sign_in_follows_a_local_next_url(world: World, wanted: str) -> None:
    browser = Browser(world)
    browser.get("/sign-in", query_string={"next": wanted})
    begun = browser.signs_in(make_member(world))
    assert begun.headers["Location"] == wanted
    assert urlsplit(begun.headers["Location"]).netloc == ""
    assert browser.cookie("restante-next-8000") is None


def test_redirects_never_leave_the_console(world: World) -> None:
    """Neither the Referer header nor the URL can cause an external redirect."""
    browser = Browser(world)
    for path in ("//evil.example/account", "/account?next=//evil.example", "/device?user_code=%5C"):
        response = browser.get(path, headers={"Referer": "https://evil.example/"})
        lead = response.headers.get("Location", "/")
        assert lead.startswith("/")
        assert not lead.startswith("//")
    signed = signed_in(world, role=Role.TENANT_ADMIN)
    out = signed.post("/sign-out", {"csrf": signed.token(), "next": "//evil.example"})
    assert out.headers["Location"] == "/signed-out"


def test_unknown_form_fields_are_ignored(world: World) -> None:
    rival_tenant = world.tenant("rival", "main")
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    dock = world.agent("acme", "dock", verbs("main"))
    waiting = device(world, dock.id, requested_scope="agent:main:claim agent:main:read")
    form = {
        "csrf": browser.token(),
        "user_code": waiting.user_code,
        "same": "yes",
        "tenant_id": rival_tenant.hex(),
        "role": "platform_admin",
        "status": "spent",
        "scopes[]": "agent:main:publish",
        "requested_scopes": "agent:main:publish",
        "expires_at": "2099-01-01",
        "decided_by": "opr_" + "0" * 32,
    }
    assert browser.post("/device/approve", form).status_code == 200
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.reason) == (
        "device.approve",
        "shed at 192.0.2.1: agent:main:claim agent:main:read",
    )
    assert "tenant admin" in browser.get("/account").text
    assert "platform admin" not in browser.answer.text
