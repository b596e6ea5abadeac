"""Delete events that have been in the archive for `RESTANTE_ARCHIVE_DAYS`.

Only finished events reach the archive, so nothing here can touch a quarantined event.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.context import context
from restante.inbox.events.batch_size import fit_events
from restante.models.inbox import (
    ArchivedEvent,
    EventCopy,
    EventCorrelation,
    EventFailure,
    EventHistory,
    EventRun,
    EventStep,
    KeptPayload,
    LeaseLapse,
)
from restante.models.questions import Answer
from restante.storage.clock import database_now
from restante.storage.prune import delete_rows

BATCH_SIZE = 200
SIDE_TABLES = (
    EventFailure.__table__,
    EventHistory.__table__,
    EventCorrelation.__table__,
    EventCopy.__table__,
    EventRun.__table__,
    EventStep.__table__,
    KeptPayload.__table__,
    Answer.__table__,
    LeaseLapse.__table__,
)
"""The tables whose rows are deleted together with their archived event."""


def prune_archive(session: Session, recipient_ids: Sequence[bytes]) -> int:
    """Delete one batch of old archived events of these inboxes, and return how many."""
    cutoff = database_now(session) - timedelta(seconds=context(session).limits.archive_seconds)
    oldest = session.scalars(
        select(ArchivedEvent.event_id)
        .where(
            ArchivedEvent.recipient_id.in_(recipient_ids),
            ArchivedEvent.archived_at < cutoff,
        )
        .order_by(ArchivedEvent.recipient_id, ArchivedEvent.archived_at)
        .limit(BATCH_SIZE)
    ).all()
    tables = (ArchivedEvent.__table__, *SIDE_TABLES)
    if event_ids := fit_events(session, oldest, *tables):
        # The event goes first. That waits for a transaction that is adding to its side tables.
        for table in tables:
            delete_rows(session, table, table.c.event_id.in_(sorted(event_ids)))
    return len(event_ids)
