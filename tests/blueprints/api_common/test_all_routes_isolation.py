"""Test on every route that foreign ids behave like unknown ids and change nothing."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from typing import Any

import pytest

from tests.blueprints.support.resources import Resources, create_resources
from tests.blueprints.support.route_requests import A2A, PATH_IDS, Ids, Route, routes
from tests.blueprints.support.side_effects import ChangeWatcher, comparable_problem
from tests.support.world import World

pytestmark = pytest.mark.slow

A = "/api/v1/agents/<agent_id>"
SHARED = {("POST", f"{A}/events")} | {
    (method, f"{A}/memory/<project>/<key:key>") for method in ("PUT", "PATCH", "DELETE")
}
"""Agent routes that other principals of the tenant may call."""
MEMBER = "/api/v1/rooms/<room_id>/members/<agent_id>"
OTHER_AGENT_IDS = {(MEMBER, "other"), (A2A, "agent_id")}
NOT_404 = {
    ("PUT", MEMBER, "other"): 422,  # rejected whether or not the recipient exists
    ("DELETE", MEMBER, "agent_id"): 200,  # removing a non-member succeeds
}
PROJECT_WIDE_ROUTES = {
    "/api/v1/assignments/<assignment_id>",
    "/api/v1/assignments/<assignment_id>/cancel",
}
"""Any principal that may publish in a project can read and cancel its assignments."""


@pytest.fixture
def neighbour(world: World) -> Resources:
    return create_resources(world, "acme", "bob")


@pytest.fixture
def rival(world: World) -> Resources:
    world.tenant("rival", "main", "other")
    return create_resources(world, "rival", "rita")


def with_foreign_ids(route: Route, own: Ids, foreign: Ids) -> list[tuple[str, Ids]]:
    """Return variants of `own` with each path id replaced by a foreign one, then all of them."""
    names = route.good.names(route.rule)
    one = [(name, replace(own, **{name: getattr(foreign, name)})) for name in names]
    every = replace(own, **{name: getattr(foreign, name) for name in names})
    return [*one, ("all", every)] if len(names) > 1 else one


def expected(route: Route, name: str) -> tuple[int, ...]:
    if (route.method, route.rule) in SHARED:
        return 404, 422
    return (NOT_404.get((route.method, route.rule, name), 404),)


def is_audited(route: Route, name: str) -> bool:
    """Return whether a foreign id here addresses another agent, which is audited."""
    return route.access.own_agent_only and name in ("agent_id", "all")


def test_ids_of_another_tenant_look_like_unknown_ids(
    world: World, home: Resources, rival: Resources
) -> None:
    watch, absent, compared = ChangeWatcher(world), Ids(), 0
    for route in routes(world.app):
        caller = home.caller(route)
        for name, ids in with_foreign_ids(route, home.ids, rival.ids):
            what = (str(route), name)
            with watch.nothing_changes(what), watch.audits(is_audited(route, name), what):
                foreign = comparable_problem(route.call(caller, ids))
            nobodys = comparable_problem(
                route.call(caller, dict(with_foreign_ids(route, home.ids, absent))[name])
            )
            assert foreign == nobodys, what
            assert foreign["status"] in expected(route, name), (what, foreign)
            compared += 1
        with watch.nothing_changes(str(route)):
            pass
    assert compared > 80


def test_ids_of_another_agent_look_like_unknown_ids(
    world: World, home: Resources, neighbour: Resources
) -> None:
    watch, absent, compared = ChangeWatcher(world), Ids(), 0
    for route in routes(world.app):
        if route.administers or route.rule in PROJECT_WIDE_ROUTES:
            continue
        for name, ids in with_foreign_ids(route, home.ids, neighbour.ids):
            if (route.method, route.rule) in SHARED or (route.rule, name) in OTHER_AGENT_IDS:
                continue  # these routes accept other agents by design
            what = (str(route), name)
            with watch.nothing_changes(what), watch.audits(is_audited(route, name), what):
                foreign = comparable_problem(route.call(home.agent, ids))
            nobodys = comparable_problem(
                route.call(home.agent, dict(with_foreign_ids(route, home.ids, absent))[name])
            )
            assert foreign == nobodys, what
            assert foreign["status"] in expected(route, name), (what, foreign)
            compared += 1
    assert compared > 30


@pytest.mark.parametrize("nonsense", ["nonsense", "%C3%A9", "x" * 300])
def test_malformed_ids_look_like_unknown_ids(world: World, home: Resources, nonsense: str) -> None:
    absent = Ids()
    none = replace(absent, **dict.fromkeys(PATH_IDS, nonsense))
    for route in routes(world.app):
        for name, ids in with_foreign_ids(route, home.ids, none):
            if "credential" in name or name == "all":
                continue
            if (route.method, name) == ("PUT", "schedule_id"):  # Other text names a new schedule.
                continue
            response = comparable_problem(route.call(home.caller(route), ids))
            other = dict(with_foreign_ids(route, home.ids, absent))[name]
            assert response == comparable_problem(route.call(home.caller(route), other)), (
                str(route),
                name,
            )


def test_foreign_ids_in_a_body_look_like_unknown_ids(
    world: World, home: Resources, rival: Resources
) -> None:
    watch, compared = ChangeWatcher(world), 0
    for route in routes(world.app):
        if route.good.body is None or route.good.body(rival.ids) == route.good.body(home.ids):
            continue
        path = route.good.path(route.rule, home.ids)
        responses: list[str] = []
        for ids in (rival.ids, Ids()):
            response = home.caller(route).call(
                route.method,
                path,
                json=route.good.body(ids),
                headers={
                    name: f"{value}-{ids.other}" for name, value in route.good.headers.items()
                },
            )
            responses.append(mask_ids(comparable_problem(response), ids))
        assert responses[0] == responses[1], str(route)
        with watch.nothing_changes(str(route)):
            pass
        compared += 1
    assert compared >= 5


def mask_ids(response: dict[str, Any], ids: Ids) -> str:
    """Return the response as JSON, with each id replaced by its field name."""
    text = json.dumps(response)
    for name, value in vars(ids).items():
        text = text.replace(value, name) if "_" in value else text
    return text


def test_service_gets_404_on_agent_only_routes(world: World, home: Resources) -> None:
    watch, tried = ChangeWatcher(world), 0
    for route in routes(world.app):
        if not route.access.own_agent_only:
            continue
        with watch.nothing_changes(str(route)), watch.audits(1, str(route)):
            response = comparable_problem(route.call(home.admin_service, home.ids))
        assert response == comparable_problem(route.call(home.admin_service, Ids())), str(route)
        assert response["status"] == 404, (str(route), response)
        tried += 1
    assert tried > 20


def test_unsigned_agent_writes_fail_when_signatures_are_required(
    world: World, home: Resources
) -> None:
    """An agent's token alone changes nothing on any route."""
    assert (
        home.admin_service.call(
            "PATCH", "admin/tenant", json={"require_signatures": True}
        ).status_code
        == 200
    )
    watch = ChangeWatcher(world)
    for route in routes(world.app):
        if route.administers or route.method == "GET":
            continue
        with watch.nothing_changes(str(route)), watch.audits(1, str(route)):
            response = route.call(home.agent, home.ids)
        assert response.status_code == 401, (str(route), response.text)
        assert response.json["type"] == "/problems/signature-missing"
        assert response.headers["Accept-Signature"]


def test_reads_need_no_signature_change_no_data_and_return_no_secret(
    world: World, home: Resources
) -> None:
    home.admin_service.call_json("PATCH", "admin/tenant", require_signatures=True)
    watch = ChangeWatcher(world)
    for route in routes(world.app):
        if route.method == "GET":
            with watch.nothing_changes(str(route), but=frozenset({"restante_presence"})):
                response = route.call(home.caller(route), home.ids)
            assert response.status_code == 200, (str(route), response.text)
            if response.is_json:
                assert not re.search(r"\b(rst[a-z]*|whsec)_", response.text), str(route)
