"""The start of a wait for an outcome races with the end of the event, and with a claim."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.coordination.assignments import AssignmentRequest, assign, watch_assignment
from restante.inbox.leasing.cursor_commit import commit_through
from restante.inbox.leasing.settle import Reject, settle_one
from restante.inbox.reading.receipts import watch_receipt
from restante.inbox.state.awaited_events import NoOutcome
from restante.models.notifications import Notification
from restante.storage.transaction import Database
from restante_server.engine_context import FOLLOWERS
from tests.databases.races.players import Player
from tests.databases.races.verbs import Work, acking, cancelling, claiming, ids, publishing
from tests.support.factories import AgentInbox

pytestmark = pytest.mark.servers_only


def watching(inbox: AgentInbox, event_id: bytes) -> Work:
    return lambda session: watch_receipt(session, inbox.tenant.service, event_id)


def count_notifications(inbox: AgentInbox, subject_id: bytes) -> int:
    query = select(Notification.__table__).where(Notification.recipient_id == subject_id)
    return len(inbox.run(lambda session: session.execute(query).all()))


def prepare_ack(inbox: AgentInbox) -> tuple[bytes, Work]:
    return inbox.publish().event_id, acking(inbox, inbox.take_one())


def prepare_reject(inbox: AgentInbox) -> tuple[bytes, Work]:
    inbox.publish()
    event = inbox.take_one()
    return event.id, lambda s: settle_one(s, inbox.agent, Reject(event.id, event.generation, "no"))


def prepare_commit(inbox: AgentInbox) -> tuple[bytes, Work]:
    return inbox.publish().event_id, lambda session: commit_through(session, inbox.agent, 1, None)


def prepare_cancel(inbox: AgentInbox) -> tuple[bytes, Work]:
    event_id = inbox.publish().event_id
    return event_id, cancelling(inbox, event_id)


def prepare_scheduled_cancel(inbox: AgentInbox) -> tuple[bytes, Work]:
    event_id = inbox.publish(delay_seconds=600).event_id
    return event_id, cancelling(inbox, event_id)


def prepare_supersede(inbox: AgentInbox) -> tuple[bytes, Work]:
    return inbox.publish(supersedes_key="k").event_id, publishing(inbox, supersedes_key="k")


Prepare = Callable[[AgentInbox], tuple[bytes, Work]]
each_ending = pytest.mark.parametrize(
    "prepare",
    [
        prepare_ack,
        prepare_reject,
        prepare_commit,
        prepare_cancel,
        prepare_scheduled_cancel,
        prepare_supersede,
    ],
)


@each_ending
def test_wait_that_starts_during_the_end_sees_the_outcome(
    inbox: AgentInbox, prepare: Prepare
) -> None:
    event_id, end = prepare(inbox)
    ender = Player(inbox.database, end, holding=True)
    waiter = Player(inbox.database, watching(inbox, event_id))
    waiter.wait_until_blocked()
    ender.commit()
    assert waiter.answer()["status"] in ("completed", "quarantined", "cancelled")
    assert count_notifications(inbox, event_id) == 0


@each_ending
def test_end_during_the_start_of_a_wait_notifies(inbox: AgentInbox, prepare: Prepare) -> None:
    event_id, end = prepare(inbox)
    waiter = Player(inbox.database, watching(inbox, event_id), holding=True)
    ender = Player(inbox.database, end)
    ender.wait_until_blocked()
    assert isinstance(waiter.commit(), NoOutcome)
    ender.answer()
    assert count_notifications(inbox, event_id) == 1


def test_start_of_a_wait_does_not_hide_the_event_from_a_claim(inbox: AgentInbox) -> None:
    event_id = inbox.publish().event_id
    waiter = Player(inbox.database, watching(inbox, event_id), holding=True)
    assert ids(Player(inbox.database, claiming(inbox)).answer()) == [event_id]
    waiter.commit()


@pytest.mark.parametrize("first", ["ack", "wait"])
def test_wait_for_an_assignment_does_not_miss_its_ack(inbox: AgentInbox, first: str) -> None:
    context = replace(inbox.database.context, followers=FOLLOWERS)
    database, service = Database(inbox.database.engine, context=context), inbox.tenant.service
    work = AssignmentRequest(project="p", payload=b"{}", candidates=(inbox.id,))
    assignment_id = database.run(lambda session: assign(session, service, work))

    def watch(session: Session) -> Any:
        return watch_assignment(session, service, assignment_id)

    works = [acking(inbox, inbox.take_one()), watch]
    one = Player(database, works.pop(0 if first == "ack" else 1), holding=True)
    two = Player(database, works.pop())
    two.wait_until_blocked()
    one.commit()
    assert (two.answer() == NoOutcome(0)) is (first == "ack")
    assert count_notifications(inbox, assignment_id) == (first == "wait")
    assert database.run(watch) is None
