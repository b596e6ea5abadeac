"""A2A requests race with each other, and with claims and acks."""

from __future__ import annotations

import pytest

from restante.a2a.errors import TaskNotCancelable, UnsupportedOperation
from restante.inbox.leasing.settle import Ack, settle_one
from restante.lifecycle import State
from tests.databases.races.players import run_in_turn
from tests.databases.races.verbs import Work, acking, cancelling, claiming
from tests.restante.a2a.support import ASK_FOR_INPUT, A2ATasks
from tests.support.factories import AgentInbox

pytestmark = pytest.mark.servers_only


@pytest.fixture
def tasks(inbox: AgentInbox) -> A2ATasks:
    return A2ATasks(inbox)


def test_cancel_after_an_ack_is_refused(inbox: AgentInbox, tasks: A2ATasks) -> None:
    task = tasks.send()
    with pytest.raises(TaskNotCancelable):
        run_in_turn(inbox, acking(inbox, inbox.take_one()), tasks.canceling(task))
    assert tasks.list_states(task) == ["SUBMITTED", "WORKING", "COMPLETED"]


def test_ack_after_a_cancel_does_not_change_the_task(inbox: AgentInbox, tasks: A2ATasks) -> None:
    task = tasks.send()
    event = inbox.take_one()
    run_in_turn(inbox, tasks.canceling(task), acking(inbox, event))
    assert tasks.list_states(task) == ["SUBMITTED", "WORKING", "CANCELED"]
    assert inbox.state(event.id) is State.COMPLETED


def test_cancel_during_a_claim_asks_the_holder_to_stop(inbox: AgentInbox, tasks: A2ATasks) -> None:
    task = tasks.send()
    (event_id,) = tasks.list_open_events(task)
    run_in_turn(inbox, claiming(inbox), tasks.canceling(task))
    assert tasks.list_states(task) == ["SUBMITTED", "WORKING", "CANCELED"]
    assert inbox.row(event_id).cancel_requested


def test_cancel_of_a_later_event_during_a_claim_cancels_the_task(
    inbox: AgentInbox, tasks: A2ATasks
) -> None:
    task = tasks.send(tasks.send())
    first, second = tasks.list_open_events(task)
    run_in_turn(inbox, claiming(inbox), cancelling(inbox, second))
    assert tasks.list_states(task) == ["SUBMITTED", "WORKING", "CANCELED"]
    assert inbox.row(first).cancel_requested


def test_cancel_during_a_follow_up_cancels_its_event_too(
    inbox: AgentInbox, tasks: A2ATasks
) -> None:
    task = tasks.send()
    run_in_turn(inbox, tasks.sending(task), tasks.canceling(task))
    assert (tasks.list_open_events(task), inbox.take()) == ([], [])


def test_follow_up_after_the_last_ack_is_refused(inbox: AgentInbox, tasks: A2ATasks) -> None:
    task = tasks.send()
    with pytest.raises(UnsupportedOperation):
        run_in_turn(inbox, acking(inbox, inbox.take_one()), tasks.sending(task))
    assert inbox.inbox_row().head == 1


@pytest.mark.parametrize("order", [1, -1])
def test_follow_up_and_request_for_input_leave_the_task_submitted(
    inbox: AgentInbox, tasks: A2ATasks, order: int
) -> None:
    task = tasks.send()
    ack = Ack(inbox.take_one().id, 1, ASK_FOR_INPUT)
    steps: list[Work] = [tasks.sending(task), lambda session: settle_one(session, inbox.agent, ack)]
    run_in_turn(inbox, *steps[::order])
    assert tasks.list_states(task) == ["SUBMITTED", "WORKING", "INPUT_REQUIRED", "SUBMITTED"]


def test_two_follow_ups_are_delivered_in_order(inbox: AgentInbox, tasks: A2ATasks) -> None:
    task = tasks.send(messageId="1")
    inbox.ack(inbox.take_one(), ASK_FOR_INPUT)
    run_in_turn(inbox, tasks.sending(task, messageId="2"), tasks.sending(task, messageId="3"))
    assert [message["messageId"] for message in tasks.get(task)["history"]] == ["1", "2", "3"]
    for expected in "23":
        (event,) = inbox.take()
        assert event.json["payload"]["message"]["messageId"] == expected
        inbox.ack(event, ASK_FOR_INPUT)


def test_concurrent_repeat_gets_the_same_task(inbox: AgentInbox, tasks: A2ATasks) -> None:
    send = tasks.sending()
    first, second = run_in_turn(inbox, send, send)
    assert (first, inbox.inbox_row().head) == (second, 1)
