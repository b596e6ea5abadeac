"""The alerts about sources and schedules do not read other tenants' rows or running schedules."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import pytest
from sqlalchemy import insert, text

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.ids import new_id, new_ids
from restante.models.accounts import Project
from restante.models.members import Role
from restante.models.schedules import Schedule
from restante.models.sources import Outcome, Source, SourceCount
from restante.schedules.manage import list_self_paused
from restante.sources.counts import list_refusing_sources
from restante.storage.clock import database_now
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.plans import cost_of, freeze_statistics
from tests.support.factories import make_tenant

pytestmark = [pytest.mark.slow, pytest.mark.servers_only]
ROWS = 1_000
OWN = 5
"""The tenant's sources, and its paused schedules. All of them cause an alert."""
TABLES = (Project.__table__, Source.__table__, SourceCount.__table__, Schedule.__table__)


def build_rows(tenant_id: bytes, other_id: bytes, now: datetime) -> list[list[dict[str, Any]]]:
    """Return the rows of each table in TABLES."""
    ids = list(enumerate(new_ids(ROWS)))
    shared = {"tenant_id": tenant_id, "project_id": new_id(), "created_at": now}
    sources = [
        shared
        | {"source_id": id_, "tenant_id": tenant_id if number < OWN else other_id}
        | {"name": str(number), "recipients": "[]", "scheme": "github", "updated_at": now}
        for number, id_ in ids
    ]
    counts = [
        {"source_id": id_, "outcome": outcome.value, "last_at": now}
        for _, id_ in ids
        for outcome in Outcome
    ]
    schedules = [
        shared
        | {"schedule_id": id_, "created_by": "x", "name": str(number), "coalesces": True}
        | {"cron": "* * * * *", "timezone": "UTC", "event_type": "x", "event_fields": b"{}"}
        | {"payload": b"{}", "occurrence_bytes": 1, "paused_reason": "x" if is_paused else None}
        | dict.fromkeys(("next_at", "due_at"), None if is_paused else now)
        for number, id_ in ids
        for is_paused in [number >= ROWS - OWN]
    ]
    return [[shared | {"slug": "main"}], sources, counts, schedules]


def test_alerts_read_few_rows(database: TestDatabase) -> None:
    own_id, other_id = make_tenant(database).id, make_tenant(database).id
    who, names = AdminCaller(own_id, IN_PROCESS, role=Role.OPERATOR), [t.name for t in TABLES]

    def check() -> None:
        for load in (list_refusing_sources, list_self_paused):
            assert len(database.run(lambda s, load=load: load(s, who, limit=20))) == OWN
            assert cost_of(database, lambda s, load=load: load(s, who, limit=20)).rows <= 40 * OWN

    with freeze_statistics(database.engine, names):
        contents = build_rows(own_id, other_id, database.run(database_now))
        with database.engine.begin() as connection:
            for table, rows in zip(TABLES, contents, strict=True):
                connection.execute(insert(table), rows)
        check()
        # A busy server closes tables. A reopened table has its stored row count, which is zero.
        with database.engine.begin() as connection:
            connection.execute(text(f"FLUSH TABLES {', '.join(names)}"))
        check()
        with database.engine.begin() as connection:
            connection.execute(text(f"ANALYZE TABLE {', '.join(names)}")).all()
        check()
