"""Audit log searches use indexes."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from sqlalchemy import insert, text
from sqlalchemy.orm import Session

from restante.audit.entries import Action
from restante.audit.listing import list_entries, search_entries
from restante.ids import new_id
from restante.models.audit import AuditEntry
from restante.storage import search_steps
from restante.storage.clock import database_now
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.plans import cost_of

pytestmark = [pytest.mark.slow, pytest.mark.servers_only]
ENTRIES = 6_000
PAGE = 20


@pytest.fixture
def chain_id(database: TestDatabase) -> bytes:
    """Create thousands of entries, one second apart. One in a thousand has a rare actor."""
    made, now = new_id(), database.run(database_now)
    rows: list[dict[str, Any]] = [
        {
            "chain_id": made,
            "number": number,
            "entry_id": new_id(),
            "at": now + timedelta(seconds=number),
            "actor_kind": "member",
            "actor_id": "opr_rare" if number % 1_000 == 0 else "opr_often",
            "action": "agent.pause" if number % 1_000 == 0 else "event.redrive",
            "target": f"evt_{number % 1_000}",
            "outcome": "done",
            "previous_hash": bytes(32),
            "entry_hash": bytes(32),
        }
        for number in range(1, ENTRIES + 1)
    ]
    with database.engine.begin() as connection:
        connection.execute(insert(AuditEntry), rows)
        connection.execute(text("ANALYZE TABLE restante_audit_entry"))
    return made


def test_audit_page_reads_few_rows(database: TestDatabase, chain_id: bytes) -> None:
    begin = database.run(database_now)
    old = {"until": begin + timedelta(seconds=500)}
    cases: tuple[dict[str, Any], ...] = (
        {},
        {"actor": "opr_rare"},
        {"action": Action.AGENT_PAUSE},
        {"target": "evt_7"},
        old,
        {"since": begin + timedelta(seconds=100), **old},
        {"actor": "opr_often", **old},
        {"action": Action.EVENT_REDRIVE, **old},
    )
    for asked in cases:

        def page(session: Session, asked: dict[str, Any] = asked) -> Any:
            return list_entries(session, chain_id, limit=PAGE, **asked)

        cost = cost_of(database, page)
        assert cost.rows <= 3 * PAGE, (asked, cost.rows, cost.statements)


def test_search_with_two_filters_reads_one_step(
    database: TestDatabase, chain_id: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search_steps, "SCAN_LIMIT", PAGE)
    filters: dict[str, Any] = {"actor": "opr_often", "action": Action.AGENT_PAUSE}
    cost = cost_of(database, lambda s: search_entries(s, chain_id, limit=PAGE, **filters))
    assert cost.rows <= 3 * PAGE
