"""Test that job queries read rows in proportion to pending events."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from sqlalchemy import insert, text
from sqlalchemy.orm import Session

from restante.ids import new_id
from restante.inbox.state.timers import due_inboxes, oldest_due
from restante.lifecycle import State
from restante.models.inbox import InboxEvent
from restante.notifications.tailer import sweep_inboxes
from restante.reporting.stats.depths import measure_depths
from restante.storage.clock import database_now
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, Tenant

COMPLETED = 3_000


def touched(database: TestDatabase, work: Callable[[Session], Any]) -> int:
    """Rows and index entries that the statements of `work` read."""

    def count(session: Session) -> int:
        rows = session.execute(text("SHOW SESSION STATUS LIKE 'Handler_read%'"))
        return sum(int(row[1]) for row in rows if row[0] != "Handler_read_rnd_next")

    def counted(session: Session) -> int:
        work(session)  # MySQL also counts the dictionary rows that it reads to open a table.
        before = count(session)
        work(session)
        return count(session) - before

    return database.run(counted)


@pytest.fixture
def large_inboxes(database: TestDatabase, tenant: Tenant) -> list[AgentInbox]:
    """Four inboxes with thousands of completed events and a few that wait."""
    agents = [tenant.agent() for _ in range(4)]
    now = database.run(database_now) - timedelta(hours=1)
    for agent in agents:
        rows = [
            {
                "recipient_id": agent.id,
                "sequence_number": 1_000_000 + number,
                "event_id": new_id(),
                "project_id": tenant.projects["p"].id,
                "state": State.COMPLETED,
                "rank": 0,
                "payload_bytes": 1,
                "max_attempts": 5,
                "available_at": now,
                "finished_at": now,
            }
            for number in range(COMPLETED // len(agents))
        ]
        database.run(lambda s, rows=rows: s.execute(insert(InboxEvent), rows))
        agent.publish_many([agent.publication(project=slug) for slug in ("p", "q", "p")])
    database.run(lambda s: s.execute(text("ANALYZE TABLE restante_agent_inbox")).all())
    return agents


@pytest.mark.servers_only
def test_job_queries_do_not_scan_completed_events(
    database: TestDatabase, tenant: Tenant, large_inboxes: list[AgentInbox]
) -> None:
    pairs = {(agent.id, p.id) for agent in large_inboxes for p in tenant.projects.values()}
    assert touched(database, lambda s: measure_depths(s, b"")) < 180
    assert touched(database, lambda s: sweep_inboxes(s, pairs)) < 150
    assert touched(database, lambda s: due_inboxes(s, limit=100)) < 20
    assert touched(database, oldest_due) < 20
