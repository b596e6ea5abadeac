"""A request that names no project uses the first project that its client could use."""

from __future__ import annotations

from typing import Any

import pytest

from restante.accounts.admin import AdminCaller
from restante.accounts.grants import replace_grants
from restante.accounts.projects import create_project
from restante.audit.entries import IN_PROCESS
from restante.permissions.scopes import TenantScope
from tests.support.databases.per_worker import TestDatabase
from tests.support.world import Caller, World, verbs

ACTIONS = ("read", "claim", "publish", "memory")
MAIN, LATER = verbs("main", *ACTIONS), verbs("later", *ACTIONS)
EVENT = {"recipients": ["worker"], "type": "t", "payload": {}}
ONCE = {"Idempotency-Key": "once"}


@pytest.fixture(autouse=True)
def shop(world: World, database: TestDatabase) -> None:
    world.tenant("shop", "main", "later")


def regrant(world: World, agent: Caller, scopes: list[str]) -> Caller:
    admin = AdminCaller(world.tenants["shop"], IN_PROCESS, scopes=frozenset(TenantScope))
    world.state.database.run(lambda session: replace_grants(session, admin, agent.id, scopes))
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
