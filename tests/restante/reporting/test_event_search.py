"""Test the event search together with the index that a background job maintains for it."""

from __future__ import annotations

from functools import partial
from typing import Any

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
from testkit.factories import Mailbox, make_tenant, pass_time
from tests.support.databases import TestDatabase
from tests.support.jobs import make_job


@pytest.fixture
def mail(database: TestDatabase) -> Mailbox:
    return make_tenant(database).agent()


def find(mail: Mailbox, **filters: Any) -> list[bytes | None]:
    """Return the ids of all matching events, read in small pages."""
    administrator = Administrator(mail.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    found, token = [], None
    while True:
        page = mail.run(
            lambda s, token=token: event_search.list_tenant_events(
                s, administrator, EventFilter(**filters), limit=7, token=token
            )
        )
        found += [decode_id(Prefix.EVENT, event.event_id) for event in page.events]
        if (token := page.next_page_token) is None:
            return found


def read_column(mail: Mailbox, column: Any) -> list[Any]:
    return mail.run(lambda session: list(session.scalars(select(column))))


def test_indexed_and_new_events_are_each_listed_once(database: TestDatabase, mail: Mailbox) -> None:
    inboxes = [mail.tenant.agent() for _ in range(35)]
    ids = [each.publish(type="rare", correlation_id="C").event_id for each in inboxes]
    make_tenant(database).agent().publish(type="rare", correlation_id="C")
    mail.publish(type="common", correlation_id="c")
    assert make_job("search_index", database).run_once()["indexed"] == 37
    ids += [each.publish(type="rare", correlation_id="C").event_id for each in inboxes[:9]]
    for filters in ({"type": "rare"}, {"correlation_id": "C", "status": Status.PENDING}):
        assert find(mail, **filters) == ids[::-1]


def test_two_jobs_index_an_event_once(mail: Mailbox) -> None:
    mail.publish()
    (unindexed,) = mail.run(lambda s: list_unindexed(s, limit=5))
    results = [mail.run(lambda s: index_events(s, unindexed, limit=5)) for _ in range(2)]
    assert results == [(1, True), (0, True)]


def test_status_filter_sees_changes_after_indexing(
    database: TestDatabase, mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search_index, "BATCH_SIZE", 1)
    statuses = (Status.COMPLETED, Status.QUARANTINED, Status.CLAIMED, Status.CANCELLED)
    expected = {status: [mail.publish().event_id] for status in (*statuses, Status.PENDING)}
    expected[Status.EXPIRED] = [mail.publish(expires_in_seconds=60).event_id]
    make_job("search_index", database).run_once()
    pass_time(database, 61)
    mail.ack(mail.take_one())
    mail.reject(mail.take_one())
    mail.take_one()
    mail.cancel(expected[Status.CANCELLED][0])
    assert {status: find(mail, status=status) for status in expected} == expected
    mail.run_due()
    assert make_job("search_index", database).run_once() == {"indexed": 0, "updated": 2}
    monkeypatch.setattr(event_search, "RECENT_CHANGES", 0)
    monkeypatch.setattr(event_search, "RECENT_FAILURES", 0)
    assert {status: find(mail, status=status) for status in expected} == expected


def test_rare_transitions_reach_the_index_without_the_job(
    database: TestDatabase, mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_search, "RECENT_CHANGES", 0)
    monkeypatch.setattr(event_search, "RECENT_FAILURES", 0)
    rejected, cancelled = (mail.publish().event_id for _ in range(2))
    expired = mail.publish(expires_in_seconds=60).event_id
    make_job("search_index", database).run_once()
    pass_time(database, 61)
    mail.run_due()
    mail.reject(mail.take_one())
    mail.cancel(cancelled)
    assert find(mail, status=Status.QUARANTINED) == [rejected]
    assert find(mail, status=Status.CANCELLED) == [cancelled]
    assert find(mail, status=Status.EXPIRED) == [expired]
    mail.run(lambda s: redrive(s, mail.tenant.id, rejected, actor="test", reason="fixed"))
    assert find(mail, status=Status.PENDING) == [rejected]


def test_completions_in_a_large_backlog_are_found_or_announced(
    database: TestDatabase, mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_search, "RECENT_CHANGES", 2)
    oldest, rare, *_ = (mail.publish(type=name).event_id for name in ("a", "rare", "a", "a"))
    make_job("search_index", database).run_once()
    for _ in range(2):
        mail.ack(mail.take_one())
    assert find(mail, status=Status.COMPLETED, type="rare") == [rare]
    assert find(mail, status=Status.COMPLETED) == [oldest]
    administrator = Administrator(mail.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    completed = EventFilter(status=Status.COMPLETED)
    search = partial(event_search.list_tenant_events, administrator=administrator, limit=7)
    assert mail.run(partial(search, filters=completed)).may_lag
    make_job("search_index", database).run_once()
    assert find(mail, status=Status.COMPLETED) == [rare, oldest]
    assert not mail.run(partial(search, filters=completed)).may_lag


def test_combined_filters_skip_a_backlog(
    database: TestDatabase, mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("COUNT_CAP", "SCAN_LIMIT"):
        monkeypatch.setattr(event_search, name, 2)
    ids = [mail.publish().event_id for _ in range(5)]
    for _ in range(2):
        mail.ack(mail.take_one())
    make_job("search_index", database).run_once()
    administrator = Administrator(mail.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    filters = EventFilter(recipient_id=mail.id, status=Status.COMPLETED)
    page = mail.run(lambda s: event_search.list_tenant_events(s, administrator, filters, limit=7))
    assert [event.key.event_id for event in page.events] == [ids[1], ids[0]]


def test_values_of_scheduled_events_are_found(database: TestDatabase, mail: Mailbox) -> None:
    mail.publish(type="yearly.report", ordering_key='Yearly "ü"', delay_seconds=3_600)
    make_tenant(database).agent().publish(type="yearly.foreign", delay_seconds=3_600)
    administrator = Administrator(mail.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    search = partial(find_event_values, administrator=administrator, limit=5)
    assert mail.run(partial(search, text="EARLY")).by_field["type"] == ["yearly.report"]
    assert mail.run(partial(search, text='yearly "ü')).by_field["ordering_key"] == ['Yearly "ü"']


def test_erasing_and_archiving_clear_the_index(database: TestDatabase, mail: Mailbox) -> None:
    keys = {"correlation_id": "person", "ordering_key": "person"}
    erased = mail.publish(type="old", **keys).event_id
    make_job("search_index", database).run_once()
    mail.run(lambda s: erase(s, mail.tenant.id, "test", event_ids=[erased]))
    assert [read_column(mail, search_entry.c[name]) for name in keys] == [[None], [None]]
    pass_time(database, days=31)
    kept = mail.publish(type="new").event_id
    make_job("search_index", database).run_once()
    mail.retain()
    assert read_column(mail, search_entry.c.event_id) == [kept]
    assert set(read_column(mail, search_term.c.value)) & {"old", "new"} == {"new"}


def test_events_on_both_sides_of_a_restore_are_found(database: TestDatabase, mail: Mailbox) -> None:
    before = mail.publish().event_id
    mail.run(lambda session: restore_inboxes(session, b""))
    after = mail.publish().event_id
    assert find(mail) == [after, before]
    assert make_job("search_index", database).run_once()["indexed"] == 2
    assert find(mail) == [after, before]
