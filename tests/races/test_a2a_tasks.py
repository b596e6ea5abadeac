"""A2A requests race with each other, and with claims and acks."""

from __future__ import annotations

import pytest

from restante.a2a.errors import TaskNotCancelable, UnsupportedOperation
from restante.inbox.leasing.settle import Ack, settle_one
from restante.lifecycle import State
from testkit.factories import Mailbox
from tests.races.players import Player
from tests.races.verbs import Work, acking, cancelling, claiming
from tests.restante.a2a.support import ASK_FOR_INPUT, A2ATasks

pytestmark = pytest.mark.servers_only


@pytest.fixture
def tasks(mail: Mailbox) -> A2ATasks:
    return A2ATasks(mail)


def run_in_order(mail: Mailbox, first: Work, second: Work) -> tuple[object, object]:
    """Start `second` while `first` holds its locks. Return both results."""
    holder = Player(mail.database, first, holding=True)
    waiter = Player(mail.database, second)
    waiter.wait_until_blocked()
    return holder.commit(), waiter.answer()


def test_cancel_after_an_ack_is_refused(mail: Mailbox, tasks: A2ATasks) -> None:
    task = tasks.send()
    with pytest.raises(TaskNotCancelable):
        run_in_order(mail, acking(mail, mail.take_one()), tasks.canceling(task))
    assert tasks.list_states(task) == ["SUBMITTED", "WORKING", "COMPLETED"]


def test_ack_after_a_cancel_does_not_change_the_task(mail: Mailbox, tasks: A2ATasks) -> None:
    task = tasks.send()
    event = mail.take_one()
    run_in_order(mail, tasks.canceling(task), acking(mail, event))
    assert tasks.list_states(task) == ["SUBMITTED", "WORKING", "CANCELED"]
    assert mail.state(event.id) is State.COMPLETED


def test_cancel_during_a_claim_asks_the_holder_to_stop(mail: Mailbox, tasks: A2ATasks) -> None:
    task = tasks.send()
    (event_id,) = tasks.list_open_events(task)
    run_in_order(mail, claiming(mail), tasks.canceling(task))
    assert tasks.list_states(task) == ["SUBMITTED", "WORKING", "CANCELED"]
    assert mail.row(event_id).cancel_requested


def test_cancel_of_a_later_event_during_a_claim_cancels_the_task(
    mail: Mailbox, tasks: A2ATasks
) -> None:
    task = tasks.send(tasks.send())
    first, second = tasks.list_open_events(task)
    run_in_order(mail, claiming(mail), cancelling(mail, second))
    assert tasks.list_states(task) == ["SUBMITTED", "WORKING", "CANCELED"]
    assert mail.row(first).cancel_requested


def test_cancel_during_a_follow_up_cancels_its_event_too(mail: Mailbox, tasks: A2ATasks) -> None:
    task = tasks.send()
    run_in_order(mail, tasks.sending(task), tasks.canceling(task))
    assert (tasks.list_open_events(task), mail.take()) == ([], [])


def test_follow_up_after_the_last_ack_is_refused(mail: Mailbox, tasks: A2ATasks) -> None:
    task = tasks.send()
    with pytest.raises(UnsupportedOperation):
        run_in_order(mail, acking(mail, mail.take_one()), tasks.sending(task))
    assert mail.inbox_row().head == 1


@pytest.mark.parametrize("order", [1, -1])
def test_follow_up_and_request_for_input_leave_the_task_submitted(
    mail: Mailbox, tasks: A2ATasks, order: int
) -> None:
    task = tasks.send()
    ack = Ack(mail.take_one().id, 1, ASK_FOR_INPUT)
    steps: list[Work] = [tasks.sending(task), lambda session: settle_one(session, mail.agent, ack)]
    run_in_order(mail, *steps[::order])
    assert tasks.list_states(task) == ["SUBMITTED", "WORKING", "INPUT_REQUIRED", "SUBMITTED"]


def test_two_follow_ups_are_delivered_in_order(mail: Mailbox, tasks: A2ATasks) -> None:
    task = tasks.send(messageId="1")
    mail.ack(mail.take_one(), ASK_FOR_INPUT)
    run_in_order(mail, tasks.sending(task, messageId="2"), tasks.sending(task, messageId="3"))
    assert [message["messageId"] for message in tasks.get(task)["history"]] == ["1", "2", "3"]
    for expected in "23":
        (event,) = mail.take()
        assert event.told["payload"]["message"]["messageId"] == expected
        mail.ack(event, ASK_FOR_INPUT)


def test_concurrent_repeat_gets_the_same_task(mail: Mailbox, tasks: A2ATasks) -> None:
    send = tasks.sending()
    first, second = run_in_order(mail, send, send)
    assert (first, mail.inbox_row().head) == (second, 1)
