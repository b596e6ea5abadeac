"""A search reads rows in proportion to its results, however old or rare they are."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from functools import partial
from typing import Any

import pytest

from restante.accounts.operators import Administrator
from restante.audit.entries import IN_PROCESS
from restante.inbox.search_index import refresh_states
from restante.lifecycle import Status
from restante.permissions.roles import Role
from restante.reporting import event_search, key_scan, search_terms
from restante.reporting.event_filter import EventFilter
from restante.reporting.event_search import RECENT_CHANGES, list_tenant_events
from restante.reporting.id_search import complete_event_id
from restante.reporting.search_terms import find_event_values
from restante.session import Session
from restante.storage.clock import database_now
from testkit.factories import make_tenant, set_rules
from testkit.large_inbox import Amounts, fill
from testkit.plans import cost_of
from tests.support.databases import TestDatabase
from tests.support.search_entries import index_with_sql

pytestmark = [pytest.mark.slow, pytest.mark.servers_only]
PAGE = 25
PAGE_ROWS = 15 * PAGE
STATUS_ROWS = PAGE_ROWS + 8 * RECENT_CHANGES
COUNT_CAP = 200


def test_searches_read_few_rows(database: TestDatabase, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_search, "COUNT_CAP", COUNT_CAP)
    monkeypatch.setattr(search_terms, "MAX_SCHEDULED", 100)
    monkeypatch.setattr(key_scan, "FIRST_STEP", PAGE)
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
            Amounts(4_000, 4_000, 0, 0, 3_000, 0),
            project_id=p,
            elsewhere_id=q,
        )
        index_with_sql(connection)
        connection.invalidate()  # Drop the temporary tables of `fill`.
    inbox.publish()  # This event is not indexed.
    administrator = Administrator(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    for filters, count, budget in (
        ({}, PAGE, PAGE_ROWS),
        *(({name: value}, PAGE, PAGE_ROWS) for name, value in rare.items()),
        ({"correlation_id": "none", "partial": ("correlation_id",)}, 0, PAGE_ROWS),
        ({"ordering_key": "ke", "partial": ("ordering_key",)}, PAGE, PAGE_ROWS),
        ({"type": "none"}, 0, 50),
        ({"sender": "none"}, 0, 50),
        ({"project_id": q}, PAGE, PAGE_ROWS),
        ({"recipient_id": inbox.id, "until": later}, PAGE, PAGE_ROWS),
        ({"status": Status.COMPLETED}, PAGE, STATUS_ROWS),
        ({"status": Status.CLAIMED}, 0, STATUS_ROWS),
        ({"status": Status.SCHEDULED}, PAGE, PAGE_ROWS),
        ({"status": Status.PENDING, "type": "rare"}, PAGE, PAGE_ROWS + 3 * COUNT_CAP),
    ):
        search = partial(
            list_tenant_events,
            administrator=administrator,
            filters=EventFilter(**filters),
            limit=PAGE,
        )
        assert len(inbox.run(search).events) == count, filters
        assert cost_of(database, search).rows <= budget, filters
    _, cursor = inbox.run(lambda s: refresh_states(s, None, limit=3_000))
    others: dict[str, Callable[[Session], Any]] = {
        "values": lambda s: find_event_values(s, administrator, "t", limit=10),
        "short id": lambda s: complete_event_id(s, administrator, "0" * 12, limit=10),
        "states": lambda s: refresh_states(s, cursor, limit=PAGE),
    }
    for name, work in others.items():
        assert cost_of(database, work).rows <= PAGE_ROWS, name
