"""Test the event search."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest
from sqlalchemy import select

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.erasure.events import erase
from restante.ids import Prefix, decode_id
from restante.inbox.publishing.publish import publish
from restante.inbox.reading.event_filter import EventFilter
from restante.lifecycle import Status
from restante.models.inbox import ArchivedEvent
from restante.models.members import Role
from restante.operations.restore import restore_inboxes
from restante.reporting.inboxes.inbox_events import Count
from restante.reporting.search import event_search
from restante.reporting.search.event_counts import count_events
from restante.reporting.search.search_terms import load_event_values
from restante.storage import search_steps
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, make_tenant, pass_time

pytestmark = pytest.mark.quick


def find(inbox: AgentInbox, **filters: Any) -> list[bytes | None]:
    """Return the ids of all matching events, read in small pages."""
    administrator = AdminCaller(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    found, token = [], None
    while True:
        page = inbox.run(
            lambda s, token=token: event_search.list_tenant_events(
                s, administrator, EventFilter(**filters), limit=7, token=token
            )
        )
        found += [decode_id(Prefix.EVENT, event.event_id) for event in page.items]
        if (token := page.next_token) is None:
            return found


@pytest.mark.parametrize("scan_limit", [1, 3, 100])
@pytest.mark.parametrize("status", [None, Status.PENDING, Status.SCHEDULED])
def test_steps_list_each_match_once(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch, scan_limit: int, status: Status | None
) -> None:
    monkeypatch.setattr(search_steps, "SCAN_LIMIT", scan_limit)
    delay: dict[str, Any] = {"delay_seconds": 3_600} if status is Status.SCHEDULED else {}
    rare: dict[str, Any] = {"type": "rare", "correlation_id": "C", "ordering_key": "K"}
    pair = [inbox.publication(**rare, **delay), inbox.publication(correlation_id="c", **delay)]
    ids = [event.event_id for event in inbox.publish_many(pair * 9)][::2]
    stranger = make_tenant(inbox.database).agent()
    stranger.publish(**rare, **delay)
    for name, value in rare.items():
        for recipient_id in (None, inbox.id):
            found = find(inbox, status=status, recipient_id=recipient_id, **{name: value})
            assert found == (ids if delay else ids[::-1])
    assert find(inbox, status=status, recipient_id=stranger.id) == []


def test_status_filter_sees_changes_at_once(database: TestDatabase, inbox: AgentInbox) -> None:
    statuses = (Status.PENDING, Status.COMPLETED, Status.QUARANTINED, Status.CLAIMED)
    expected = {status: [inbox.publish().event_id] for status in (*statuses, Status.CANCELLED)}
    expected[Status.EXPIRED] = [inbox.publish(expires_in_seconds=600).event_id]
    inbox.take(limit=1, lease_seconds=600)
    inbox.ack(inbox.take_one())
    inbox.reject(inbox.take_one())
    inbox.take(limit=1, lease_seconds=3_600)
    inbox.cancel(expected[Status.CANCELLED][0])
    pass_time(database, 601)
    assert {status: find(inbox, status=status) for status in expected} == expected


@pytest.mark.parametrize("filters", [{}, {"type": "t"}, {"correlation_id": "C"}])
def test_counts_match_the_lists(inbox: AgentInbox, filters: dict[str, Any]) -> None:
    for each in (inbox, inbox.tenant.agent(), make_tenant(inbox.database).agent()):
        each.publish_many([each.publication(correlation_id="C")] * 4)
        each.publish(type="other")
        each.publish(correlation_id="C", delay_seconds=600)
        each.ack(each.take_one())
        each.reject(each.take_one())
        each.fail(each.take_one(), delay=600)
        each.take_one()
    administrator = AdminCaller(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    for scope, inboxes in ((filters, 2), (filters | {"recipient_id": inbox.id}, 1)):
        counts = inbox.run(partial(count_events, admin=administrator, filters=EventFilter(**scope)))
        assert counts.retries == Count(inboxes, is_exact=True)
        for status, count in ((None, counts.arrived), *counts.by_status.items()):
            assert count == Count(len(find(inbox, status=status, **scope)), is_exact=True)


def test_old_unfinished_events_are_counted_and_on_the_first_page(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search_steps, "SCAN_LIMIT", 2)
    statuses = (Status.QUARANTINED, Status.CLAIMED, Status.PENDING)
    expected = {status: inbox.publish().event_id for status in statuses}
    inbox.reject(inbox.take_one())
    inbox.take(limit=1, lease_seconds=3_600)
    for _ in range(3):
        inbox.cancel(inbox.publish().event_id)
    administrator = AdminCaller(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    search = partial(event_search.list_tenant_events, admin=administrator, limit=7)
    counts = inbox.run(partial(count_events, admin=administrator, filters=EventFilter()))
    assert counts.arrived == counts.by_status[Status.CANCELLED] == Count(2, is_exact=False)
    for status, event_id in expected.items():
        assert counts.by_status[status] == Count(1, is_exact=True)
        page = inbox.run(partial(search, filters=EventFilter(status=status)))
        assert ([event.key.id for event in page.items], page.progress.searched_to) == (
            [event_id],
            None,
        )


def test_values_of_scheduled_events_are_found(database: TestDatabase, inbox: AgentInbox) -> None:
    inbox.publish(type="yearly.report", ordering_key='Yearly "ü"', delay_seconds=3_600)
    make_tenant(database).agent().publish(type="yearly.foreign", delay_seconds=3_600)
    administrator = AdminCaller(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    search = partial(load_event_values, admin=administrator, limit=5)
    assert inbox.run(partial(search, text="EARLY")).by_field["type"] == ["yearly.report"]
    assert inbox.run(partial(search, text='yearly "ü')).by_field["ordering_key"] == ['Yearly "ü"']


def test_erased_keys_are_not_found(inbox: AgentInbox) -> None:
    keys: dict[str, Any] = {"correlation_id": "person", "ordering_key": "person"}
    erased = inbox.publish(**keys).event_id
    inbox.run(lambda s: erase(s, inbox.tenant.id, "test", event_ids=[erased]))
    assert find(inbox, correlation_id="person") == find(inbox, ordering_key="person") == []
    administrator = AdminCaller(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    values = inbox.run(lambda s: load_event_values(s, administrator, "person", limit=5))
    assert not any(values.by_field.values())


def test_type_and_sender_move_with_the_event(database: TestDatabase, inbox: AgentInbox) -> None:
    event_id, sender = inbox.publish(type="a", delay_seconds=60).event_id, inbox.tenant.service.name
    pass_time(database, 61)
    inbox.run_due()
    assert find(inbox, type="a", sender=sender) == [event_id]
    pass_time(database, days=31)
    inbox.retain()
    archived = select(ArchivedEvent.type, ArchivedEvent.sender)
    assert tuple(inbox.run(lambda s: s.execute(archived).one())) == ("a", sender)


def test_events_on_both_sides_of_a_restore_are_found(
    database: TestDatabase, inbox: AgentInbox
) -> None:
    before = inbox.publish().event_id
    restore_inboxes(inbox.database)
    after = inbox.publish().event_id
    assert find(inbox) == [after, before]
    assert find(inbox, recipient_id=inbox.id) == [after, before]


def test_correlation_id_finds_delivery_reports(inbox: AgentInbox) -> None:
    sender = inbox.tenant.agent()
    publication = inbox.publication(correlation_id="C", report=frozenset({"completed"}))
    inbox.run(lambda session: publish(session, sender.agent, [publication]))
    inbox.ack(original := inbox.take_one())
    assert find(inbox, correlation_id="C") == [sender.take_one().id, original.id]
