"""The start of a wait for an outcome races with the end of the event, and with a claim."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from sqlalchemy import select

from restante.coordination.assignments import AssignmentRequest, assign, watch_assignment
from restante.inbox.leasing.commit import commit_through
from restante.inbox.leasing.settle import Reject, settle_one
from restante.inbox.publishing.receipts import watch_receipt
from restante.inbox.waiting import NoOutcome
from restante.session import Session
from restante.storage.tables.notifications import notification
from restante.storage.transaction import Database
from restante_server.engine_context import FOLLOWERS
from testkit.factories import Mailbox
from tests.races.players import Player
from tests.races.verbs import Work, acking, cancelling, claiming, ids, publishing

pytestmark = pytest.mark.servers_only


def watching(mail: Mailbox, event_id: bytes) -> Work:
    return lambda session: watch_receipt(session, mail.tenant.service, event_id)


def count_notifications(mail: Mailbox, subject_id: bytes) -> int:
    query = select(notification).where(notification.c.recipient_id == subject_id)
    return len(mail.run(lambda session: session.execute(query).all()))


def prepare_ack(mail: Mailbox) -> tuple[bytes, Work]:
    return mail.publish().event_id, acking(mail, mail.take_one())


def prepare_reject(mail: Mailbox) -> tuple[bytes, Work]:
    mail.publish()
    event = mail.take_one()
    return event.id, lambda s: settle_one(s, mail.agent, Reject(event.id, event.generation, "no"))


def prepare_commit(mail: Mailbox) -> tuple[bytes, Work]:
    return mail.publish().event_id, lambda session: commit_through(session, mail.agent, 1, None)


def prepare_cancel(mail: Mailbox) -> tuple[bytes, Work]:
    event_id = mail.publish().event_id
    return event_id, cancelling(mail, event_id)


def prepare_scheduled_cancel(mail: Mailbox) -> tuple[bytes, Work]:
    event_id = mail.publish(delay_seconds=600).event_id
    return event_id, cancelling(mail, event_id)


def prepare_supersede(mail: Mailbox) -> tuple[bytes, Work]:
    return mail.publish(supersedes_key="k").event_id, publishing(mail, supersedes_key="k")


Prepare = Callable[[Mailbox], tuple[bytes, Work]]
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
def test_wait_that_starts_during_the_end_sees_the_outcome(mail: Mailbox, prepare: Prepare) -> None:
    event_id, end = prepare(mail)
    ender = Player(mail.database, end, holding=True)
    waiter = Player(mail.database, watching(mail, event_id))
    waiter.wait_until_blocked()
    ender.commit()
    assert waiter.answer()["status"] in ("completed", "quarantined", "cancelled")
    assert count_notifications(mail, event_id) == 0


@each_ending
def test_end_during_the_start_of_a_wait_notifies(mail: Mailbox, prepare: Prepare) -> None:
    event_id, end = prepare(mail)
    waiter = Player(mail.database, watching(mail, event_id), holding=True)
    ender = Player(mail.database, end)
    ender.wait_until_blocked()
    assert isinstance(waiter.commit(), NoOutcome)
    ender.answer()
    assert count_notifications(mail, event_id) == 1


def test_start_of_a_wait_does_not_hide_the_event_from_a_claim(mail: Mailbox) -> None:
    event_id = mail.publish().event_id
    waiter = Player(mail.database, watching(mail, event_id), holding=True)
    assert ids(Player(mail.database, claiming(mail)).answer()) == [event_id]
    waiter.commit()


@pytest.mark.parametrize("first", ["ack", "wait"])
def test_wait_for_an_assignment_does_not_miss_its_ack(mail: Mailbox, first: str) -> None:
    context = replace(mail.database.context, followers=FOLLOWERS)
    database, service = Database(mail.database.engine, context=context), mail.tenant.service
    work = AssignmentRequest(project="p", payload=b"{}", candidates=(mail.id,))
    assignment_id = database.run(lambda session: assign(session, service, work))

    def watch(session: Session) -> Any:
        return watch_assignment(session, service, assignment_id)

    works = [acking(mail, mail.take_one()), watch]
    one = Player(database, works.pop(0 if first == "ack" else 1), holding=True)
    two = Player(database, works.pop())
    two.wait_until_blocked()
    one.commit()
    assert (two.answer() == NoOutcome(0)) is (first == "ack")
    assert count_notifications(mail, assignment_id) == (first == "wait")
    assert database.run(watch) is None
