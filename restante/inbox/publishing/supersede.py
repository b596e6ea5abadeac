"""Cancel earlier events when a newer event has the same `supersedes_key`.

Like an idempotency key, the key is scoped to its producer. Claimed and quarantined events are not
cancelled, and an event that starts in quarantine cancels nothing. The work happens in the
transaction that publishes the newer event, while it holds the lock of the inbox row. Of two
concurrent publishes, the one that commits last therefore wins.

Lock order: inbox rows, then the ordering keys of the older and newer events together, then events.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime, timedelta
from typing import Protocol

from sqlalchemy import delete, insert, select, update
from sqlalchemy.orm import Session

from restante.context import context
from restante.inbox import indexes, ordering, reports, transitions
from restante.inbox.failures import TimelineKind
from restante.inbox.ordering import OrderingKeyId
from restante.inbox.page_size import CONTENT_COLUMNS, without_columns
from restante.inbox.publishing.publication import NewEvent
from restante.inbox.reports import ReportContentRow, ReportedEventRow
from restante.inbox.rows import EndingEvent, select_by_event_id
from restante.inbox.transitions import emit_finished
from restante.lifecycle import FINAL_STATES, State
from restante.storage.clock import database_now
from restante.storage.ids import new_id
from restante.storage.tables.inbox import agent_inbox, scheduled_event, supersede_key
from restante.storage.tables.quarantine import event_history

REASON = "superseded"


class SupersedeKeyRow(Protocol):
    """The link from a supersede key to an earlier event."""

    recipient_id: bytes
    project_id: bytes
    event_id: bytes
    ordering_hash: bytes | None


class SupersededEventRow(EndingEvent, indexes.IndexedEvent, Protocol):
    """An earlier event in an inbox, locked for cancellation."""

    claim_expires_at: datetime | None


class CancelledEventRow(Protocol):
    """A cancelled event, from an inbox or from the scheduled events."""

    @property
    def event_id(self) -> bytes: ...


class SupersededScheduledRow(ReportedEventRow, ReportContentRow, Protocol):
    """An earlier scheduled event, locked for cancellation."""


def cancel_older(session: Session, newer: Sequence[NewEvent], now: datetime) -> None:
    """Cancel the events that `newer` supersede, and record the keys of `newer` for later publishes.

    Call it after the inbox rows are locked and before the events are appended. It waits for a
    concurrent claim that has locked one of the older events.

    Args:
        session: The open transaction.
        newer: The new events that have a `supersedes_key`.
        now: The database's time.
    """
    key_ids = {_key_id(event) for event in newer if not event.quarantined}
    keys = {(e.recipient_id, e.project_id, e.key_hash) for e in newer if e.key_hash is not None}
    _cancel(session, key_ids, keys)
    session.connection().execute(
        insert(supersede_key),
        [
            {
                "recipient_id": event.recipient_id,
                "project_id": event.project_id,
                "key_hash": event.supersedes,
                "event_id": event.event_id,
                "ordering_hash": event.key_hash,
                "created_at": now,
            }
            for event in newer
        ],
    )


def cancel_within_transaction(session: Session, newer: Sequence[NewEvent]) -> None:
    """Cancel all but the last of a transaction's own events with each key. Call it after `append`."""
    newer = [event for event in newer if not event.quarantined]
    last = {_key_id(event): event.event_id for event in newer}
    older = [event for event in newer if last[_key_id(event)] != event.event_id]
    if not older:
        return
    _cancel(session, {_key_id(e) for e in older}, frozenset(), exclude=set(last.values()))
    for event in older:
        if event.published is not None:
            event.published.state = State.CANCELLED


def prune(session: Session, *, limit: int) -> int:
    """Delete up to `limit` keys of events that retention has archived, and return the count."""
    connection = session.connection()
    cutoff = database_now(session) - timedelta(seconds=context(session).limits.retention_seconds)
    orphans = connection.execute(
        select(supersede_key.c.created_at, supersede_key.c.event_id)
        .where(
            supersede_key.c.created_at < cutoff,
            ~select(agent_inbox.c.event_id)
            .where(agent_inbox.c.event_id == supersede_key.c.event_id)
            .exists(),
            ~select(scheduled_event.c.event_id)
            .where(scheduled_event.c.event_id == supersede_key.c.event_id)
            .exists(),
        )
        .order_by(supersede_key.c.created_at)
        .limit(limit)
    ).all()
    if not orphans:
        return 0
    return connection.execute(
        delete(supersede_key).where(
            supersede_key.c.created_at.between(orphans[0].created_at, orphans[-1].created_at),
            supersede_key.c.event_id.in_(sorted(row.event_id for row in orphans)),
        )
    ).rowcount


def _key_id(event: NewEvent) -> OrderingKeyId:
    return (event.recipient_id, event.project_id, event.supersedes or b"")


