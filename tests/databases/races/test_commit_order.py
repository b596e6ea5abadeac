"""Sequence numbers follow commit order, so a reader never misses an event."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable

import orjson
import pytest
from sqlalchemy.orm import Session

from restante.inbox import Published
from restante.inbox.publishing.publish import publish
from tests.databases.races.players import Player, at_once
from tests.databases.races.verbs import publishing, scavenging
from tests.support.factories import AgentInbox, pass_time

pytestmark = [pytest.mark.quick, pytest.mark.servers_only]


class Cursor:
    """A reader that follows its cursor and records the sequence numbers."""

    def __init__(self, inbox: AgentInbox) -> None:
        self.inbox, self.at = inbox, 0
        self.seen: list[int] = []

    def poll(self) -> list[int]:
        page = self.inbox.page(after_cursor=self.at, limit=50)
        found = [orjson.loads(e)["sequence_number"] for e in page.events]
        self.seen += found
        self.at = page.next_cursor
        return found


def test_later_commit_gets_the_later_sequence_number(inbox: AgentInbox) -> None:
    cursor = Cursor(inbox)

    def publish_early(session: Session) -> tuple[Published, Published]:
        (first,) = publish(session, inbox.tenant.service, [inbox.publication()])
        assert cursor.poll() == []
        second = inbox.publish()
        assert (second.sequence_number, cursor.poll()) == (1, [1])
        return first, second

    first, second = inbox.run(publish_early)
    assert (first.sequence_number, cursor.poll()) == (2, [2])
    assert first.event_id < second.event_id


@pytest.mark.parametrize("end", ["commits", "rolls back"])
def test_numbered_publish_blocks_the_next_until_it_ends(inbox: AgentInbox, end: str) -> None:
    cursor = Cursor(inbox)
    first = Player(inbox.database, publishing(inbox), holding=True)
    second = Player(inbox.database, publishing(inbox))
    second.wait_until_blocked()
    assert cursor.poll() == []
    if end == "commits":
        first.commit()
        (later,) = second.answer()
        assert later.sequence_number == 2
        assert cursor.poll() == [1, 2]
    else:
        first.roll_back()
        (later,) = second.answer()
        assert later.sequence_number == 1
        assert cursor.poll() == [1]


def test_publisher_waits_for_scheduler_to_assign_numbers(inbox: AgentInbox) -> None:
    cursor = Cursor(inbox)
    inbox.publish(delay_seconds=5)
    pass_time(inbox.database, 5)
    scheduler = Player(inbox.database, scavenging(inbox), holding=True)
    publisher = Player(inbox.database, publishing(inbox))
    publisher.wait_until_blocked()
    assert inbox.inbox_row().head == 0
    scheduler.commit()
    assert publisher.answer()[0].sequence_number == 2
    assert cursor.poll() == [1, 2]


def test_polling_reader_misses_no_event(inbox: AgentInbox) -> None:
    """Publishers mix single events, batches, fan-outs and rollbacks."""
    other = inbox.tenant.agent()
    cursor, stop = Cursor(inbox), threading.Event()
    errors: list[BaseException] = []

    def read() -> None:
        try:
            while not stop.is_set():
                cursor.poll()
        except BaseException as error:  # noqa: BLE001 - shown below
            errors.append(error)

    draw = random.Random(7)

    def one(number: int) -> Callable[[Session], object]:
        size, fails = draw.randint(1, 4), draw.random() < 0.2
        recipients = (inbox.id, other.id) if draw.random() < 0.3 else (inbox.id,)
        many = [inbox.publication(recipients=recipients, correlation_id=f"{number}")] * size

        def work(session: Session) -> object:
            events = publish(session, inbox.tenant.service, many)
            if fails:
                raise ZeroDivisionError
            return [p for p in events if p.recipient_id == inbox.id]

        return work

    reader = threading.Thread(target=read)
    reader.start()
    published = 0
    for turn in range(12):
        for outcome in at_once(inbox.database, [one(turn * 4 + i) for i in range(4)]):
            published += 0 if isinstance(outcome, ZeroDivisionError) else len(outcome)
    stop.set()
    reader.join(30)
    cursor.poll()
    assert not errors
    assert cursor.seen == list(range(1, published + 1))
    assert inbox.inbox_row().head == published > 30
    assert inbox.database.retries == {}
