"""A search reads one step of events, unless an index lists its matches."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from sqlalchemy import text
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS, Action
from restante.inbox.reading.event_filter import EventFilter
from restante.lifecycle import Status
from restante.models.members import Role
from restante.reporting.inboxes import inbox_changes
from restante.reporting.search.event_counts import count_events
from restante.reporting.search.event_search import list_tenant_events
from restante.reporting.search.id_search import complete_event_id
from restante.reporting.search.search_terms import load_event_values
from restante.storage import search_steps
from restante.storage.clock import database_now
from restante.storage.search_steps import Resume
from tests.support.databases.large_inbox import Amounts, fill
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.plans import cost_of
from tests.support.factories import make_tenant, set_rules

pytestmark = [pytest.mark.slow, pytest.mark.servers_only]
PAGE = 25
PAGE_ROWS = 15 * PAGE
STEP = 100
STEP_ROWS = PAGE_ROWS + 8 * STEP
COUNT_ROWS = 35 * STEP
"""Counts read three steps, each through temporary tables. A whole status would not fit."""
EVENTS = 8_000


def test_searches_read_few_rows(database: TestDatabase, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search_steps, "SCAN_LIMIT", STEP)
    set_rules(database, max_pending=1_000_000)
    inbox = make_tenant(database).agent()
    p, q = (inbox.tenant.projects[slug].id for slug in "pq")
    rare: dict[str, Any] = {"type": "rare", "correlation_id": "Thread", "ordering_key": "Key"}
    for _ in range(PAGE):
        inbox.publish(project="q", **rare)
    inbox.publish()
    later = inbox.run(database_now) + timedelta(microseconds=1)
    with database.engine.connect() as connection:
        fill(
            connection,
            inbox.id,
            Amounts(EVENTS // 2, EVENTS // 2, 0, 0, EVENTS // 2, 0),
            project_id=p,
            elsewhere_id=q,
        )
        for table, at in (("agent_inbox", "available_at"), ("scheduled_event", "due_at")):
            # `fill` gives thousands of events the same time.
            spread = f"{at} = {at} + INTERVAL CONV(HEX(RIGHT(event_id, 2)), 16, 10) MICROSECOND"
            connection.execute(
                text(f"UPDATE restante_{table} SET {spread} WHERE {at} >= :at"), {"at": later}
            )
        connection.commit()
        connection.invalidate()  # Drop the temporary tables of `fill`.
    administrator = AdminCaller(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    for filters, count, budget in (
        ({}, PAGE, PAGE_ROWS),
        ({"until": later}, PAGE, PAGE_ROWS),
        ({"correlation_id": "Thread"}, PAGE, 2 * PAGE_ROWS),
        ({"ordering_key": "Key"}, 0, STEP_ROWS),
        ({"type": "rare"}, 0, STEP_ROWS),
        ({"sender": "none"}, 0, STEP_ROWS),
        ({"sender_id": "none"}, 0, STEP_ROWS),
        ({"project_id": q}, 0, STEP_ROWS),
        ({"recipient_id": inbox.id}, PAGE, PAGE_ROWS),
        ({"recipient_id": inbox.id, "type": "rare"}, 0, STEP_ROWS),
        ({"status": Status.COMPLETED}, 0, STEP_ROWS),
        ({"status": Status.PENDING}, PAGE, STEP_ROWS),
        ({"status": Status.PENDING, "only_retries": True}, 0, STEP_ROWS),
        ({"recipient_id": inbox.id, "until": later}, 0, STEP_ROWS),
        ({"status": Status.CLAIMED}, 0, PAGE_ROWS),
        ({"status": Status.QUARANTINED}, 0, PAGE_ROWS),
        ({"status": Status.SCHEDULED}, PAGE, PAGE_ROWS),
        ({"status": Status.SCHEDULED, "type": "none"}, 0, STEP_ROWS),
    ):
        search = partial(
            list_tenant_events,
            admin=administrator,
            filters=EventFilter(**filters),
            limit=PAGE,
        )
        page = inbox.run(search)
        assert len(page.items) == count, filters
        assert cost_of(database, search).rows <= budget, filters
        if page.progress.searched_to and page.progress.token:
            step = partial(search, resume=Resume(page.progress.token))
            assert cost_of(database, step).rows <= budget, filters
        counts = partial(count_events, admin=administrator, filters=EventFilter(**filters))
        assert cost_of(database, counts).rows <= COUNT_ROWS, filters
    for recipient_id in (None, inbox.id):
        rare_events = EventFilter(type="rare", recipient_id=recipient_id)
        search = partial(
            list_tenant_events, admin=administrator, filters=rare_events, limit=2 * PAGE
        )
        page = inbox.run(search)
        while page.progress.searched_to:
            page = inbox.run(partial(search, resume=Resume(str(page.progress.token))))
        poll = partial(search, resume=Resume(str(page.progress.token), is_poll=True))
        assert len(inbox.run(poll).items) == len(page.items) == PAGE
        assert cost_of(database, poll).rows <= STEP_ROWS
    others: dict[str, Callable[[Session], Any]] = {
        "values": lambda s: load_event_values(s, administrator, "t", limit=10),
        "short id": lambda s: complete_event_id(s, administrator, "0" * 12, limit=10),
    }
    for name, work in others.items():
        assert cost_of(database, work).rows <= STEP_ROWS, name
    cancel = "UPDATE restante_scheduled_event SET state = 7, finished_at = due_at, due_at = NULL"
    inbox.run(lambda s: s.execute(text(cancel)))
    for recipient_id in (None, inbox.id):
        cancelled = EventFilter(status=Status.CANCELLED, recipient_id=recipient_id)
        search = partial(list_tenant_events, admin=administrator, filters=cancelled, limit=PAGE)
        assert cost_of(database, search).rows <= STEP_ROWS
        counts = partial(count_events, admin=administrator, filters=cancelled)
        assert cost_of(database, counts).rows <= COUNT_ROWS
    assert cost_of(database, others["values"]).rows <= STEP_ROWS


def test_inbox_changes_read_few_audit_entries(
    database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inbox_changes, "SCAN_LIMIT", 10)
    admin, since = make_tenant(database).admin, database.run(database_now)

    def fill_log(session: Session) -> None:
        for _ in range(200):
            admin.record(session, Action.AGENT_PAUSE, "other")
        admin.record(session, Action.AGENT_PAUSE, "wanted")
        for _ in range(200):
            admin.record(session, Action.AGENT_UPDATE, "wanted")

    def count_changes(session: Session) -> int:
        until = since + timedelta(days=1)
        return len(inbox_changes.list_inbox_changes(session, admin, "wanted", since, until))

    database.run(fill_log)
    assert database.run(count_changes) == 1
    assert cost_of(database, count_changes).rows <= 100
