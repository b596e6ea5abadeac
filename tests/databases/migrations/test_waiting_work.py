"""Test that an upgrade keeps which events wait for a retry, and when agents last completed one."""

from __future__ import annotations

from datetime import datetime, timedelta

from sqlalchemy import select

from restante.ids import new_id
from restante.inbox.events.rows import HAS_FAILED
from restante.models.inbox import InboxEvent
from restante.models.stats import InboxProgress
from restante.storage.engine import make_engine
from restante_server.app_root import MIGRATIONS
from restante_server.migrate import upgrade
from tests.databases.migrations.old_rows import add_row

AT, MINUTE = datetime(2027, 1, 4, 12, 0, 0, 1), timedelta(minutes=1)


def test_failures_and_completions_survive_the_upgrade(empty_database_url: str) -> None:
    engine = make_engine(empty_database_url)
    upgrade(engine, MIGRATIONS, "0027")
    tenant_id, place = new_id(), {"recipient_id": new_id(), "project_id": new_id()}
    event = {"state": 3, "rank": 0, "payload_bytes": 2, "max_attempts": 5, "attempts": 1}
    event |= {"claim_ended_by": 1}
    error = {"code": "x", "message": "", "outcome": "none", "attempt": 1, "failure_signature": "x"}
    with engine.begin() as connection:
        inbox = {"recipient_id": place["recipient_id"], "tenant_id": tenant_id, "epoch": new_id()}
        add_row(connection, "inbox", **inbox)
        # The second event has failed earlier, and its last claim has postponed it.
        for number, failed_at in enumerate((AT + MINUTE, AT - MINUTE), 1):
            row = place | {"event_id": new_id()}
            times = {"available_at": AT, "claimed_at": AT}
            add_row(connection, "agent_inbox", sequence_number=number, **row, **event, **times)
            add_row(
                connection,
                "event_failure",
                tenant_id=tenant_id,
                failed_at=failed_at,
                **row,
                **error,
            )
        for slot_at, completed in ((AT, 1), (AT + MINUTE, 0)):
            slot = {"span_seconds": 60, "slot_at": slot_at, "expires_at": slot_at}
            add_row(connection, "inbox_history", completed=completed, **slot, **place)
    upgrade(engine, MIGRATIONS)
    with engine.connect() as connection:
        failed = connection.scalars(select(InboxEvent.sequence_number).where(HAS_FAILED)).all()
        handled = connection.scalars(select(InboxProgress.handled_at)).all()
    engine.dispose()
    assert (failed, handled) == ([1], [AT])
