"""Test every route with missing, invalid and insufficiently scoped tokens."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import delete

from restante.ids import Prefix, decode_id
from restante.models.accounts import GrantedScope
from restante.permissions.scopes import ScopeAction, TenantScope
from tests.blueprints.support.bad_tokens import bad_credentials, remove_key
from tests.blueprints.support.resources import Resources
from tests.blueprints.support.route_requests import (
    ALL_TENANT,
    ALL_VERBS,
    PROTOCOL_RULES,
    Route,
    routes,
)
from tests.blueprints.support.side_effects import ChangeWatcher
from tests.support.world import Caller, World, verbs


def assert_problem(response: Any, status: int, slug: str, what: object) -> None:
    assert (response.status_code, response.json["type"]) == (status, f"/problems/{slug}"), what


@pytest.mark.slow
@pytest.mark.parametrize(
    "is_exhaustive",
    [False, pytest.param(True, marks=pytest.mark.long_simulation(reason="tries every pair"))],
    ids=["one token for most routes", "every token for every route"],
)
def test_every_route_rejects_invalid_tokens(
    world: World, home: Resources, *, is_exhaustive: bool
) -> None:
    """The first route of each protocol and caller always gets every token."""
    old = (home.agent.token, home.admin_service.token)
    remove_key(world, home.agent.token)
    agent = world.narrowed(home.agent, verbs("main", *ALL_VERBS))
    admin_service = world.narrowed(home.admin_service, ALL_TENANT)
    bad = {
        caller.id: list(bad_credentials(world, caller, removed=token))
        for caller, token in zip((agent, admin_service), old, strict=True)
    }
    watch = ChangeWatcher(world)
    covered = set()
    for number, route in enumerate(routes(world.app)):
        caller = home.caller(route)
        kinds, group = bad[caller.id], (PROTOCOL_RULES.get(route.rule), caller.id)
        if group in covered and not is_exhaustive:
            kinds = [kinds[number % len(kinds)]]
        covered.add(group)
        for kind in kinds:
            what = (str(route), kind.name)
            with watch.audits(kind.audited, what):
                response = route.call(caller, home.ids, headers=kind.headers)
            assert_problem(response, kind.status, kind.problem, what)
            if kind.status == 401:
                expected = kind.error
                if route.rule in PROTOCOL_RULES and expected.startswith("Bearer realm"):
                    expected = "Bearer resource_metadata="
                assert expected in response.headers["WWW-Authenticate"], what
                assert (kind.name in ("none", "of another scheme")) == (
                    "error" not in response.headers["WWW-Authenticate"]
                ), what
        path = route.good.path(route.rule, home.ids)
        query = f"{'&' if '?' in path else '?'}access_token={caller.token}"
        response = caller.call(route.method, path + query, **route.given(home.ids))
        assert_problem(response, 400, "ambiguous-credentials", str(route))
        with watch.nothing_changes(str(route)):
            pass


@pytest.mark.slow
def test_every_route_rejects_disabled_principals(world: World, home: Resources) -> None:
    admin = world.service("acme", "admin", ["tenant:agents:write"])
    for kind, caller in (("agents", home.agent), ("services", home.admin_service)):
        assert admin.post(f"admin/{kind}/{caller.id}/disable").status_code == 200
    watch = ChangeWatcher(world)
    for route in routes(world.app):
        with watch.nothing_changes(str(route)), watch.audits(1, str(route)):
            response = route.call(home.caller(route), home.ids)
        assert_problem(response, 401, "unauthenticated", str(route))


@pytest.mark.slow
def test_every_route_requires_one_of_its_scopes(world: World, home: Resources) -> None:
    watch, tried = ChangeWatcher(world), 0
    for route in routes(world.app):
        without = caller_without_scope(world, home, route)
        if without is None:
            continue  # any scope is enough for this route
        with watch.nothing_changes(str(route)), watch.audits(1, str(route)):
            response = route.call(without, home.ids)
        assert_problem(response, 403, "insufficient-scope", str(route))
        names = [name.replace("<project>", "main") for name in route.access.scope_names()]
        assert response.json["required_scope"] in names
        assert 'error="insufficient_scope"' in response.headers["WWW-Authenticate"]
        # The scope is checked before the body, so errors reveal nothing.
        if route.good.body is not None:
            path = route.good.path(route.rule, home.ids)
            nonsense = without.call(route.method, path, data=b"nonsense")
            assert_problem(nonsense, 403, "insufficient-scope", str(route))
        tried += 1
    assert tried > 60


def caller_without_scope(world: World, home: Resources, route: Route) -> Caller | None:
    """Return a caller with every scope except the route's, or None if no scope is left."""
    if not route.access.scopes:
        return None
    if route.administers:
        enough = {str(s) for s in route.access.scopes if isinstance(s, TenantScope)}
        return world.narrowed(home.admin_service, [s for s in ALL_TENANT if s not in enough])
    left = [v for v in ALL_VERBS if ScopeAction(v) not in route.access.scopes]
    return world.narrowed(home.agent, verbs("main", *left)) if left else None


def test_turn_requires_the_scopes_of_all_its_parts(world: World, home: Resources) -> None:
    (turn,) = (route for route in routes(world.app) if route.rule.endswith("/turn"))
    watch = ChangeWatcher(world)
    for verb in ("claim", "memory", "publish"):
        narrow = world.narrowed(home.agent, verbs("main", *(v for v in ALL_VERBS if v != verb)))
        with watch.nothing_changes(verb), watch.audits(1, verb):
            response = turn.call(narrow, home.ids)
        assert_problem(response, 403, "insufficient-scope", verb)
        assert response.json["required_scope"].endswith(f":{verb}")


@pytest.mark.slow
def test_every_route_rejects_tokens_whose_grants_were_removed(
    world: World, home: Resources
) -> None:
    for caller, prefix in ((home.agent, Prefix.AGENT), (home.admin_service, Prefix.SERVICE)):
        gone = delete(GrantedScope).where(GrantedScope.principal_id == decode_id(prefix, caller.id))
        world.state.database.run(lambda s, gone=gone: s.execute(gone))
    watch = ChangeWatcher(world)
    for route in routes(world.app):
        if not route.access.scopes:
            continue  # Each MCP tool checks its own scopes.
        with watch.nothing_changes(str(route)), watch.audits(1, str(route)):
            response = route.call(home.caller(route), home.ids)
        assert_problem(response, 403, "insufficient-scope", str(route))
