"""A filter selects the waiting events that a bulk job cancels."""

from __future__ import annotations

from restante.bulk.waiting_events import WaitingFilter, select_waiting
from tests.support.factories import AgentInbox, pass_time


def test_end_of_the_time_range_is_exclusive(inbox: AgentInbox) -> None:
    earlier = inbox.publish()
    pass_time(inbox.database, 60)
    filters = WaitingFilter(until=inbox.row(inbox.publish().event_id).available_at)
    selection = inbox.run(lambda session: select_waiting(session, inbox.tenant.id, filters))
    assert selection.events == [earlier.event_id]
