"""An event has the same fields in each of its three tables."""

from __future__ import annotations

import pytest

from restante.inbox.events.lookup import RowWithPayload, get_event, load_events
from restante.inbox.state.retention import prune_scheduled
from restante.lifecycle import State
from tests.support.factories import PAYLOAD, AgentInbox, pass_time

pytestmark = pytest.mark.quick


def test_scheduled_event_has_defaults_for_the_columns_of_claims(inbox: AgentInbox) -> None:
    event_id = inbox.publish(delay_seconds=60).event_id
    found = inbox.run(lambda session: get_event(session, event_id, RowWithPayload))
    assert (found.table, found.state, found.sequence_number) == (
        "scheduled_event",
        State.SCHEDULED,
        None,
    )
    assert (found.row.attempts, found.row.result, found.row.payload) == (0, None, PAYLOAD)
    assert found.row.redriven is False


def test_events_of_all_tables_load_in_the_order_given(inbox: AgentInbox) -> None:
    archived = inbox.publish().event_id
    inbox.ack(inbox.take_one(), b"7")
    never_due = inbox.publish(delay_seconds=60).event_id
    inbox.cancel(never_due)
    pass_time(inbox.database, days=31)
    inbox.retain()
    inbox.run(prune_scheduled)
    ids = [never_due, inbox.publish(delay_seconds=60).event_id, archived, inbox.publish().event_id]

    found = inbox.run(lambda session: load_events(session, [*ids, bytes(16)], RowWithPayload))

    assert list(found) == ids
    assert [
        (event.table, event.row.sequence_number, event.row.result) for event in found.values()
    ] == [
        ("archived_event", 0, None),
        ("scheduled_event", 0, None),
        ("archived_event", 1, b"7"),
        ("agent_inbox", 2, None),
    ]
