"""Tests for the retention of finished assignments."""

from __future__ import annotations

from typing import Any

from sqlalchemy import Table, func, select

from restante.ids import Prefix, decode_id
from restante.models.coordination import (
    Assignment,
    AssignmentEvent,
    AssignmentRouting,
    AssignmentSticky,
)
from tests.blueprints.support.assignments import assign
from tests.blueprints.support.events import settle_next
from tests.support.jobs import make_job
from tests.support.world import Caller, World


def count_rows(world: World, table: Table) -> int:
    counted = select(func.count()).select_from(table)
    return int(world.state.database.run(lambda s: s.execute(counted).scalar_one()))


def test_payload_is_dropped_when_the_assignment_ends(
    world: World, one: Caller, two: Caller, producer: Caller
) -> None:
    """An event's payload is dropped on completion, so the assignment must not keep a copy."""

    def kept(made: dict[str, Any]) -> bytes:
        assignment_id = decode_id(Prefix.ASSIGNMENT, made["assignment_id"])
        query = select(Assignment.payload).where(Assignment.assignment_id == assignment_id)
        found: bytes = world.state.database.run(lambda s: s.execute(query).scalar())
        return found

    open_one = assign(producer, two)
    done, called_off = assign(producer, one), assign(producer, two)
    settle_next(one, "ack")
    path = f"assignments/{called_off['assignment_id']}/cancel"
    assert producer.post(path, {"reason": "by hand"}).status_code == 200
    unroutable = assign(producer, capability="none has it")
    assert [kept(m) for m in (done, called_off, unroutable)] == [b"", b"", b""]
    assert kept(open_one) != b""


def test_finished_assignment_is_pruned_after_event_retention(
    world: World, one: Caller, two: Caller, producer: Caller
) -> None:
    assign(producer, one)
    assign(producer, two)  # and this one stays open
    settle_next(one, "ack")
    for days, kept in ((29, 2), (2, 1)):
        world.pass_time(days * 86_400)
        make_job("cleanup", world.state.database).run_once()
        for table in (Assignment.__table__, AssignmentEvent.__table__, AssignmentRouting.__table__):
            assert count_rows(world, table) == kept


def test_sticky_key_is_pruned_after_90_days(world: World, one: Caller, producer: Caller) -> None:
    assign(producer, one, policy="sticky", sticky_key="acme/site")
    for days, kept in ((89, 1), (2, 0)):
        world.pass_time(days * 86_400)
        make_job("cleanup", world.state.database).run_once()
        assert count_rows(world, AssignmentSticky.__table__) == kept


def test_cancel_scope_does_not_reveal_the_result(
    world: World, producer: Caller, one: Caller
) -> None:
    manager = world.service("acme", "manager", ["tenant:events:publish", "tenant:events:cancel"])
    path = f"assignments/{assign(producer, one)['assignment_id']}"
    settle_next(one, "ack", result={"iban": "s3cret"})
    assert producer.get(path).json["result"] == {"iban": "s3cret"}
    seen = manager.get(path).json
    assert (seen["state"], seen["result"]) == ("completed", None)
