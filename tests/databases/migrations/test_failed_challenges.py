"""Test that an upgrade pauses the callbacks that were still sending after a failed challenge."""

from __future__ import annotations

from datetime import UTC, datetime

from sqlalchemy import select

from restante.ids import new_id
from restante.models.callbacks import Callback
from restante.storage.engine import make_engine
from restante_server.app_root import MIGRATIONS
from restante_server.migrate import upgrade
from tests.databases.migrations.old_rows import add_row


def test_only_a_callback_with_a_failed_challenge_is_paused(empty_database_url: str) -> None:
    engine, now = make_engine(empty_database_url), datetime.now(UTC).replace(tzinfo=None)
    upgrade(engine, MIGRATIONS, "0023")
    shared = {"tenant_id": new_id(), "created_at": now}
    with engine.begin() as connection:
        add_row(connection, "tenant", name="shop", require_signatures=True, **shared)
        shared |= {"url": "https://hooks.example.com/", "mode": "deliver", "max_in_flight": 10}
        shared |= {"status": "active", "changed_at": now, "due_at": now, "challenge_due_at": now}
        for reason in (None, "body"):
            ids = {"callback_id": new_id(), "agent_id": new_id()}
            add_row(connection, "callback", challenge_reason=reason, **ids, **shared)
    upgrade(engine, MIGRATIONS)
    with engine.connect() as connection:
        query = select(Callback.challenge_reason, Callback.circuit, Callback.failures)
        rows = {tuple(row) for row in connection.execute(query)}
    engine.dispose()
    assert rows == {(None, "closed", 0), ("body", "open", 1)}
