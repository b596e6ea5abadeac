"""Test access control for console pages by role, method and URL, and its auditing."""

from __future__ import annotations

import json

import pytest
from flask import request

from blueprints.api_common.auth import find_access
from blueprints.api_common.problems import problem_response
from restante.members.accounts import deactivate_member
from restante.members.links import create_link
from restante.models.members import LinkPurpose, Role
from restante.permissions.roles import PermissionDenied, role_allows
from tests.blueprints.console.support.browser import (
    SESSION,
    Browser,
    actions,
    audit_entries,
    make_member,
    signed_in,
)
from tests.blueprints.console.support.logins import device, poll_device
from tests.blueprints.support.all_routes import list_rules, placeholder_url
from tests.support.world import World, verbs

CONSOLE = "console."
HTML = {"Accept": "text/html"}


@pytest.mark.slow
def test_every_route_enforces_role_permissions(world: World) -> None:
    """Request every route signed out and in each role, with a valid token and unknown IDs."""
    browsers = {
        role: signed_in(
            world,
            tenant=None if role is Role.PLATFORM_ADMIN else "acme",
            role=role,
            email=f"{role.value}@example.com",
        )
        for role in Role
    }
    tried = 0
    for rule, method in list_rules(world, "GET", "POST"):
        if not rule.endpoint.startswith(CONSOLE):
            continue
        access = find_access(world.app.view_functions[rule.endpoint])
        assert access is not None, rule.rule
        if not access.session or rule.rule == "/sign-out":
            continue
        nobody = Browser(world).ask(method, placeholder_url(rule))
        assert nobody.status_code == (303 if method == "GET" else 403), rule.rule
        for role, browser in browsers.items():
            address = f"192.0.2.{20 + tried % 200}"  # wrong codes are counted per address too
            browser.address = address
            world.state.audit_repeats.end_window(world.state.database)
            response = browser.ask(method, placeholder_url(rule), data={"csrf": browser.token()})
            if access.permission is not None and not role_allows(role, access.permission):
                assert response.status_code == 403, (rule.rule, role)
                assert "Permission denied" in response.text
                target = audit_entries(world)[-1].target
                assert target in placeholder_url(rule), (
                    rule.rule,
                    target,
                )  # The path, or the ID in it.
            else:
                # The reauthentication form returns 403 without a link.
                assert response.status_code in (200, 303, 403, 404, 409, 422), (rule.rule, role)
                # Reading a stream's body would block.
                streams = response.mimetype == "text/event-stream"
                assert streams or "Your role" not in response.text, (rule.rule, role)
                response.close()
            tried += 1
    assert tried >= 20


def test_permission_denied_is_a_problem_response_in_the_api(world: World) -> None:
    with world.app.test_request_context("/api/v1/events"):
        response = problem_response(PermissionDenied(), request)
    actual = json.loads(response.get_data())
    assert (response.status_code, actual["type"]) == (403, "/problems/right-missing")
    assert actual["request_id"]


def test_hidden_forms_are_also_refused(world: World) -> None:
    """A platform admin submits forms that the console does not show to that role."""
    waiting = device(world, world.agent("acme", "a", verbs("main")).id)
    browser = signed_in(world, tenant=None, role=Role.PLATFORM_ADMIN)
    form = {"csrf": browser.token(), "user_code": waiting.user_code, "same": "yes"}
    for path in ("/device", "/device/approve", "/device/refuse"):
        assert browser.post(path, form).status_code == 403
    assert poll_device(world, waiting, "nobody").value == "invalid_grant"
    assert not [a for a, outcome in actions(world) if a.startswith("device") and outcome == "done"]


def test_session_of_another_tenant_returns_404(world: World) -> None:
    world.tenant("rival")
    mine = signed_in(world)
    theirs = signed_in(world, tenant="rival", email="r@example.com")
    theirs.signs_in(make_member(world, "rival", email="r2@example.com"))
    theirs.get("/account")
    other = signed_in(world, tenant="rival", email="r3@example.com")
    other.get("/account")
    entry = next(e for e in reversed(audit_entries(world)) if e.action == "session.begin")
    actual = []
    for named in (entry.target, "ses_" + "0" * 32):
        response = mine.post(f"/account/sessions/{named}/revoke", {"csrf": mine.token()})
        actual.append((response.status_code, mine.heading))
    assert actual == [(404, "Page not found")] * 2
    assert other.get("/account").status_code == 200


def test_disabled_member_loses_access_immediately(world: World) -> None:
    who = make_member(world, role=Role.TENANT_ADMIN)
    browser = signed_in(world, who)
    assert browser.get("/device").status_code == 200
    world.state.database.run(lambda s: deactivate_member(s, who.tenant_id, who.id))
    assert browser.get("/device").status_code == 303


@pytest.mark.parametrize("method", ["PUT", "DELETE", "PATCH", "FOO", "post", "TRACE", "OPTIONS"])
def test_other_methods_are_refused(world: World, method: str) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    for path in ("/device/approve", "/sign-out", "/account"):
        response = browser.ask(method, path, headers=HTML)
        # The test client uppercases `post`, as a lenient server might.
        assert response.status_code in ((403, 405) if method == "post" else (405,)), path
    assert browser.get("/account").status_code == 200


