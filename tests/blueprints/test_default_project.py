"""A request that names no project uses the first project that its client could use."""

from __future__ import annotations

from typing import Any

import pytest

from restante.accounts.admin import AdminCaller
from restante.accounts.grants import replace_grants, set_default_project
from restante.accounts.projects import create_project
from restante.audit.entries import IN_PROCESS
from restante.models.accounts import PrincipalKind
from restante.permissions.scopes import TenantScope
from tests.blueprints.support.problems import pointers
from tests.support.databases.per_worker import TestDatabase
from tests.support.world import Caller, World, verbs

ACTIONS = ("read", "claim", "publish", "memory")
MAIN, LATER = verbs("main", *ACTIONS), verbs("later", *ACTIONS)
EVENT = {"recipients": ["worker"], "type": "t", "payload": {}}
ONCE = {"Idempotency-Key": "once"}


@pytest.fixture(autouse=True)
def shop(world: World, database: TestDatabase) -> None:
    world.tenant("shop", "main", "later")


def regrant(
    world: World, agent: Caller, scopes: list[str], kind: PrincipalKind = PrincipalKind.AGENT
) -> Caller:
    admin = AdminCaller(world.tenants["shop"], IN_PROCESS, scopes=frozenset(TenantScope))
    world.state.database.run(
        lambda session: replace_grants(session, admin, agent.id, scopes, kind=kind)
    )
    return world.narrowed(agent, scopes)


def create(caller: Caller, path: str, body: dict[str, Any], **options: Any) -> Any:
    response = caller.post(path, body, **options)
    assert response.status_code in (200, 201), response.text
    return response.json


def test_every_request_keeps_its_default_after_a_grant_in_an_older_project(world: World) -> None:
    agent = regrant(world, world.agent("shop", "worker", LATER), MAIN + LATER)
    create(agent, "events", EVENT)
    create(agent, "events", {"events": [EVENT]})
    create(agent, "A/events", {"type": "t", "payload": {}})
    turn = {"publish": [EVENT], "memory": [{"key": "k", "value": 1}]}
    create(agent, "schedules", {"name": "daily", "cron": "0 9 * * *", "event": EVENT})
    found = [
        *create(agent, "A/inbox/turn", turn, headers=ONCE)["memory"],
        *agent.claim(),
        create(agent, "rooms", {"name": "room", "members": []}),
        create(agent, "assignments", {"payload": {}}),
        agent.get("schedules/daily").json,
        agent.call("PUT", "A/memory/~/k", json={"value": 2}).json,
        agent.get("A/memory/~/k").json,
    ]
    assert [item["project"] for item in found] == ["later"] * 10


def test_oldest_of_several_projects_is_the_default(world: World) -> None:
    agent = world.agent("shop", "worker", LATER + MAIN)
    create(agent, "events", EVENT)
    create(world.service("shop", "sender", ["tenant:events:publish"]), "events", EVENT)
    assert [event["project"] for event in agent.claim()] == ["main", "main"]


def test_publishable_project_comes_before_an_older_readable_one(world: World) -> None:
    agent = world.agent("shop", "worker", ["agent:main:read", *LATER])
    create(agent, "events", EVENT)
    assert agent.claim()[0]["project"] == "later"


def test_default_grants_no_access_and_does_not_move_after_a_revocation(world: World) -> None:
    agent = regrant(world, world.agent("shop", "worker", MAIN), LATER)
    refused = agent.post("events", EVENT)
    assert (refused.status_code, refused.json["required_scope"]) == (403, "agent:main:publish")
    assert agent.get("A/memory/~/k").json["required_scope"] == "agent:main:read"
    create(agent, "events", EVENT | {"project": "later"})


@pytest.mark.parametrize("kind", [PrincipalKind.AGENT, PrincipalKind.SERVICE])
def test_error_for_a_lost_default_project_says_to_name_a_project(
    world: World, kind: PrincipalKind
) -> None:
    world.agent("shop", "worker", MAIN + LATER)
    enroll = world.agent if kind is PrincipalKind.AGENT else world.service
    caller = regrant(
        world, enroll("shop", "sender", ["agent:main:publish"]), ["agent:later:publish"], kind
    )
    requests = {
        "events": EVENT,
        "assignments": {"payload": {}},
        "schedules": {"name": "daily", "cron": "0 9 * * *", "event": EVENT},
    }
    if kind is PrincipalKind.AGENT:  # A service needs a tenant scope for a room in any project.
        requests["rooms"] = {"name": "room", "members": []}
        requests["A/inbox/turn"] = {"publish": [EVENT]}
    for path, body in requests.items():
        refused = caller.post(path, body, headers=ONCE)
        assert (refused.status_code, refused.json["required_scope"]) == (403, "agent:main:publish")
        assert "Name one of these projects in the request: later." in refused.json["detail"], path
    description = caller.request_token("agent:~:publish").json["error_description"]
    assert "Name one of these projects in the request: later." in description
    assert "Name one" not in caller.post("events", EVENT | {"project": "typo"}).json["detail"]


