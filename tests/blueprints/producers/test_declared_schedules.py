"""A program declares a schedule by name, as often as it likes."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import select

from restante.models.audit import AuditEntry
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.usefixtures("database")


EVENT = {
    "recipients": ["worker"],
    "type": "t",
    "payload": {},
    "backoff": {"base_seconds": 1, "max_seconds": 2},
}


@pytest.fixture
def agent(world: World) -> Caller:
    return world.agent("acme", "worker", verbs("main"))


def put(agent: Caller, name: str = "daily", **changes: Any) -> Any:
    body = {"cron": "0 9 * * *", "event": EVENT, **changes}
    return agent.call("PUT", f"schedules/{name}", json=body)


def test_unchanged_declaration_writes_nothing(world: World, agent: Caller) -> None:
    created = put(agent)
    world.pass_time(2 * 86_400)  # An occurrence is now due.
    repeated = put(world.narrowed(agent, verbs("main")))
    assert (created.status_code, repeated.status_code) == (201, 200)
    assert repeated.json == created.json
    query = select(AuditEntry.action).filter_by(target=created.json["schedule_id"])
    assert world.state.database.run(lambda s: s.scalars(query).all()) == ["schedule.create"]


def test_changed_declaration_updates_a_paused_schedule_without_resuming_it(agent: Caller) -> None:
    created = put(agent).json
    agent.call("PATCH", "schedules/daily", json={"paused": True})
    assert put(agent).json["paused"]
    assert put(agent, event=EVENT | {"payload": {"n": 1}}).json["event"]["payload"] == {"n": 1}
    for change in ({}, {"coalesce": False}, {"cron": "0 10 * * *"}, {"timezone": "Asia/Tokyo"}):
        assert put(agent, **change).json == created | change | {"paused": True, "next_at": None}


def test_name_and_id_find_only_the_callers_schedule(world: World, agent: Caller) -> None:
    schedule_id = put(agent, "reports/día").json["schedule_id"]
    assert put(agent, schedule_id).json["name"] == "reports/día"
    other = world.agent("acme", "other", verbs("main"))
    assert other.get("schedules/reports/día").status_code == 404
    assert put(other, schedule_id).status_code == 404
    assert put(other, "reports/día").status_code == 201
    assert agent.call("DELETE", "schedules/reports/día").json["schedule_id"] == schedule_id


def test_invalid_name_is_refused(agent: Caller) -> None:
    for name in ("x" * 191, "a%0Ab"):
        assert put(agent, name).json["errors"][0]["pointer"] == "name"