def test_method_override_is_ignored(world: World) -> None:
    browser = signed_in(world)
    good = {"csrf": browser.token(), "_method": "POST"}
    headers = {"X-HTTP-Method-Override": "POST", **HTML}
    assert browser.get("/sign-out", query_string=good, headers=headers).status_code == 303
    assert browser.ask("HEAD", "/sign-out", headers=headers).status_code == 303
    assert browser.get("/account").status_code == 200


def test_head_has_the_same_access_checks_as_get(world: World) -> None:
    for path in ("/account", "/device"):
        nobody = Browser(world)
        assert nobody.ask("HEAD", path).status_code == nobody.get(path).status_code == 303
    platform = signed_in(world, tenant=None, role=Role.PLATFORM_ADMIN)
    assert platform.ask("HEAD", "/device").status_code == 403


@pytest.mark.slow
@pytest.mark.parametrize(
    "path",
    [
        "//account",
        "/account/",
        "/ACCOUNT",
        "/Device",
        "/device/",
        "/device;x=1",
        "/device/../account",
        "/device/%2e%2e/account",
        "/device%2f..%2faccount",
        "/account/sessions//revoke",
        "/account/sessions/a/b/revoke",
        "/device%00",
    ],
)
def test_non_canonical_paths_return_404(world: World, path: str) -> None:
    # the test client itself would take a path that begins with two slashes for a host
    raw = {"PATH_INFO": path} if path.startswith("//") else {}
    response = signed_in(world).get(path.lstrip("/"), headers=HTML, environ_overrides=raw)
    assert response.status_code == 404, path
    assert "Location" not in response.headers


@pytest.mark.parametrize(
    "path",
    [
        "/static/../app.py",
        "/static/%2e%2e/app.py",
        "/static/..%2fapp.py",
        "/static/..%5capp.py",
        "/static/....//app.py",
        "/static//etc/passwd",
        "/static/.git/config",
        "/.git/config",
        "/.env",
        "/static/css/base.css.map",
        "/static/",
    ],
)
def test_files_outside_static_are_not_served(world: World, path: str) -> None:
    assert world.client.get(path).status_code == 404, path


def test_session_and_device_actions_are_audited(world: World) -> None:
    """Each action or refusal writes one entry with the actor, address and request ID."""
    who = make_member(world, role=Role.TENANT_ADMIN)
    dock = world.agent("acme", "dock", verbs("main"))
    browser = signed_in(world, who)
    steps: list[tuple[str, str]] = []

    def entry_of(action: str, outcome: str) -> None:
        steps.append((action, outcome))
        entry = audit_entries(world)[-1]
        assert (entry.action, entry.outcome) == (action, outcome)
        assert (entry.address, entry.chain_id) == ("192.0.2.9", who.tenant_id)
        assert entry.actor_id == who.public_id
        assert entry.request_id == browser.answer.headers["X-Request-Id"]

    entry_of("session.begin", "done")
    count = len(audit_entries(world))
    for decision in ("approve", "refuse"):
        waiting = device(world, dock.id)
        browser.get("/device")
        browser.send("/device", user_code=waiting.user_code)
        browser.send(f"/device/{decision}", same="yes")
        entry_of(f"device.{'deny' if decision == 'refuse' else decision}", "done")
    browser.get("/device")
    browser.send("/device", user_code="BCDFG")
    entry_of("device.refuse", "refused")
    browser.post("/device/approve", {"csrf": "wrong"})
    entry_of("request.refuse", "refused")
    again = str(browser.cookie())
    other = signed_in(world, who)
    listed = browser.get("/account")
    assert listed.status_code == 200
    browser.send("/account/sessions/revoke-others")
    entry_of("session.revoke", "done")
    assert other.get("/account").status_code == 303
    browser.post("/sign-out", {"csrf": browser.token()})
    entry_of("session.end", "done")
    # and the two entries (link, session) of the other browser's sign-in
    assert len(audit_entries(world)) == count + len(steps) - 1 + 2
    stolen = Browser(world)
    stolen.client.set_cookie(SESSION, again, domain="127.0.0.1")
    assert stolen.get("/account").status_code == 303


def test_failed_sign_in_is_audited(world: World) -> None:
    browser = Browser(world)
    who = make_member(world)
    browser.signs_in(who)
    spent = browser.answer.request.path
    secret = spent.rpartition("/")[2]
    count = len(audit_entries(world))
    browser.get("/sign-in/rstl_none")
    assert len(audit_entries(world)) == count, "a GET is not audited"
    link = Browser(world)
    fresh = world.state.database.run(lambda s: create_link(s, who, LinkPurpose.SIGN_IN))
    link.get(f"/sign-in/{fresh}")
    token = link.page.one("input", name="csrf").attributes["value"]
    link.post(f"/sign-in/{secret}", {"csrf": token})
    assert link.answer.status_code == 410
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.outcome, entry.actor_kind) == ("signin.refuse", "refused", "client")
    assert (entry.target, entry.address) == (who.public_id, "192.0.2.9")
    assert secret not in repr(audit_entries(world))


def test_no_route_modifies_the_audit_log(world: World) -> None:
    """The export is the only audit route that accepts an unsafe method."""
    for rule, method in list_rules(world, "POST", "PUT", "PATCH", "DELETE"):
        assert "audit" not in rule.rule or rule.rule == "/audit/export", (method, rule.rule)
    browser = signed_in(world)
    before = audit_entries(world)
    assert browser.post("/audit/export", {"csrf": browser.token(), "format": "csv"}).data
    assert audit_entries(world)[:-1] == before