def claim_in(agent: Caller, project: str) -> dict[str, Any]:
    agent.publish(agent, project=project)
    (event,) = agent.claim()
    return {name: event[name] for name in ("event_id", "claim_generation")}


@pytest.mark.parametrize("scopes", [MAIN + LATER, LATER], ids=["both", "only the event's"])
@pytest.mark.parametrize(
    ("part", "fields"), [("ack", {}), ("release", {}), ("reject", {"reason": "No."})]
)
def test_turn_that_settles_an_event_of_another_project_must_name_projects(
    world: World, scopes: list[str], part: str, fields: dict[str, str]
) -> None:
    agent = world.narrowed(world.agent("shop", "worker", MAIN + LATER), scopes)
    named, write = {"project": "later"}, {"key": "k", "value": 1}
    settlement = {part: [claim_in(agent, "later") | fields]}
    turn = settlement | {"memory": [write], "publish": [EVENT | named, EVENT]}
    refused = agent.post("A/inbox/turn", turn, headers=ONCE)
    assert refused.status_code == 422
    assert pointers(refused) == ["/memory/0/project", "/publish/1/project"]
    assert [event["status"] for event in agent.get("A/inbox").json["events"]] == ["claimed"]
    turn = settlement | {"memory": [write | named], "publish": [EVENT | named]}
    assert create(agent, "A/inbox/turn", turn, headers=ONCE)["memory"][0]["version"] == 1


def test_turn_in_the_default_project_needs_no_names_and_can_be_repeated(world: World) -> None:
    agent = world.agent("shop", "worker", MAIN + LATER)
    turn = {"ack": [claim_in(agent, "main")], "memory": [{"key": "k", "value": 1}]}
    first = create(agent, "A/inbox/turn", turn, headers=ONCE)
    assert first["memory"][0]["project"] == "main"
    admin = AdminCaller(world.tenants["shop"], IN_PROCESS, scopes=frozenset(TenantScope))
    world.state.database.run(lambda session: set_default_project(session, admin, agent.id, "later"))
    assert create(agent, "A/inbox/turn", turn, headers=ONCE) == first


def test_service_that_is_older_than_all_projects_gets_the_first(world: World) -> None:
    tenant_id = world.tenant("empty")
    service = world.service("empty", "sender", ["tenant:events:publish"])
    assert service.post("events", EVENT).json["errors"][0]["pointer"] == "/project"
    world.state.database.run(lambda session: create_project(session, tenant_id, "main"))
    world.state.database.run(lambda session: create_project(session, tenant_id, "later"))
    agent = world.agent("empty", "worker", MAIN + LATER)
    create(service, "events", EVENT)
    assert agent.claim()[0]["project"] == "main"


def test_token_for_the_default_project_covers_no_other(world: World) -> None:
    agent = world.narrowed(world.agent("shop", "worker", MAIN + LATER), ["agent:~:publish"])
    create(agent, "events", EVENT)
    assert agent.post("events", EVENT | {"project": "later"}).status_code == 403


def test_turn_cannot_write_a_key_with_and_without_its_project(world: World) -> None:
    writes = [{"key": "k", "value": 1}, {"key": "k", "value": 2, "project": "main"}]
    agent = world.agent("shop", "worker", MAIN)
    refused = agent.post("A/inbox/turn", {"memory": writes}, headers=ONCE)
    assert refused.json["errors"][0]["pointer"] == "/memory/1/key"


def test_new_event_of_a_schedule_stays_in_its_project(world: World) -> None:
    agent = world.agent("shop", "worker", MAIN + LATER)
    event = EVENT | {"project": "later"}
    create(agent, "schedules", {"name": "daily", "cron": "0 9 * * *", "event": event})
    assert agent.call("PATCH", "schedules/daily", json={"event": EVENT}).json["project"] == "later"
