"""Test that a task follows its events, however they move or end."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import orjson
import pytest
from sqlalchemy import func, select

from restante.a2a import progress, views
from restante.a2a.errors import TaskNotCancelable, TaskNotFound, UnsupportedOperation
from restante.a2a.retention import prune_tasks
from restante.a2a.tasks import KEPT_RETRY_ENTRIES
from restante.ids import Prefix, encode_id
from restante.inbox.leasing.cursor_commit import commit_through
from restante.inbox.leasing.settle import Ack, Reject
from restante.lifecycle import State
from restante.models.a2a import A2AEntry, A2AMessage, A2ATask
from tests.blueprints.support.a2a import get_state, get_text
from tests.restante.a2a.support import ASK_FOR_INPUT, A2ATasks
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, make_tenant, pass_time, set_rules

pytestmark = pytest.mark.quick

Ending = Callable[[AgentInbox, bytes], object]


def use_up_leases(inbox: AgentInbox, event_id: bytes) -> None:
    while inbox.take():
        pass_time(inbox.database, 3_600)
        inbox.run_due()


def cancel_then_release(inbox: AgentInbox, event_id: bytes) -> None:
    event = inbox.take_one()
    inbox.cancel(event_id, "too late")
    inbox.release(event)


def cancel_then_ack(inbox: AgentInbox, event_id: bytes) -> None:
    event = inbox.take_one()
    inbox.cancel(event_id)
    inbox.ack(event)


def expire(inbox: AgentInbox, event_id: bytes) -> None:
    pass_time(inbox.database, days=31)
    inbox.retain()


ENDINGS: dict[str, tuple[Ending, str, str | None]] = {
    "ack": (lambda m, _: m.ack(m.take_one()), "COMPLETED", None),
    "commit": (
        lambda m, _: m.run(lambda s: commit_through(s, m.agent, 1, None)),
        "COMPLETED",
        None,
    ),
    "reject": (lambda m, _: m.reject(m.take_one(), "Not my job."), "REJECTED", "Not my job."),
    "reject for a loop": (lambda m, _: m.reject(m.take_one(), "loop: x"), "REJECTED", "loop: x"),
    "attempts": (lambda m, _: [m.fail(m.take_one()) for _ in "12"], "FAILED", "it broke"),
    "leases": (use_up_leases, "FAILED", "The lease expired"),
    "releases": (lambda m, _: [m.release(m.take_one()) for _ in "12"], "FAILED", "release_loop"),
    "cancel": (lambda m, event_id: m.cancel(event_id, "too late"), "CANCELED", "too late"),
    "cancel, release": (cancel_then_release, "CANCELED", "too late"),
    "cancel, ack": (cancel_then_ack, "COMPLETED", None),
    "retention": (expire, "FAILED", "retention"),
}


@pytest.mark.parametrize("name", ENDINGS)
def test_end_of_the_event_ends_the_task(inbox: AgentInbox, tasks: A2ATasks, name: str) -> None:
    set_rules(inbox.database, max_attempts=2, max_releases=1)
    end, state, text = ENDINGS[name]
    task = tasks.send()
    end(inbox, *tasks.list_open_events(task))
    ended = tasks.get(task)
    assert get_state(ended) == state
    assert (
        text in get_text(ended["status"]["message"]) if text else "message" not in ended["status"]
    )
    assert tasks.list_open_events(task) == []


def test_task_is_working_while_its_event_is_claimed(inbox: AgentInbox, tasks: A2ATasks) -> None:
    task = tasks.send()
    inbox.fail(inbox.take_one(), delay=5)
    pass_time(inbox.database, 6)
    inbox.renew(inbox.take_one())
    pass_time(inbox.database, 3_600)
    inbox.ack(inbox.take_one())
    assert tasks.list_states(task) == [*["SUBMITTED", "WORKING"] * 3, "COMPLETED"]


def test_read_ends_an_expired_lease_without_maintenance(inbox: AgentInbox, tasks: A2ATasks) -> None:
    task = tasks.send()
    inbox.take_one(lease_seconds=600)
    _, seconds = inbox.run(lambda s: views.read_task(s, tasks.channel, task.public_id))
    assert seconds is not None
    assert 0 < seconds <= 600
    pass_time(inbox.database, 601)
    current, _ = inbox.run(lambda s: views.read_task(s, tasks.channel, task.public_id))
    assert current.state == "TASK_STATE_SUBMITTED"


def test_one_batch_settles_several_tasks(inbox: AgentInbox, tasks: A2ATasks) -> None:
    sent = [tasks.send() for _ in range(3)]
    inbox.publish()
    first, second, third, plain = inbox.take()
    inbox.settle(
        Ack(first.id, 1, b'"yes"'),
        Reject(second.id, 1, "no"),
        Ack(third.id, 1, b'{"a2a": 1}'),
        Ack(plain.id, 1),
    )
    assert [get_state(tasks.get(task)) for task in sent] == ["COMPLETED", "REJECTED", "FAILED"]
    assert inbox.state(third.id) is State.COMPLETED


def test_rolled_back_ack_leaves_the_task_unchanged(inbox: AgentInbox, tasks: A2ATasks) -> None:
    task = tasks.send()
    event = inbox.take_one()

    def fail_afterwards(*arguments: object) -> None:
        progress.update_tasks(*arguments)
        raise ZeroDivisionError

    inbox.database.context.followers = [fail_afterwards]
    with pytest.raises(ZeroDivisionError):
        inbox.ack(event)
    assert (inbox.state(event.id), get_state(tasks.get(task))) == (State.CLAIMED, "WORKING")


def test_plain_events_do_not_reach_the_listener(inbox: AgentInbox, tasks: A2ATasks) -> None:
    task = tasks.send()
    (event_id,) = tasks.list_open_events(task)
    inbox.take_one()
    inbox.database.context.followers = [lambda *_: pytest.fail("The listener was called.")]
    payload = orjson.dumps({"task_id": task.public_id})
    for _ in range(2):
        inbox.publish(payload=payload, supersedes_key=task.public_id)
    inbox.release(inbox.take_one())
    inbox.ack(inbox.take_one())
    assert (inbox.state(event_id), get_state(tasks.get(task))) == (State.CLAIMED, "WORKING")


def test_redrive_discard_and_archive_leave_an_ended_task_alone(
    inbox: AgentInbox, tasks: A2ATasks
) -> None:
    redriven, discarded = tasks.send(), tasks.send()
    first, second = inbox.take()
    inbox.settle(Reject(first.id, 1, "no"), Reject(second.id, 1, "no"))
    before = [tasks.get(redriven), tasks.get(discarded)]
    inbox.redrive(first.id)
    inbox.ack(inbox.take_one(), b'"yes"')
    inbox.discard(second.id)
    pass_time(inbox.database, days=31)
    assert inbox.retain() == 2
    assert [tasks.get(redriven), tasks.get(discarded)] == before


def test_cancel_is_final_although_the_holder_acks(inbox: AgentInbox, tasks: A2ATasks) -> None:
    task = tasks.send()
    tasks.send(task)
    _, queued = tasks.list_open_events(task)
    event = inbox.take_one()
    assert tasks.cancel(task).state == "TASK_STATE_CANCELED"
    canceled = tasks.get(task)
    assert inbox.renew(event)["cancel_requested"] is True
    assert inbox.state(queued) is State.CANCELLED
    assert inbox.ack(event, b'"done"')["status"] == "completed"
    assert tasks.get(task) == canceled
    with pytest.raises(TaskNotCancelable):
        tasks.cancel(task)
    with pytest.raises(UnsupportedOperation):
        tasks.send(task)


def test_early_message_waits_for_the_request_for_input(inbox: AgentInbox, tasks: A2ATasks) -> None:
    task = tasks.send()
    first = inbox.take_one()
    assert tasks.send(task).state == "TASK_STATE_WORKING"
    assert inbox.take() == []
    inbox.ack(first, ASK_FOR_INPUT)
    inbox.ack(inbox.take_one())
    states = ["SUBMITTED", "WORKING", "INPUT_REQUIRED", "SUBMITTED", "WORKING", "COMPLETED"]
    assert tasks.list_states(task) == states


@pytest.mark.parametrize("name", ["ack", "reject", "cancel", "retention"])
def test_end_of_a_task_cancels_its_later_messages_and_says_so(
    database: TestDatabase, name: str
) -> None:
    inbox = make_tenant(database, on_quarantine="hold").agent()
    tasks = A2ATasks(inbox)
    task = tasks.send()
    for _ in range(2):
        tasks.send(task)
    first, *later = tasks.list_open_events(task)
    end, state, _ = ENDINGS[name]
    end(inbox, first)
    ended = tasks.get(task)
    assert get_state(ended) == state
    assert "(2 left)" in get_text(ended["status"]["message"])
    assert {inbox.state(event_id) for event_id in later} <= {State.CANCELLED, None}
    assert inbox.take() == []


def test_message_beyond_the_loop_limit_fails_its_task(inbox: AgentInbox) -> None:
    sender = inbox.tenant.agent()
    cause = {"causation_id": encode_id(Prefix.EVENT, sender.publish().event_id)}
    projects = {"p": replace(inbox.tenant.projects["p"], max_hops=0)}
    tasks = A2ATasks(inbox, replace(sender.agent, projects=projects))
    for task in (tasks.send(metadata=cause), tasks.send(tasks.send(), metadata=cause)):
        assert task.state == "TASK_STATE_FAILED"
        assert "max_hops" in get_text(tasks.get(task)["status"]["message"])
    assert inbox.take() == []


def test_task_is_bounded(
    inbox: AgentInbox, tasks: A2ATasks, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante.a2a.tasks.MAX_MESSAGES", 2)
    task = tasks.send(tasks.send())
    with pytest.raises(UnsupportedOperation, match="limit of 2 messages"):
        tasks.send(task)
    monkeypatch.setattr("restante.a2a.tasks.MAX_TASK_BYTES", 1)
    for _ in range(KEPT_RETRY_ENTRIES):
        inbox.release(inbox.take_one())
    assert len(tasks.list_states(task)) == KEPT_RETRY_ENTRIES
    assert len(tasks.get(task)["history"]) == 2
    inbox.ack(inbox.take_one(), ASK_FOR_INPUT)
    assert "limit of 1 bytes" in get_text(tasks.get(task)["status"]["message"])
    with pytest.raises(UnsupportedOperation, match="or 1 bytes"):
        tasks.send(tasks.send())


def test_only_idle_tasks_are_pruned_after_the_retention_period(
    inbox: AgentInbox, tasks: A2ATasks
) -> None:
    completed, _, waiting = tasks.send(messageId="first"), tasks.send(), tasks.send()
    inbox.ack(inbox.take_one())
    inbox.ack(inbox.take_one(), ASK_FOR_INPUT)
    pass_time(inbox.database, days=29)
    assert inbox.run(prune_tasks) == 0
    pass_time(inbox.database, days=3)
    assert inbox.run(prune_tasks) == 2
    with pytest.raises(TaskNotFound):
        tasks.get(completed)
    assert get_state(tasks.get(waiting)) == "SUBMITTED"
    inbox.set_limits(status="removed")
    inbox.retain()
    pass_time(inbox.database, days=32)
    assert inbox.run(prune_tasks) == 1
    for table in (A2ATask.__table__, A2AEntry.__table__, A2AMessage.__table__):
        count = select(func.count()).select_from(table)
        assert inbox.run(lambda s, count=count: s.execute(count).scalar()) == 0


def test_task_is_pruned_a_day_after_its_event_is_archived(
    inbox: AgentInbox, tasks: A2ATasks
) -> None:
    tasks.send()
    event = inbox.take_one()
    inbox.ack(event)
    pass_time(inbox.database, days=30.5)
    assert inbox.run(prune_tasks) == 0
    inbox.retain()
    pass_time(inbox.database, days=1)
    assert inbox.run(prune_tasks) == 1
