"""The console's inbox lists read a few rows for each agent, and lookups only their results.

Each query is checked before and after the database updates its table statistics.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from sqlalchemy import insert, text
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.grants import list_agent_grants
from restante.accounts.names import find_agent_id_by_name
from restante.audit.entries import IN_PROCESS
from restante.ids import new_id, new_ids
from restante.inbox.reading.event_filter import EventFilter
from restante.lifecycle import State
from restante.models.accounts import Client, GrantedScope, Project
from restante.models.inbox import Inbox, InboxEvent, Presence, QueueEntry
from restante.models.members import Role
from restante.reporting.alerts.attention import load_alerts
from restante.reporting.inboxes.overviews import InboxCategory, InboxSort, list_inboxes
from restante.reporting.search.event_search import list_tenant_events
from restante.storage.clock import database_now
from tests.restante.reporting.operators import measure_state
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.plans import cost_of, freeze_statistics, save_row_counts
from tests.support.factories import enroll_tenant

pytestmark = [pytest.mark.slow, pytest.mark.servers_only]
AGENTS = 3_000
PAGE = 20
LINES = 30 * (PAGE + 1)
"""What the rows of a page touch, each with what lies in its inbox."""
ROWS_PER_AGENT = 30
"""Each state takes one lookup, and the counts are then grouped and sorted."""
LIMITED = 20
"""Agents that have a limit of their own."""
TABLES = (
    Client.__table__,
    Inbox.__table__,
    QueueEntry.__table__,
    InboxEvent.__table__,
    Presence.__table__,
    GrantedScope.__table__,
    Project.__table__,
)
ANALYSE = text(f"ANALYZE TABLE {', '.join(table.name for table in TABLES)}")


@pytest.fixture
def statistics_of_empty_tables(database: TestDatabase) -> Iterator[None]:
    with freeze_statistics(database.engine, [table.name for table in TABLES]):
        yield


@pytest.fixture
def administrator(database: TestDatabase, statistics_of_empty_tables: None) -> AdminCaller:
    """Return an administrator of a tenant with thousands of agents."""
    tenant_id = enroll_tenant(database, require_signatures=True).id
    now = database.run(database_now)
    ids = list(enumerate(new_ids(AGENTS)))
    agents = [
        {
            "principal_id": id_,
            "tenant_id": tenant_id,
            "kind": "agent",
            "name": f"agent-{number:05}",
            "created_at": now,
            "paused": number % 1_000 == 1,
            "status": {2: "disabled", 3: "removed"}.get(number % 1_000, "active"),
            "max_pending": 50 if number % (AGENTS // LIMITED) == 0 else None,
        }
        for number, id_ in ids
    ]
    inboxes = [
        {
            "recipient_id": id_,
            "tenant_id": tenant_id,
            "epoch": id_,
            "head": 1,
            "unsettled_bound": 1,
            "changed_at": now - timedelta(seconds=number),
        }
        for number, id_ in ids
    ]
    seen = [
        {
            "recipient_id": id_,
            "tenant_id": tenant_id,
            "last_seen_at": now - timedelta(days=1 + number % 11),
        }
        for number, id_ in ids
        if number % 4
    ]
    project_id = new_id()
    projects = [
        {"project_id": project_id, "tenant_id": tenant_id, "slug": "main", "created_at": now}
    ]
    entry = {"project_id": project_id, "state": State.CLAIMABLE, "rank": 0, "sequence_number": 1}
    queued = [{"recipient_id": id_, **entry} for number, id_ in ids if number % 3]
    # These rows have no content, so they stay out of the tenant's list of events.
    event = {"tenant_id": new_id(), "payload_bytes": 2, "max_attempts": 5, "available_at": now}
    events = [{"event_id": new_id(), **row, **event} for row in queued]
    grants = [
        {"principal_id": id_, "scope": f"agent:{'main' if number % 1_000 else 'rare'}:read"}
        for number, id_ in ids
    ]
    contents: list[list[dict[str, Any]]] = [agents, inboxes, queued, events, seen, grants, projects]
    with database.engine.begin() as connection:
        for table, rows in zip(TABLES, contents, strict=True):
            connection.execute(insert(table), rows)
    return AdminCaller(tenant_id, IN_PROCESS, role=Role.OPERATOR)


def test_inbox_pages_read_few_rows(database: TestDatabase, administrator: AdminCaller) -> None:
    cases: list[tuple[str, Callable[[Session], Any], int]] = [
        (
            "attention",
            lambda s: load_alerts(measure_state(s, administrator.tenant_id)),
            ROWS_PER_AGENT * AGENTS,
        ),
        (
            "events",
            lambda s: list_tenant_events(s, administrator, EventFilter(), limit=PAGE),
            LINES,
        ),
        (
            "granted to many",
            lambda s: list_agent_grants(s, administrator, limit=PAGE, project="main"),
            LINES,
        ),
        (
            "granted to few",
            lambda s: list_agent_grants(s, administrator, limit=PAGE, project="rare"),
            ROWS_PER_AGENT * AGENTS,
        ),
        ("by name", lambda s: find_agent_id_by_name(s, administrator.tenant_id, "agent-02000"), 5),
    ]
    page = partial(list_inboxes, admin=administrator, limit=PAGE)
    cases += [(by, partial(page, sort_by=by), ROWS_PER_AGENT * AGENTS) for by in InboxSort]
    cases += [
        (each, partial(page, category=each), ROWS_PER_AGENT * AGENTS) for each in InboxCategory
    ]
    save_row_counts(database.engine, [table.name for table in TABLES])
    for looked in ("never", "now"):
        for case, work, most in cases:
            cost = cost_of(database, work)
            assert cost.rows <= most, (looked, case, cost.rows, most, cost.statements)
        database.run(lambda s: s.execute(ANALYSE).all())


def test_rare_grant_is_found_among_many_agents(
    database: TestDatabase, administrator: AdminCaller
) -> None:
    found, _ = database.run(
        lambda s: list_agent_grants(s, administrator, limit=PAGE, project="rare")
    )
    assert [one.name for one in found] == [f"agent-{n:05}" for n in range(0, AGENTS, 1_000)]
