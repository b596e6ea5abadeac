"""The alerts do not read other tenants' rows, running schedules or the whole of a long queue."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import pytest
from sqlalchemy import delete, insert, text
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.ids import new_id, new_ids
from restante.models.accounts import Project
from restante.models.inbox import EventFailure, InboxEvent, TimerEntry
from restante.models.members import Role
from restante.models.schedules import Schedule
from restante.models.sources import Outcome, Source, SourceCount
from restante.reporting.inboxes.backlogs import list_failure_times, load_backlogs
from restante.reporting.inboxes.findings import InboxSet
from restante.reporting.stats.depths import measure_depths
from restante.schedules.manage import list_self_paused
from restante.sources.counts import list_refusing_sources
from restante.storage.clock import database_now
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.plans import cost_of, freeze_statistics
from tests.support.factories import make_tenant

pytestmark = [pytest.mark.slow, pytest.mark.servers_only]
ROWS, SCAN_LIMIT = 1_000, 20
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


@pytest.mark.parametrize("others", [0, 5 * ROWS])
def test_long_delayed_queue_is_read_only_up_to_the_scan_limit(
    database: TestDatabase, monkeypatch: pytest.MonkeyPatch, others: int
) -> None:
    monkeypatch.setattr("restante.reporting.inboxes.backlogs.SCAN_LIMIT", SCAN_LIMIT)
    inbox = make_tenant(database).agent()
    names = [model.__tablename__ for model in (TimerEntry, InboxEvent, EventFailure)]

    def read(session: Session) -> None:
        backlog = load_backlogs(InboxSet(session, now, depths, inbox.tenant.id))[inbox.id]
        assert len(list_failure_times(session, inbox.id, backlog, limit=10)) == OWN

    with freeze_statistics(database.engine, names):
        for _ in range(ROWS // 100):
            inbox.publish_many([inbox.publication()] * 100)
            for event in inbox.take(limit=100):
                inbox.release(event, delay=7 * 86_400)
        inbox.publish_many([inbox.publication()] * OWN)
        for event in inbox.take(limit=OWN):
            inbox.fail(event, delay=3_600)
        now, depths = (
            inbox.run(database_now),
            inbox.run(lambda s: measure_depths(s, b"", [inbox.id]))[0],
        )
        # The timers of another inbox are due first, so the index on `due_at` would read them all.
        timer = {"recipient_id": new_id(), "due_at": now}
        for number in range(0, others, ROWS):
            rows = [timer | {"sequence_number": number + n} for n in range(ROWS)]
            inbox.run(lambda s, rows=rows: s.execute(insert(TimerEntry), rows))
        for statement in ("FLUSH TABLES", "ANALYZE TABLE"):
            assert cost_of(database, read).rows <= 20 * SCAN_LIMIT
            with database.engine.begin() as connection:
                connection.execute(text(f"{statement} {', '.join(names)}"))
        assert cost_of(database, read).rows <= 20 * SCAN_LIMIT
        inbox.run(lambda s: s.execute(delete(TimerEntry).filter_by(**timer)))
