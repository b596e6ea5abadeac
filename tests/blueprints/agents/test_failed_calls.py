"""A renewal saves a record of failed calls like a step, but the record is not progress."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import select

from restante.context import MAX_FAILURE_RECORDS, MAX_STEP_BYTES
from restante.ids import Prefix, parse_id
from restante.inbox.events import steps
from restante.models.inbox import InboxEvent
from tests.blueprints.support.asks import start
from tests.blueprints.support.events import settle, try_settle
from tests.blueprints.support.failed_calls import PREFIX, build_record
from tests.blueprints.support.mcp_model import ToolCaller
from tests.blueprints.support.problems import pointers
from tests.support.world import Caller, World

pytestmark = pytest.mark.usefixtures("database")
STEP = {"name": "draft", "result": 1}


@pytest.fixture
def event(alice: Caller, ci: Caller) -> dict[str, Any]:
    return start(ci, alice)


def save(agent: Caller, event: dict[str, Any], step: dict[str, Any]) -> Any:
    return try_settle(agent, event, "renew", step=step)


def claim_again(agent: Caller, event: dict[str, Any], **release: Any) -> dict[str, Any]:
    settle(agent, event, "release", delay_seconds=0, **release)
    return agent.claim()[0]


def load_row(world: World) -> Any:
    query = select(InboxEvent.__table__)
    return world.state.database.run(lambda session: session.execute(query).one())


def test_record_is_saved_once_and_is_not_progress(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    event = claim_again(alice, event, error={"code": "boom", "message": "It broke."})
    event = claim_again(alice, event)
    before, record = load_row(world), build_record(1)
    for step in (record, build_record(1, {})):
        assert save(alice, event, step).json["attempts"] == 2
    after = load_row(world)
    for column in ("steps", "attempts", "forgiven_attempts", "releases", "waiting_since"):
        assert getattr(after, column) == getattr(before, column), column
    event = claim_again(alice, event)
    assert event["steps"] == {record["name"]: record["result"]}
    assert "saved_generation" not in event


def test_only_a_step_is_progress_since_a_claim(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    save(alice, event, STEP)
    event = claim_again(alice, event)
    save(alice, event, build_record(1))
    event_id, run = parse_id(Prefix.EVENT, event["event_id"]), world.state.database.run
    assert run(lambda session: steps.has_progress_since(session, event_id, 0))
    assert not run(lambda session: steps.has_progress_since(session, event_id, 1))
    assert claim_again(alice, event)["saved_generation"] == 1


@pytest.mark.parametrize("suffix", ["", "0", "01", "-1", "1\n", "1a", "\N{FULLWIDTH DIGIT ONE}"])
def test_similar_name_is_a_step(
    world: World, alice: Caller, event: dict[str, Any], suffix: str
) -> None:
    save(alice, event, {"name": PREFIX + suffix, "result": {}})
    assert load_row(world).steps == 1


def test_records_and_steps_have_separate_limits(
    alice: Caller, event: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(steps, "MAX_STEPS", 1)
    for step in (build_record(1), STEP, build_record(MAX_FAILURE_RECORDS)):
        assert save(alice, event, step).status_code == 200
    for step in (build_record(MAX_FAILURE_RECORDS + 1), STEP | {"name": "send"}):
        assert pointers(save(alice, event, step)) == ["/step/name"]


def test_record_counts_towards_the_size_limit(alice: Caller, event: dict[str, Any]) -> None:
    assert save(alice, event, build_record(1, "x" * (MAX_STEP_BYTES - 100))).status_code == 200
    for step in (build_record(2, "x" * 100), STEP | {"result": "x" * 100}):
        assert save(alice, event, step).status_code == 413


def test_size_estimate_covers_the_names_of_records(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    for number in range(1, 4):
        save(alice, event, build_record(number, {}))
    returned = claim_again(alice, event)["steps"]
    assert steps.estimate_size(load_row(world)) >= sum(len(f'"{name}":{{}},') for name in returned)


def test_model_does_not_see_a_record_as_a_finished_step(
    alice: Caller, event: dict[str, Any]
) -> None:
    save(alice, event, build_record(1))
    save(alice, event, STEP)
    settle(alice, event, "release")
    model = ToolCaller(alice)
    assert model.content(model.claim())["finished_steps"] == {"draft": 1}
