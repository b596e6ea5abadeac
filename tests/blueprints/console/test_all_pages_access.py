"""Request every page signed out, in the wrong role, and with another tenant's IDs."""

from __future__ import annotations

import re
from typing import Any

import pytest
from werkzeug.routing import Rule

from blueprints.api_common.auth import Access, find_access
from restante.models.members import Role
from restante.permissions.roles import role_allows
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.resources import seed_resources
from tests.blueprints.support.side_effects import ChangeWatcher
from tests.end_to_end.browser.pages import build_url
from tests.support.world import World, unknown_id

pytestmark = pytest.mark.slow

SESSION_TABLES = frozenset({"restante_member_session"})
"""Tables that any request may write: a session's last-seen time is updated once a minute."""
ABSENT = {
    "session_id": unknown_id("ses"),
    "passkey_id": unknown_id("psk"),
    "job_id": unknown_id("job"),
    "signature": "0" * 64,
    "event_id": unknown_id("evt"),
    "agent_id": unknown_id("agt"),
    "assignment_id": unknown_id("asg"),
    "callback_id": unknown_id("cb"),
    "attempt_id": unknown_id("att"),
    "source_id": unknown_id("src"),
    "schedule_id": unknown_id("sch"),
    "service_id": unknown_id("svc"),
    "credential_id": unknown_id("key"),
    "member_id": unknown_id("opr"),
    "entry_id": unknown_id("aud"),
    "draft_id": "0" * 32,
    "slug": "none",
    "tenant_id": unknown_id("ten"),
}


def session_routes(world: World) -> list[tuple[Rule, str, Access]]:
    """Return the rule, method and access policy of every route that needs a session."""
    found = []
    for rule in world.app.url_map.iter_rules():
        access = find_access(world.app.view_functions[rule.endpoint])
        if access is not None and access.session:
            found += [
                (rule, method, access) for method in sorted(rule.methods or ()) if method != "HEAD"
            ]
    return found


@pytest.fixture
def foreign_values(world: World) -> dict[str, str]:
    """Return another tenant's value for each URL variable."""
    world.tenant("rival", "main", "rivals-alone")
    return seed_resources(world, "rival", "rita", slug="rivals-alone")[1]


def test_signed_out_requests_change_nothing(world: World, foreign_values: dict[str, str]) -> None:
    watch, tried = ChangeWatcher(world), 0
    for rule, method, _ in session_routes(world):
        what = (method, rule.rule)
        for ids in (foreign_values, ABSENT):
            with watch.nothing_changes(what), watch.audits(0, what):
                response = Browser(world).ask(method, build_url(rule, ids), data={"csrf": "x"})
            if method == "GET":
                assert response.status_code == 303, what
                assert response.headers["Location"].startswith("/sign-in"), what
            else:
                assert response.status_code == 403, what
            tried += 1
    assert tried > 20


def test_requests_in_the_wrong_role_change_nothing(
    world: World, foreign_values: dict[str, str]
) -> None:
    browsers = {
        role: signed_in(
            world,
            tenant=None if role is Role.PLATFORM_ADMIN else "acme",
            role=role,
            email=f"{role.value}@example.com",
        )
        for role in Role
    }
    tokens = {role: browser.token() for role, browser in browsers.items()}
    watch, tried = ChangeWatcher(world), 0
    for rule, method, access in session_routes(world):
        for role, browser in browsers.items():
            if access.permission is None or role_allows(role, access.permission):
                continue
            what = (method, rule.rule, role.value)
            with watch.nothing_changes(what, but=SESSION_TABLES), watch.audits(1, what):
                response = browser.ask(
                    method, build_url(rule, foreign_values), data={"csrf": tokens[role]}
                )
            assert response.status_code == 403, what
            assert "Permission denied" in response.text, what
            tried += 1
    assert tried >= 4


@pytest.mark.parametrize("role", [Role.REVIEWER, Role.OPERATOR, Role.TENANT_ADMIN])
def test_foreign_ids_get_the_same_404_as_unknown_ids(
    world: World, foreign_values: dict[str, str], role: Role
) -> None:
    browser = signed_in(world, role=role)
    token = browser.token()
    watch, tried = ChangeWatcher(world), 0
    for rule, method, access in session_routes(world):
        if not rule.arguments or (
            access.permission is not None and not role_allows(role, access.permission)
        ):
            continue
        what = (method, rule.rule)
        expected: list[Any] = []
        for ids in (foreign_values, ABSENT):
            with watch.nothing_changes(what, but=SESSION_TABLES), watch.audits(0, what):
                response = browser.ask(
                    method, build_url(rule, ids), data={"csrf": token, "reason": "x"}
                )
            text = response.text.replace(response.headers["X-Request-Id"], "")
            text = re.sub("Signed in [^<]* ago", "", text)  # It changes every second.
            text = re.sub('name="form_key" value="[^"]*"', "", text)
            for name, value in ids.items():
                text = text.replace(value, name) if len(value) > 10 else text
            expected.append((response.status_code, response.headers.get("Location"), text))
        assert expected[0] == expected[1], what
        assert expected[0][0] == 404, (what, expected[0])
        tried += 1
    assert tried >= 1