def _cancel(
    session: Session,
    key_ids: Collection[OrderingKeyId],
    extra_ordering_keys: Collection[OrderingKeyId],
    *,
    exclude: Collection[bytes] = (),
) -> None:
    older = [row for row in _lock_earlier(session, key_ids) if row.event_id not in exclude]
    if not older:
        return
    ordering_keys = {
        (row.recipient_id, row.project_id, row.ordering_hash)
        for row in older
        if row.ordering_hash is not None
    }
    keys = (
        ordering.lock_keys(session, ordering_keys | set(extra_ordering_keys))
        if ordering_keys
        else {}
    )
    ids = sorted(row.event_id for row in older)
    connection = session.connection()
    inbox_rows = connection.execute(
        select_by_event_id(*transitions.TRANSITION_COLUMNS)
        .where(agent_inbox.c.event_id.in_(ids))
        .order_by(agent_inbox.c.event_id)
        .with_for_update()
    ).all()
    scheduled = connection.execute(
        without_columns(select(scheduled_event), CONTENT_COLUMNS)
        .where(scheduled_event.c.event_id.in_(ids), scheduled_event.c.state == State.SCHEDULED)
        .order_by(scheduled_event.c.event_id)
        .with_for_update()
    ).all()
    now = database_now(session)
    protected = {row.event_id for row in inbox_rows if _is_protected(row, now)}
    cancellable = [
        row
        for row in inbox_rows
        if row.event_id not in protected and row.state not in _FINAL_VALUES
    ]
    _cancel_in_inbox(session, cancellable, now, keys)
    _cancel_scheduled(session, scheduled, now)
    _add_timeline_entries(session, [*cancellable, *scheduled], now)
    _delete_keys(session, [row for row in older if row.event_id not in protected])


def _lock_earlier(session: Session, key_ids: Collection[OrderingKeyId]) -> list[SupersedeKeyRow]:
    """Return the earlier events with these keys. A locking read sees current rows, not a snapshot."""
    found: list[SupersedeKeyRow] = []
    for project_id, key_hash in sorted({key_id[1:] for key_id in key_ids}):
        recipients = sorted(key_id[0] for key_id in key_ids if key_id[1:] == (project_id, key_hash))
        found += session.connection().execute(
            select(supersede_key)
            # For a small table the optimiser may choose another plan, which would lock the rows of
            # other inboxes.
            .with_hint(supersede_key, "FORCE INDEX (PRIMARY)", "mysql")
            .where(
                supersede_key.c.recipient_id.in_(recipients),
                supersede_key.c.project_id == project_id,
                supersede_key.c.key_hash == key_hash,
            )
            .with_for_update()
        )
    return found


def _is_protected(row: SupersededEventRow, now: datetime) -> bool:
    if row.state == State.CLAIMED:
        return bool(row.claim_expires_at > now)  # type: ignore[operator]  # set while claimed
    return bool(row.state == State.QUARANTINED)


def _cancel_in_inbox(
    session: Session,
    rows: Sequence[SupersededEventRow],
    now: datetime,
    keys: transitions.LockedKeys,
) -> None:
    if not rows:
        return
    connection = session.connection()
    ids = [row.event_id for row in rows]
    connection.execute(
        update(agent_inbox)
        .where(agent_inbox.c.event_id.in_(ids))
        .values(
            state=State.CANCELLED,
            finished_at=now,
            due_at=None,
            claim_expires_at=None,
            consumer=None,
        )
    )
    indexes.move_entries(session, rows, State.CANCELLED, None)
    transitions.leave_ordering_keys(session, rows, keys)
    for row in rows:
        emit_finished(session, row, State.CANCELLED, reason=REASON)
    reports.send_reports(session, rows, State.CANCELLED, now, reason=REASON)


def _cancel_scheduled(
    session: Session, rows: Sequence[SupersededScheduledRow], now: datetime
) -> None:
    if not rows:
        return
    session.connection().execute(
        update(scheduled_event)
        .where(scheduled_event.c.event_id.in_([row.event_id for row in rows]))
        .values(state=State.CANCELLED, due_at=None, finished_at=now)
    )
    for row in rows:
        reports.send_report_with_content(session, row, row, State.CANCELLED, now, reason=REASON)


def _add_timeline_entries(
    session: Session, rows: Sequence[CancelledEventRow], now: datetime
) -> None:
    if rows:
        session.connection().execute(
            insert(event_history),
            [
                {
                    "event_id": row.event_id,
                    "entry_id": new_id(),
                    "at": now,
                    "kind": TimelineKind.CANCELLED,
                    "generation": getattr(row, "claim_generation", 0),
                    "consumer": None,
                    "reason": REASON,
                    "actor": None,
                }
                for row in rows
            ],
        )


def _delete_keys(session: Session, rows: Sequence[SupersedeKeyRow]) -> None:
    """Delete the keys of events that no longer need to be superseded."""
    if rows:
        session.connection().execute(
            delete(supersede_key).where(
                supersede_key.c.recipient_id.in_(sorted({row.recipient_id for row in rows})),
                supersede_key.c.event_id.in_(sorted(row.event_id for row in rows)),
            )
        )


_FINAL_VALUES = frozenset(state.value for state in FINAL_STATES)
