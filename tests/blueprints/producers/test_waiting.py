"""Test `wait_seconds` on receipts and assignments.

The hub's wait is replaced by a function that runs a step of the test, so no test needs threads.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from sqlalchemy import delete, func, select

from restante.ids import Prefix, decode_id
from restante.inbox.state import retention, timers
from restante.models.inbox import InboxEvent
from restante.models.notifications import Notification
from restante.notifications.notify import OUTCOME
from tests.blueprints.support.assignments import assign
from tests.blueprints.support.events import settle_next
from tests.blueprints.support.waits import Waits, replace_waits
from tests.support.world import Caller, World, unknown_id, verbs

pytestmark = pytest.mark.usefixtures("stopped_clock", "database")


@pytest.fixture
def waits(world: World, monkeypatch: pytest.MonkeyPatch) -> Waits:
    return replace_waits(world, monkeypatch)


def publish(producer: Caller, recipient: Caller, **fields: Any) -> str:
    """Publish an event and return the path of its receipt."""
    return f"events/{producer.publish(recipient, **fields)[0]['event_id']}"


def run_later(world: World, seconds: float, agent: Caller, *jobs: Callable[..., Any]) -> None:
    world.pass_time(seconds)
    for job in jobs:
        world.state.database.run(partial(job, recipient_id=decode_id(Prefix.AGENT, agent.id)))


def count_outcome_notifications(world: World) -> int:
    query = select(func.count()).where(Notification.project_id == OUTCOME)
    return int(world.state.database.run(lambda s: s.execute(query).scalar_one()))


def test_every_way_to_end_an_event_ends_the_wait(
    world: World, alice: Caller, ci: Caller, waits: Waits
) -> None:
    def turn(_: str) -> None:
        (event,) = alice.claim()
        ack = {"event_id": event["event_id"], "claim_generation": 1}
        alice.post("A/inbox/turn", {"ack": [ack]})

    def lose_lease(_: str) -> None:
        alice.claim(lease_seconds=1)
        run_later(world, 2, alice, timers.run_due)

    def commit(_: str) -> None:
        alice.post("A/inbox/commit", {"through_cursor": alice.get("A/inbox/stats").json["head"]})

    def cancel(path: str) -> None:
        ci.post(f"{path}/cancel", {"reason": "done"})

    def supersede(_: str) -> None:
        cancel(publish(ci, alice, supersedes_key="k"))

    def ack_when_due(_: str) -> None:
        world.pass_time(100)
        settle_next(alice, "ack")

    def archive(_: str) -> None:
        jobs = (retention.advance_oldest_cursor, retention.archive)
        run_later(world, 31 * 86_400, alice, *jobs)

    ways: list[tuple[str, dict[str, Any], Callable[[str], object]]] = [
        ("completed", {}, lambda _: settle_next(alice, "ack")),
        ("completed", {}, turn),
        ("completed", {}, commit),
        ("completed", {"delay_seconds": 100}, ack_when_due),
        ("quarantined", {}, lambda _: settle_next(alice, "reject", reason="no")),
        ("quarantined", {"max_attempts": 1}, lose_lease),
        ("cancelled", {}, cancel),
        ("cancelled", {"delay_seconds": 100}, cancel),
        ("cancelled", {"supersedes_key": "k"}, supersede),
        ("cancelled", {"supersedes_key": "k", "delay_seconds": 100}, supersede),
        (
            "expired",
            {"expires_in_seconds": 99},
            lambda _: run_later(world, 99, alice, timers.run_due),
        ),
    ]
    for status, fields, end in ways:
        path = publish(ci, alice, **fields)
        assert waits.get(ci, path, partial(end, path)).json["status"] == status
        assert waits.get(ci, path).json["status"] == status
    # The token does not outlive the retention period, so only the notification is checked.
    path = publish(ci, alice)
    waits.get(ci, path, partial(archive, path))
    assert waits.notified == [True] * (len(ways) + 1)
    assert count_outcome_notifications(world) == len(ways) + 1


def test_wait_ends_with_the_current_receipt(alice: Caller, bob: Caller, waits: Waits) -> None:
    path = publish(bob, alice, backoff={"base_seconds": 50, "max_seconds": 50})
    receipt = waits.get(bob, path, alice.claim).json
    assert (receipt["status"], waits.notified, waits.clock.now) == ("claimed", [False], 20)
    assert receipt == bob.get(path).json


def test_wait_runs_the_timers_of_an_idle_inbox(alice: Caller, ci: Caller, waits: Waits) -> None:
    assert waits.get(ci, publish(ci, alice, expires_in_seconds=5)).json["expired_at"]
    path = publish(ci, alice, max_attempts=1)
    alice.claim(lease_seconds=5)
    assert waits.get(ci, path).json["status"] == "quarantined"
    path = f"assignments/{assign(ci, alice, deadline_seconds=5)['assignment_id']}"
    assert waits.get(ci, path).json["state"] == "expired"
    assert waits.clock.now <= 15


def test_drain_ends_the_wait(world: World, alice: Caller, bob: Caller, waits: Waits) -> None:
    path = publish(bob, alice)
    waits.steps = [world.state.hub.drain]
    for _ in range(2):
        assert bob.get(f"{path}?wait_seconds=30").json["status"] == "pending"
    assert len(waits.notified) == 1
    assert world.state.hub.is_empty


@pytest.mark.parametrize("grants", [[], verbs("other")])
def test_withdrawn_grant_ends_the_wait(
    world: World, alice: Caller, waits: Waits, grants: list[str]
) -> None:
    asker = world.agent("acme", "asker", verbs("main") + verbs("other"))
    admin = world.service("acme", "admin", ["tenant:grants:write"])
    withdraw = partial(
        admin.call, "PUT", f"admin/agents/{asker.id}/grants", json={"grants": grants}
    )
    assert waits.get(asker, publish(asker, alice), withdraw).status_code == 401


def test_only_a_visible_event_is_awaited(
    world: World, alice: Caller, bob: Caller, ci: Caller, waits: Waits
) -> None:
    world.tenant("globex", "main")
    foreign = world.service("globex", "reader", ["tenant:events:read"])
    paths = [publish(ci, alice), f"assignments/{assign(ci, alice)['assignment_id']}"]
    for path in (*paths, f"events/{unknown_id('evt')}", "events/x", "assignments/x"):
        assert [waits.get(caller, path).status_code for caller in (bob, foreign)] == [404, 404]
    for path in paths:
        assert [ci.get(f"{path}?wait_seconds={n}").status_code for n in (31, -1)] == [422, 422]
    acks = [{"event_id": event["event_id"], "claim_generation": 1} for event in alice.claim()]
    assert len(alice.post("A/inbox/settle", {"ack": acks}).json["results"]) == 2
    assert (waits.notified, count_outcome_notifications(world)) == ([], 0)


def test_assignment_wait_continues_while_the_work_is_rerouted(
    alice: Caller, bob: Caller, ci: Caller, waits: Waits
) -> None:
    def reject_then_ack() -> None:
        settle_next(alice, "reject", reason="busy")
        assert count_outcome_notifications(waits.world) == 0
        settle_next(bob, "ack", result=[1])

    def start(*candidates: Caller) -> str:
        return f"assignments/{assign(ci, *candidates)['assignment_id']}"

    assert waits.get(ci, start(alice, bob), reject_then_ack).json["result"] == [1]
    reject = partial(settle_next, alice, "reject", reason="busy")
    assert waits.get(ci, start(alice), reject).json["state"] == "unroutable"
    path = start(alice)
    cancel = partial(ci.post, f"{path}/cancel", {"reason": "done"})
    assert waits.get(ci, path, cancel).json["state"] == "cancelled"
    assert waits.get(ci, start(alice)).json["state"] == "assigned"
    assert waits.notified == [True, True, True, False]


def test_waiting_costs_few_statements(
    alice: Caller, bob: Caller, waits: Waits, record_statements: Callable[[], Any]
) -> None:
    path, by_ack = publish(bob, alice), []

    def ack() -> None:
        with record_statements() as statements:
            settle_next(alice, "ack")
        by_ack.extend(statements)

    with record_statements() as total:
        assert waits.get(bob, path, ack).json["status"] == "completed"
    assert len(total) - len(by_ack) <= 8, total


def test_event_deleted_during_the_wait_returns_404(
    world: World, alice: Caller, ci: Caller, waits: Waits
) -> None:
    delete_event = partial(world.state.database.run, lambda s: s.execute(delete(InboxEvent)))
    assert waits.get(ci, publish(ci, alice), delete_event).status_code == 404
