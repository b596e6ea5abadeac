"""Delete events that have been in the archive for `RESTANTE_ARCHIVE_DAYS`.

Only finished events reach the archive, so nothing here can touch a quarantined event.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

from sqlalchemy import delete, select

from restante.context import context
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.tables.inbox import (
    archived_event,
    event_copy,
    event_correlation,
    event_run,
    kept_payload,
    lease_lapse,
)
from restante.storage.tables.quarantine import event_failure, event_history
from restante.storage.tables.questions import answer

BATCH_SIZE = 200
SIDE_TABLES = (
    event_failure,
    event_history,
    event_correlation,
    event_copy,
    event_run,
    kept_payload,
    answer,
    lease_lapse,
)
"""The tables whose rows are deleted together with their archived event."""


def prune_archive(session: Session, recipient_ids: Sequence[bytes]) -> int:
    """Delete one batch of old archived events of these inboxes, and return how many."""
    cutoff = database_now(session) - timedelta(seconds=context(session).limits.archive_seconds)
    event_ids = session.scalars(
        select(archived_event.c.event_id)
        .where(
            archived_event.c.recipient_id.in_(recipient_ids),
            archived_event.c.archived_at < cutoff,
        )
        .order_by(archived_event.c.recipient_id, archived_event.c.archived_at)
        .limit(BATCH_SIZE)
    ).all()
    if event_ids:
        # The event goes first. That waits for a transaction that is adding to its side tables.
        for table in (archived_event, *SIDE_TABLES):
            session.execute(delete(table).where(table.c.event_id.in_(sorted(event_ids))))
    return len(event_ids)
