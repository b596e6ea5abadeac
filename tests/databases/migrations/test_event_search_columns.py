"""Test that an upgrade copies the type, sender and tenant of existing events to their columns."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import orjson
import pytest
from sqlalchemy import Connection, event, insert, select

from restante.models.inbox import ArchivedEvent, EventContent, Inbox, InboxEvent, ScheduledEvent
from restante.storage.engine import make_engine
from restante_server.app_root import MIGRATIONS
from restante_server.migrate import upgrade

EVENTS = 2_010
"""More than one batch."""
AWKWARD = 'Ü "50%" \\ :x \N{POSTBOX}'
CASES = [
    ("order.made", {"name": "shop", "id": "svc_1", "kind": "service"}, "shop"),
    (AWKWARD, {"name": AWKWARD, "id": "agt_1", "kind": "agent"}, AWKWARD),
    ("null", {"name": "null", "id": "agt_1", "kind": "agent"}, "null"),
    ("007", {"name": None, "id": "opr_1", "kind": "operator"}, "opr_1"),
    ("t" * 128, {"name": "", "id": None, "kind": "server"}, "server"),
]
"""An event's type and producer, and the expected sender."""
TENANTS = {b"a" * 16: b"A" * 16, b"b" * 16: b"B" * 16}


def insert_old_events(connection: Connection) -> None:
    inboxes = [{"recipient_id": r, "tenant_id": t, "epoch": r} for r, t in TENANTS.items()]
    connection.execute(insert(Inbox), inboxes)
    now = datetime(2030, 1, 1)
    rows = [
        {
            "event_id": number.to_bytes(16),
            "recipient_id": list(TENANTS)[number % 2],
            "sequence_number": number,
            "project_id": bytes(16),
            "envelope": orjson.dumps({"type": type_, "producer": producer}),
            "payload": b"{}",
            "payload_bytes": 20_000,
            **dict.fromkeys(("rank", "attempts", "max_attempts", "claim_generation"), 1),
            **dict.fromkeys(("available_at", "finished_at", "archived_at"), now),
            "state": 7,
        }
        for number, (type_, producer, _) in enumerate(CASES * (EVENTS // len(CASES)))
    ]
    for table in (
        InboxEvent.__table__,
        EventContent.__table__,
        ScheduledEvent.__table__,
        ArchivedEvent.__table__,
    ):
        connection.execute(insert(table), [{k: r[k] for k in r if k in table.c} for r in rows])


@pytest.mark.slow
def test_interrupted_upgrade_fills_the_columns_of_all_events(empty_database_url: str) -> None:
    engine, batches = make_engine(empty_database_url), []

    def interrupt(_connection: Any, _cursor: Any, statement: str, *_rest: Any) -> None:
        if statement.startswith("UPDATE restante_agent_inbox SET type"):
            batches.append(statement)
            if len(batches) == 2:
                raise InterruptedError

    upgrade(engine, MIGRATIONS, "0006")
    with engine.begin() as connection:
        insert_old_events(connection)
    event.listen(engine, "after_cursor_execute", interrupt)
    with pytest.raises(InterruptedError):
        upgrade(engine, MIGRATIONS)
    upgrade(engine, MIGRATIONS)
    # SQLite starts again, and the other databases keep the finished batch.
    assert len(batches) == (4 if engine.dialect.name == "sqlite" else 3)
    expected = [(type_, sender) for type_, _, sender in CASES] * (EVENTS // len(CASES))
    with engine.connect() as connection:
        for table in (InboxEvent.__table__, ScheduledEvent.__table__, ArchivedEvent.__table__):
            rows = connection.execute(select(table).order_by(table.c.event_id)).all()
            assert [(row.type, row.sender) for row in rows] == expected
            if table is not ArchivedEvent.__table__:
                assert {(row.recipient_id, row.tenant_id) for row in rows} == set(TENANTS.items())
    engine.dispose()
