"""Delete events that have been in the archive for `RESTANTE_ARCHIVE_DAYS`, and their ordering keys.

Only finished events reach the archive, so nothing here can touch a quarantined event.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from datetime import datetime, timedelta

from sqlalchemy import delete, select, update

from restante.context import context
from restante.inbox import ordering
from restante.inbox.ordering import OrderingKeyId
from restante.inbox.publishing.append import lock_inboxes
from restante.inbox.rows import select_by_pk
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.tables.inbox import (
    agent_inbox,
    archived_event,
    event_copy,
    event_correlation,
    event_run,
    inbox,
    kept_payload,
    lease_lapse,
    ordering_key,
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
    event_ids = session.scalars(
        select(archived_event.c.event_id)
        .where(
            archived_event.c.recipient_id.in_(recipient_ids),
            archived_event.c.archived_at < _find_cutoff(session),
        )
        .order_by(archived_event.c.recipient_id, archived_event.c.archived_at)
        .limit(BATCH_SIZE)
    ).all()
    if event_ids:
        # The event goes first. That waits for a transaction that is adding to its side tables.
        for table in (archived_event, *SIDE_TABLES):
            session.execute(delete(table).where(table.c.event_id.in_(sorted(event_ids))))
    return len(event_ids)


def find_idle_keys(
    session: Session, recipient_ids: Sequence[bytes]
) -> dict[bytes, list[OrderingKeyId]]:
    """Return one batch of the ordering keys that may be old enough to delete, by recipient id."""
    rows = session.execute(
        select(*ordering_key.primary_key)
        .where(
            ordering_key.c.recipient_id.in_(recipient_ids),
            ordering_key.c.idle_since < _find_cutoff(session),
        )
        .order_by(ordering_key.c.recipient_id, ordering_key.c.idle_since)
        .limit(BATCH_SIZE)
    )
    found: dict[bytes, list[OrderingKeyId]] = defaultdict(list)
    for row in rows:
        found[row.recipient_id].append((row.recipient_id, row.project_id, row.key_hash))
    return found


def prune_keys(session: Session, recipient_id: bytes, key_ids: Collection[OrderingKeyId]) -> int:
    """Delete those of an inbox's keys from `find_idle_keys` that no event uses, and return how many.

    The inbox keeps the highest fence of its deleted keys, so a key that is used again never repeats
    a fence. Publishers create keys under the inbox's lock, which orders them with this function.
    """
    now = database_now(session)
    # Read this before locking. A key can gain an event only by a publish, which shows in its row.
    in_use = _find_keys_below_cursor(session, recipient_id, key_ids)
    lock_inboxes(session, [recipient_id])
    locked = ordering.lock_keys(session, key_ids, skip_locked=True)
    marks = session.execute(
        select(*ordering_key.primary_key, ordering_key.c.idle_sequence).where(
            ordering_key.c.recipient_id == recipient_id,
            ordering_key.c.project_id.in_({key.project_id for key in locked.values()}),
            ordering_key.c.key_hash.in_({key.key_hash for key in locked.values()}),
            ordering_key.c.idle_since < _find_cutoff(session),
        )
    )
    unused, reused, held = [], [], []
    for row in marks.all():
        key = locked.get((row.recipient_id, row.project_id, row.key_hash))
        if key is None:
            continue
        if key.ordering_sequence != row.idle_sequence:
            reused.append(key)
        elif key.id in in_use:
            held.append(key)
        else:
            unused.append(key)
    ordering.mark_idle(session, reused, None)
    ordering.mark_idle(session, held, now)  # They are examined again after another period.
    retire_keys(session, recipient_id, unused)
    return len(unused)


def retire_keys(
    session: Session, recipient_id: bytes, keys: Sequence[ordering.OrderingKey]
) -> None:
    """Delete locked keys of a locked inbox, which keeps their highest fence."""
    if not keys:
        return
    floor = max(key.fence for key in keys)
    session.execute(
        update(inbox)
        .where(inbox.c.recipient_id == recipient_id, inbox.c.fence_floor < floor)
        .values(fence_floor=floor)
    )
    ordering.delete_keys(session, keys)


def _find_keys_below_cursor(
    session: Session, recipient_id: bytes, key_ids: Collection[OrderingKeyId]
) -> set[OrderingKeyId]:
    """Return the keys of the events that retention has passed over, such as quarantined ones."""
    oldest_cursor = session.scalar(
        select(inbox.c.oldest_cursor).where(inbox.c.recipient_id == recipient_id)
    )
    rows = session.execute(
        select_by_pk(agent_inbox.c.project_id, agent_inbox.c.key_hash)
        .distinct()
        .where(
            agent_inbox.c.recipient_id == recipient_id,
            agent_inbox.c.sequence_number <= (oldest_cursor or 0),
            agent_inbox.c.key_hash.in_({key_hash for _, _, key_hash in key_ids}),
        )
    )
    return {(recipient_id, row.project_id, row.key_hash) for row in rows}


def _find_cutoff(session: Session) -> datetime:
    return database_now(session) - timedelta(seconds=context(session).limits.archive_seconds)
