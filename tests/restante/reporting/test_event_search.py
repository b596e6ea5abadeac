"""Test the event search together with the index that a background job maintains for it."""

from __future__ import annotations

from functools import partial
from typing import Any
from unittest.mock import Mock

import pytest
from sqlalchemy import select

from restante.accounts.operators import Administrator
from restante.audit.entries import IN_PROCESS
from restante.erasure.events import erase
from restante.inbox.search_index import index_events, list_unindexed
from restante.lifecycle import Status
from restante.operations.restore import restore_inboxes
from restante.permissions.roles import Role
from restante.quarantine.redrive import redrive
from restante.reporting import event_search
from restante.reporting.event_filter import EventFilter
from restante.reporting.search_terms import find_event_values
from restante.storage.ids import Prefix, decode_id
from restante.storage.tables.search import search_entry, search_term
from restante_server.jobs import search_index
from testkit.factories import AgentInbox, make_tenant, pass_time
from tests.support.databases import TestDatabase
from tests.support.jobs import make_job


@pytest.fixture
def inbox(database: TestDatabase) -> AgentInbox:
    return make_tenant(database).agent()


def find(inbox: AgentInbox, **filters: Any) -> list[bytes | None]:
    """Return the ids of all matching events, read in small pages."""
    administrator = Administrator(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    found, token = [], None
    while True:
        page = inbox.run(
            lambda s, token=token: event_search.list_tenant_events(
                s, administrator, EventFilter(**filters), limit=7, token=token
            )
        )
        found += [decode_id(Prefix.EVENT, event.event_id) for event in page.events]
        if (token := page.next_page_token) is None:
            return found


def read_column(inbox: AgentInbox, column: Any) -> list[Any]:
    return inbox.run(lambda session: list(session.scalars(select(column))))


def test_indexed_and_new_events_are_each_listed_once(
    database: TestDatabase, inbox: AgentInbox
) -> None:
    inboxes = [inbox.tenant.agent() for _ in range(35)]
    ids = [each.publish(type="rare", correlation_id="C").event_id for each in inboxes]
    make_tenant(database).agent().publish(type="rare", correlation_id="C")
    inbox.publish(type="common", correlation_id="c")
    assert make_job("search_index", database).run_once()["indexed"] == 37
    ids += [each.publish(type="rare", correlation_id="C").event_id for each in inboxes[:9]]
    for filters in ({"type": "rare"}, {"correlation_id": "C", "status": Status.PENDING}):
        assert find(inbox, **filters) == ids[::-1]


def test_two_jobs_index_an_event_once(inbox: AgentInbox) -> None:
    inbox.publish()
    (unindexed,) = inbox.run(lambda s: list_unindexed(s, limit=5))
    results = [inbox.run(lambda s: index_events(s, unindexed, limit=5)) for _ in range(2)]
    assert results == [(1, True), (0, True)]


def test_status_filter_sees_changes_after_indexing(
    database: TestDatabase, inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search_index, "BATCH_SIZE", 1)
    statuses = (Status.COMPLETED, Status.QUARANTINED, Status.CLAIMED, Status.CANCELLED)
    expected = {status: [inbox.publish().event_id] for status in (*statuses, Status.PENDING)}
    expected[Status.EXPIRED] = [inbox.publish(expires_in_seconds=60).event_id]
    make_job("search_index", database).run_once()
    pass_time(database, 61)
    inbox.ack(inbox.take_one())
    inbox.reject(inbox.take_one())
    inbox.take_one()
    inbox.cancel(expected[Status.CANCELLED][0])
    assert {status: find(inbox, status=status) for status in expected} == expected
    inbox.run_due()
    assert make_job("search_index", database).run_once() == {"indexed": 0, "updated": 2}
    monkeypatch.setattr(event_search, "RECENT_CHANGES", 0)
    monkeypatch.setattr(event_search, "RECENT_FAILURES", 0)
    assert {status: find(inbox, status=status) for status in expected} == expected


def test_rare_transitions_reach_the_index_without_the_job(
    database: TestDatabase, inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_search, "RECENT_CHANGES", 0)
    monkeypatch.setattr(event_search, "RECENT_FAILURES", 0)
    rejected, cancelled = (inbox.publish().event_id for _ in range(2))
    expired = inbox.publish(expires_in_seconds=60).event_id
    make_job("search_index", database).run_once()
    pass_time(database, 61)
    inbox.run_due()
    inbox.reject(inbox.take_one())
    inbox.cancel(cancelled)
    assert find(inbox, status=Status.QUARANTINED) == [rejected]
    assert find(inbox, status=Status.CANCELLED) == [cancelled]
    assert find(inbox, status=Status.EXPIRED) == [expired]
    inbox.run(lambda s: redrive(s, inbox.tenant.id, rejected, actor="test", reason="fixed"))
    assert find(inbox, status=Status.PENDING) == [rejected]


def test_completions_in_a_large_backlog_are_found_or_announced(
    database: TestDatabase, inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_search, "RECENT_CHANGES", 2)
    oldest, rare, *_ = (inbox.publish(type=name).event_id for name in ("a", "rare", "a", "a"))
    make_job("search_index", database).run_once()
    for _ in range(2):
        inbox.ack(inbox.take_one())
    assert find(inbox, status=Status.COMPLETED, type="rare") == [rare]
    assert find(inbox, status=Status.COMPLETED) == [oldest]
    administrator = Administrator(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    completed = EventFilter(status=Status.COMPLETED)
    search = partial(event_search.list_tenant_events, administrator=administrator, limit=7)
    assert inbox.run(partial(search, filters=completed)).may_lag
    make_job("search_index", database).run_once()
    assert find(inbox, status=Status.COMPLETED) == [rare, oldest]
    assert not inbox.run(partial(search, filters=completed)).may_lag


def test_combined_filters_skip_a_backlog(
    database: TestDatabase, inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("COUNT_CAP", "SCAN_LIMIT"):
        monkeypatch.setattr(event_search, name, 2)
    ids = [inbox.publish().event_id for _ in range(5)]
    for _ in range(2):
        inbox.ack(inbox.take_one())
    make_job("search_index", database).run_once()
    administrator = Administrator(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    filters = EventFilter(recipient_id=inbox.id, status=Status.COMPLETED)
    page = inbox.run(lambda s: event_search.list_tenant_events(s, administrator, filters, limit=7))
    assert [event.key.event_id for event in page.events] == [ids[1], ids[0]]


def test_values_of_scheduled_events_are_found(database: TestDatabase, inbox: AgentInbox) -> None:
    inbox.publish(type="yearly.report", ordering_key='Yearly "ü"', delay_seconds=3_600)
    make_tenant(database).agent().publish(type="yearly.foreign", delay_seconds=3_600)
    administrator = Administrator(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    search = partial(find_event_values, administrator=administrator, limit=5)
    assert inbox.run(partial(search, text="EARLY")).by_field["type"] == ["yearly.report"]
    assert inbox.run(partial(search, text='yearly "ü')).by_field["ordering_key"] == ['Yearly "ü"']


def test_erasing_and_archiving_clear_the_index(database: TestDatabase, inbox: AgentInbox) -> None:
    keys = {"correlation_id": "person", "ordering_key": "person"}
    erased = inbox.publish(type="old", **keys).event_id
    make_job("search_index", database).run_once()
    inbox.run(lambda s: erase(s, inbox.tenant.id, "test", event_ids=[erased]))
    assert [read_column(inbox, search_entry.c[name]) for name in keys] == [[None], [None]]
    pass_time(database, days=31)
    kept = inbox.publish(type="new").event_id
    make_job("search_index", database).run_once()
    inbox.retain()
    assert read_column(inbox, search_entry.c.event_id) == [kept]
    assert set(read_column(inbox, search_term.c.value)) & {"old", "new"} == {"new"}


def test_events_on_both_sides_of_a_restore_are_found(
    database: TestDatabase, inbox: AgentInbox
) -> None:
    before = inbox.publish().event_id
    inbox.run(lambda session: restore_inboxes(session, b""))
    after = inbox.publish().event_id
    assert find(inbox) == [after, before]
    assert make_job("search_index", database).run_once()["indexed"] == 2
    assert find(inbox) == [after, before]


def test_indexer_pauses_less_the_further_it_is_behind(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = Mock(return_value=100.0)
    monkeypatch.setattr(search_index, "time", Mock(monotonic=clock, process_time=clock))
    monkeypatch.setattr(search_index, "BATCH_SIZE", 1)
    inbox.publish_many([inbox.publication()] * 2)
    indexer = search_index.SearchIndexer()
    indexer.run(Mock(database=inbox.database, is_looping=True))
    for age, pause in ((60, 2.4), (360, 0.9), (7_200, 0)):
        clock.return_value = 100.0 + age
        assert indexer.pace(0.1, 5) == pytest.approx(pause)


def test_indexer_updates_states_while_it_is_behind(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search_index, "BATCH_SIZE", 1)
    monkeypatch.setattr(search_index, "INDEX_SECONDS", -1)
    inbox.publish_many([inbox.publication()] * 4)
    make_job("search_index", inbox.database).run_once()
    inbox.take(limit=4)
    indexer, job = search_index.SearchIndexer(), Mock(database=inbox.database, is_looping=True)
    assert indexer.run(job)["updated"] == 2
    inbox.publish_many([inbox.publication()] * 4)
    counts = indexer.run(job)
    assert (counts["indexed"], counts["updated"]) == (1, 2)
