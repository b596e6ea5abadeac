"""The cost of the console's inbox lists does not grow with the number of agents.

Each query is checked before and after the database updates its table statistics.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from sqlalchemy import insert, text

from restante.accounts.grants import list_agent_grants
from restante.accounts.names import find_agent_id_by_name
from restante.accounts.operators import Administrator
from restante.audit.entries import IN_PROCESS
from restante.permissions.roles import Role
from restante.reporting.alerts import list_nearly_full_inboxes, load_alerts
from restante.reporting.event_filter import EventFilter
from restante.reporting.event_search import list_tenant_events
from restante.reporting.inboxes import InboxCategory, InboxSort, list_inboxes
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.ids import new_id, new_ids
from restante.storage.tables.accounts import granted_scope, principal
from restante.storage.tables.inbox import inbox, presence
from restante.storage.tables.stats import inbox_depth
from testkit.plans import cost_of, freeze_statistics, save_row_counts
from tests.support.databases import TestDatabase

pytestmark = [pytest.mark.slow, pytest.mark.servers_only]
AGENTS = 6_000
PAGE = 20
LINES = 30 * (PAGE + 1)
"""What the rows of a page touch, each with what lies in its inbox."""
LIMITED = 20
"""Agents that have a limit of their own."""
TABLES = (principal, inbox, inbox_depth, presence, granted_scope)
ANALYSE = text(f"ANALYZE TABLE {', '.join(table.name for table in TABLES)}")


@pytest.fixture
def statistics_of_empty_tables(database: TestDatabase) -> Iterator[None]:
    with freeze_statistics(database.engine, [table.name for table in TABLES]):
        yield


@pytest.fixture
def administrator(database: TestDatabase, statistics_of_empty_tables: None) -> Administrator:
    """Return an administrator of a tenant with thousands of agents."""
    tenant_id, now = new_id(), database.run(database_now)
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
    lying = [
        {
            "recipient_id": id_,
            "tenant_id": tenant_id,
            "pending": 1 + number % 5,
            "scheduled": 0,
            "claimed": number % 2,
            "quarantined": number % 7,
            "unsettled": 1 + number % 5,
            "oldest_at": now - timedelta(seconds=number % 100),
        }
        for number, id_ in ids
        if number % 3
    ]
    grants = [
        {"principal_id": id_, "scope": f"agent:{'main' if number % 1_000 else 'rare'}:read"}
        for number, id_ in ids
    ]
    contents: list[list[dict[str, Any]]] = [agents, inboxes, lying, seen, grants]
    with database.engine.begin() as connection:
        for table, rows in zip(TABLES, contents, strict=True):
            connection.execute(insert(table), rows)
    return Administrator(tenant_id, IN_PROCESS, role=Role.OPERATOR)


def test_inbox_pages_read_few_rows(database: TestDatabase, administrator: Administrator) -> None:
    cases: list[tuple[str, Callable[[Session], Any], int]] = [
        ("attention", lambda s: load_alerts(s, administrator), 2 * LINES),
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
            LINES,
        ),
        ("by name", lambda s: find_agent_id_by_name(s, administrator.tenant_id, "agent-05000"), 5),
        ("filling", lambda s: list_nearly_full_inboxes(s, administrator), 5 * LIMITED + 5 * PAGE),
        (
            "full",
            lambda s: list_inboxes(
                s, administrator, limit=PAGE, category=InboxCategory.FULL, sort_by=InboxSort.PENDING
            ),
            40 * LIMITED,
        ),
    ]
    for few in (InboxCategory.PAUSED, InboxCategory.DISABLED, InboxCategory.REMOVED):
        for by in InboxSort:
            page = partial(
                list_inboxes, administrator=administrator, limit=PAGE, category=few, sort_by=by
            )
            cases.append((f"{few} {by}", page, LINES))
    for by in InboxSort:
        for backwards in (False, True):
            for which in (
                None,
                InboxCategory.ACTIVE,
                InboxCategory.AWAY,
                InboxCategory.AWAY_WITH_MAIL,
            ):
                page = partial(
                    list_inboxes,
                    administrator=administrator,
                    limit=PAGE,
                    sort_by=by,
                    reverse=backwards,
                    category=which,
                )
                case = f"{by} {backwards} {which}"
                cases.append((case, page, LINES))
                token = database.run(page).next_page_token
                assert token is not None
                cases.append((f"{case}, on", partial(page, token=token), LINES))
    save_row_counts(database.engine, [table.name for table in TABLES])
    for looked in ("never", "now"):
        for case, work, most in cases:
            cost = cost_of(database, work)
            assert cost.rows <= most, (looked, case, cost.rows, most, cost.statements)
        database.run(lambda s: s.execute(ANALYSE).all())


def test_lookup_by_grant_and_by_name_find_the_same_agents(
    database: TestDatabase, administrator: Administrator, monkeypatch: pytest.MonkeyPatch
) -> None:
    for few in (0, AGENTS):
        monkeypatch.setattr("restante.accounts.grants.MAX_ID_LOOKUPS", few)
        found, _ = database.run(
            lambda s: list_agent_grants(s, administrator, limit=PAGE, project="rare")
        )
        assert [one.name for one in found] == [f"agent-{n:05}" for n in range(0, AGENTS, 1_000)]
