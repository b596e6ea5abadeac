"""A filter selects the waiting events that a bulk job cancels."""

from __future__ import annotations

from typing import Any

import pytest

from restante.bulk import waiting_events
from restante.bulk.waiting_events import select_waiting
from restante.inbox.reading.event_filter import EventFilter
from restante.storage.repeated_select import RepeatedSelect
from tests.support.factories import AgentInbox, pass_time


def test_end_of_the_time_range_is_exclusive(inbox: AgentInbox) -> None:
    earlier = inbox.publish()
    pass_time(inbox.database, 60)
    filters = EventFilter(until=inbox.row(inbox.publish().event_id).available_at)
    selection = select_waiting(inbox.database, inbox.tenant.admin, filters)
    assert selection.events == [earlier.event_id]


@pytest.fixture
def small_scans(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiting_events, "SCAN_SIZE", 2)
    monkeypatch.setattr(waiting_events, "RANGE_SIZE", 2)


@pytest.mark.usefixtures("small_scans")
def test_search_in_several_transactions_finds_each_event_once(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(waiting_events, "MAX_JOB_EVENTS", 11)
    last = inbox.publish(delay_seconds=600)
    scheduled = inbox.publish_many([inbox.publication(delay_seconds=60)] * 5)
    inbox.publish_many([inbox.publication(project="q")] * 4)
    pending = inbox.publish_many([inbox.publication(priority=n % 2) for n in range(5)])
    selection = select_waiting(
        inbox.database, inbox.tenant.admin, EventFilter(project_id=inbox.tenant.projects["p"].id)
    )
    assert selection.events == [event.event_id for event in (*scheduled, last, *reversed(pending))]
    assert not selection.capped


@pytest.mark.servers_only
@pytest.mark.usefixtures("small_scans")
def test_event_that_becomes_the_head_of_its_key_during_the_search_is_found(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, second = inbox.publish_many([inbox.publication(ordering_key="k")] * 2)
    heads, search = inbox.take(), RepeatedSelect.rows_for_each

    def search_and_ack(*args: Any, **kwargs: Any) -> Any:
        found = search(*args, **kwargs)
        if heads:
            inbox.ack(heads.pop())
        return found

    monkeypatch.setattr(RepeatedSelect, "rows_for_each", search_and_ack)
    selection = select_waiting(
        inbox.database, inbox.tenant.admin, EventFilter(project_id=inbox.tenant.projects["p"].id)
    )
    assert (heads, selection.events) == ([], [second.event_id])
