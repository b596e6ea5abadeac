"""Causes read each matching event once, and a list of events reads only its page.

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
from restante.audit.entries import IN_PROCESS
from restante.ids import new_id, new_ids
from restante.inbox.reading.event_filter import EventFilter
from restante.models.inbox import EventFailure
from restante.models.members import Role
from restante.quarantine import causes
from restante.quarantine.listing import list_quarantined
from restante.storage.clock import database_now
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.plans import cost_of, freeze_statistics, save_row_counts

pytestmark = [pytest.mark.slow, pytest.mark.servers_only]
EVENTS = 6_000
PAGE = 20
LOOK = 150
"""What a few lookups touch."""
RARE = new_id()
"""An inbox and a project that one event in a thousand is of."""


@pytest.fixture(autouse=True)
def statistics_of_empty_table(database: TestDatabase) -> Iterator[None]:
    with freeze_statistics(database.engine, ["restante_event_failure"]):
        yield


@pytest.fixture
def administrator(database: TestDatabase) -> AdminCaller:
    """Return an administrator of a tenant with thousands of quarantined events."""
    tenant_id, often, now = new_id(), new_id(), database.run(database_now)
    rows: list[dict[str, Any]] = [
        {
            "event_id": event_id,
            "tenant_id": tenant_id,
            "recipient_id": RARE if number % 1_000 == 0 else often,
            "project_id": RARE if number % 1_000 == 0 else often,
            "code": "E",
            "message": "no",
            "outcome": "none",
            "failed_at": now,
            "attempt": 1,
            "failure_signature": f"{number % 3 if number < 30 else 1:032}",
            "quarantined_at": now - timedelta(milliseconds=100 * (EVENTS - number)),
            "quarantine_reason": "release_loop" if number % 1_000 == 0 else "rejected",
        }
        for number, event_id in enumerate(new_ids(EVENTS))
    ]
    with database.engine.begin() as connection:
        connection.execute(insert(EventFailure), rows)
    return AdminCaller(tenant_id, IN_PROCESS, role=Role.OPERATOR)


def test_quarantine_pages_read_few_rows(database: TestDatabase, administrator: AdminCaller) -> None:
    rare = (
        EventFilter(recipient_id=RARE),
        EventFilter(project_id=RARE),
        EventFilter(quarantine_reason="release_loop"),
    )
    often = EventFilter(quarantine_reason="rejected")
    cases: list[tuple[str, Callable[[Session], Any], int]] = [
        # each cause is counted once, whatever the others are
        (
            "causes",
            lambda s: causes.list_groups(s, administrator, EventFilter()),
            2 * EVENTS + LOOK,
        ),
        (
            "causes of a reason",
            lambda s: causes.list_groups(s, administrator, often),
            2 * EVENTS + LOOK,
        ),
    ]
    cases += [
        (
            repr(chosen),
            partial(causes.list_groups, admin=administrator, filters=chosen),
            LOOK,
        )
        for chosen in rare
    ]
    for chosen in (*rare, often, EventFilter(), EventFilter(failure_signature=f"{1:032}")):
        page = partial(list_quarantined, admin=administrator, filters=chosen, limit=PAGE)
        cases.append((f"page of {chosen}", page, LOOK))
    save_row_counts(database.engine, ["restante_event_failure"])
    for looked in ("never", "now"):
        for case, work, most in cases:
            cost = cost_of(database, work)
            assert cost.rows <= most, (looked, case, cost.rows, most, cost.statements)
        database.run(lambda s: s.execute(text("ANALYZE TABLE restante_event_failure")).all())
