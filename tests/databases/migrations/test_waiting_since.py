"""Test that an event that was postponed before an upgrade does not become overdue."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from sqlalchemy import select

from restante.ids import new_id
from restante.models.inbox import InboxEvent
from restante.storage.engine import make_engine
from restante_server.app_root import MIGRATIONS
from restante_server.migrate import upgrade
from tests.databases.migrations.old_rows import add_row


def test_wait_of_a_delayed_event_counts_from_the_end_of_its_delay(empty_database_url: str) -> None:
    engine, now = make_engine(empty_database_url), datetime.now(UTC).replace(tzinfo=None)
    ends = [None, now + timedelta(days=1)]
    upgrade(engine, MIGRATIONS, "0024")
    shared = {"recipient_id": new_id(), "project_id": new_id(), "available_at": now}
    fixed = {"rank": 0, "payload_bytes": 2, "max_attempts": 5}
    with engine.begin() as connection:
        for number, end in enumerate(ends, 1):
            row = {"sequence_number": number, "event_id": new_id(), "not_before": end}
            add_row(connection, "agent_inbox", state=3 if end else 1, **row, **shared, **fixed)
    upgrade(engine, MIGRATIONS)
    with engine.connect() as connection:
        query = select(InboxEvent.waiting_since).order_by(InboxEvent.sequence_number)
        found = connection.scalars(query).all()
    engine.dispose()
    assert found == ends
