"""The queue, lease and timer entries follow the event rows, and deleting them locks nothing else."""

from __future__ import annotations

from datetime import datetime
from types import SimpleNamespace

import pytest
from sqlalchemy import func, select, text

from restante.inbox.events import indexes
from restante.lifecycle import State
from restante.models.inbox import LeaseEntry, QueueEntry, TimerEntry
from restante.storage.statements import MAX_KEYS
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox

DUE_AT = datetime(2030, 1, 1)


def count_entries(database: TestDatabase) -> list[int]:
    """Return the numbers of queue, lease and timer entries."""
    with database.engine.connect() as connection:
        return [
            connection.execute(select(func.count()).select_from(table)).scalar_one()
            for table in (QueueEntry.__table__, LeaseEntry.__table__, TimerEntry.__table__)
        ]


def make_events(
    recipient: bytes, numbers: range | list[int], state: State
) -> list[SimpleNamespace]:
    shared = {"project_id": bytes(16), "rank": 0, "state": state, "due_at": DUE_AT}
    return [
        SimpleNamespace(recipient_id=recipient * 16, sequence_number=n, **shared) for n in numbers
    ]


def test_plain_event_has_no_timer_and_leaves_no_entries(
    inbox: AgentInbox, database: TestDatabase
) -> None:
    inbox.publish()
    assert count_entries(database) == [1, 0, 0]
    event = inbox.take_one()
    assert count_entries(database) == [0, 1, 0]
    inbox.ack(event)
    assert count_entries(database) == [0, 0, 0]


def test_delete_spans_inboxes_and_statements(database: TestDatabase) -> None:
    events = make_events(b"a", range(1, MAX_KEYS + 9), State.CLAIMED)
    events += make_events(b"b", [1, 3, 4], State.DELAYED)
    kept = make_events(b"b", [2], State.DELAYED)
    database.run(lambda s: indexes.add_entries(s, events + kept))
    database.run(lambda s: indexes.delete_entries(s, events))
    assert count_entries(database) == [1, 0, 1]
    database.run(lambda s: indexes.delete_entries(s, kept))


@pytest.mark.servers_only
@pytest.mark.parametrize("state", [State.DELAYED, State.CLAIMED])
@pytest.mark.parametrize("recipients", [[b"a"], [b"a", b"b"]])
@pytest.mark.parametrize("numbers", [[2], [2, 3], [2, 3, 4], [2, 4, 5, 7], list(range(2, 40))])
def test_delete_from_a_tiny_table_does_not_wait_for_neighbouring_rows(
    database: TestDatabase, state: State, recipients: list[bytes], numbers: list[int]
) -> None:
    mine = [event for name in recipients for event in make_events(name, numbers, state)]
    others = make_events(b"a", [1, numbers[-1] + 1], state)
    database.run(lambda s: indexes.add_entries(s, mine + others))
    holder, deleter = database.new_session(), database.new_session()
    try:
        holder.connection().execute(
            text(
                f"ANALYZE TABLE {QueueEntry.__table__}, {LeaseEntry.__table__}, {TimerEntry.__table__}"
            )
        ).close()
        for event in others:
            indexes.delete_entries(holder, [event])
        holder.connection()
        indexes.delete_entries(deleter, mine)
        deleter.commit()  # A wait for the holder would end in a lock wait timeout.
        holder.commit()
    finally:
        holder.close()
        deleter.close()
    assert count_entries(database) == [0, 0, 0]
