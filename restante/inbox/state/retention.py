"""Move old events from the front of each inbox to the archive, in small transactions.

There are two steps, each in its own transaction. `advance_oldest_cursor` commits a new
`oldest_cursor`, and `archive` then moves the rows at or below it. A reader checks the oldest cursor
after it reads its rows, so it always notices a gap.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from functools import cache, partial
from typing import Any, Protocol

from sqlalchemy import Row, Select, bindparam, or_, select, update
from sqlalchemy.orm import Session

from restante.context import context
from restante.inbox.events import indexes, page_size, steps
from restante.inbox.events.batch_size import fit_events
from restante.inbox.events.rows import select_by_pk
from restante.inbox.state import locks, ordering, transitions
from restante.inbox.state.append import lock_inboxes
from restante.lifecycle import FINAL_STATES, PENDING_STATES, State, Trigger, effective_state
from restante.models.accounts import Tenant
from restante.models.inbox import ArchivedEvent, EventContent, Inbox, InboxEvent, ScheduledEvent
from restante.storage.batches import fit_ids
from restante.storage.clock import database_now
from restante.storage.loading import insert_many
from restante.storage.prune import delete_rows, retention_cutoff
from restante.storage.tenant_status import not_suspended

BATCH_SIZE = 200
REASON = "retention"
RESUME_GRACE = timedelta(days=1)
"""How long the agents of a resumed tenant have to claim the events that grew old meanwhile."""


class ExpiringEvent(Protocol):
    """Any row with the columns that decide when an event expires."""

    @property
    def available_at(self) -> datetime: ...
    @property
    def expires_at(self) -> datetime | None: ...
    @property
    def redriven(self) -> bool: ...


def find_expiry(session: Session, row: ExpiringEvent) -> datetime | None:
    """Return when an event expires if it stays pending: at its deadline, or else by retention."""
    limits = context(session).limits
    deadline = row.expires_at
    if limits.retention_keeps_unsettled or row.redriven:
        return deadline
    retained_until = row.available_at + timedelta(seconds=limits.retention_seconds)
    return min(retained_until, deadline or retained_until)


def list_used_inboxes(session: Session, *, after: bytes, limit: int) -> list[bytes]:
    """Return the ids of up to `limit` inboxes that ever had an event, starting after `after`.

    The inboxes of suspended tenants are left out.
    """
    rows = session.execute(
        select(Inbox.recipient_id)
        .where(
            Inbox.recipient_id > after,
            or_(Inbox.head > 0, Inbox.scheduled_total > 0),
            not_suspended(Inbox),
        )
        .order_by(Inbox.recipient_id)
        .limit(limit)
    )
    return list(rows.scalars())


def inboxes_due_for_retention(session: Session, recipient_ids: Sequence[bytes]) -> list[bytes]:
    """Return those of these inboxes that may have events to archive, in one query."""
    cutoff = retention_cutoff(session)
    values = {"recipients": list(recipient_ids), "cutoff": cutoff}
    return list(session.scalars(_DUE_INBOXES, values))


def advance_oldest_cursor(session: Session, recipient_id: bytes) -> int | None:
    """Advance `oldest_cursor` past the leading old events. Return it, or None if it is unchanged."""
    now = database_now(session)
    cutoff = now - timedelta(seconds=context(session).limits.retention_seconds)
    row = lock_inboxes(session, [recipient_id]).get(recipient_id)
    if row is None:
        return None
    oldest_cursor = _load_oldest_cursor(session, recipient_id)
    new_cursor = oldest_cursor
    keeps_pending = cache(
        partial(_keeps_pending_events, session, recipient_id, max(cutoff, now - RESUME_GRACE))
    )
    for event in session.execute(_select_oldest_events(recipient_id, oldest_cursor)).all():
        if event.available_at >= cutoff or event.state == State.CLAIMED:
            break
        if event.state in _PENDING_VALUES and keeps_pending():
            break
        new_cursor = event.sequence_number
    if new_cursor == oldest_cursor:
        return None
    session.execute(
        update(Inbox).filter_by(recipient_id=recipient_id).values(oldest_cursor=new_cursor)
    )
    return new_cursor


def archive(session: Session, recipient_id: bytes) -> int:
    """Archive one batch of old events at or below the oldest cursor, and return how many were moved.

    Pending events expire with the reason `retention` and keep their payload. Quarantined events
    stay in the inbox. Locked rows are left for the next run. After `db restored`, recent events can
    lie below the oldest cursor. They are delivered as usual until they are old.
    """
    cutoff = retention_cutoff(session)
    archivable = [InboxEvent.state.in_(_FINAL_VALUES)]
    if not context(session).limits.retention_keeps_unsettled:
        # A redriven event lies below the oldest cursor but must still be delivered.
        archivable.append(InboxEvent.redriven.is_(False))
    oldest_cursor = _load_oldest_cursor(session, recipient_id)
    candidates = session.execute(
        select(*locks.LOCATION_COLUMNS, InboxEvent.state)
        .where(
            InboxEvent.recipient_id == recipient_id,
            InboxEvent.sequence_number <= oldest_cursor,
            InboxEvent.available_at < cutoff,
            InboxEvent.state.not_in([State.QUARANTINED.value, State.CLAIMED.value]),
            or_(*archivable),
        )
        .order_by(InboxEvent.sequence_number)
        .limit(BATCH_SIZE)
    ).all()
    if not candidates:
        return 0
    event_ids = [row.event_id for row in candidates]
    fitting = fit_events(session, event_ids, EventContent.__table__)
    candidates = candidates[: len(fitting)]
    keys = ordering.lock_keys(session, ordering.key_ids(candidates))
    free = locks.lock_without_waiting(session, candidates)
    pending = locks.lock_rows(session, [row for row in free if row.state not in FINAL_STATES])
    locked = locks.LockedEvents(pending, keys, database_now(session))
    changes = transitions.apply_trigger(session, locked, Trigger.RETENTION, note=REASON)
    transitions.release_keys(session, free, keys)
    expired = {change.row.sequence_number for change in changes}
    final = {row.sequence_number for row in free if row.state in FINAL_STATES}
    final |= {
        row.sequence_number
        for row in pending.values()
        if effective_state(row, locked.now) in FINAL_STATES
    }
    if moved := sorted(expired | final):
        _move_to_archive(session, recipient_id, moved, expired, locked.now)
    return len(moved)


def prune_scheduled(session: Session) -> int:
    """Archive old scheduled events that were cancelled and so never entered an inbox."""
    now = database_now(session)
    cutoff = now - timedelta(seconds=context(session).limits.retention_seconds)
    rows = session.execute(
        page_size.without_columns(select(ScheduledEvent.__table__), page_size.CONTENT_COLUMNS)
        .where(ScheduledEvent.finished_at < cutoff, not_suspended(ScheduledEvent))
        .order_by(ScheduledEvent.finished_at)
        .limit(BATCH_SIZE)
        .with_for_update(skip_locked=True)
    ).all()
    event_ids = fit_ids(session, [row.event_id for row in rows], ScheduledEvent.event_id)
    if rows := rows[: len(event_ids)]:
        insert_many(session, ArchivedEvent, [_build_archive_row(row, now) for row in rows])
        delete_rows(session, ScheduledEvent.__table__, ScheduledEvent.event_id.in_(event_ids))
    return len(rows)


# A correlated subquery gets no range scan. With a condition such as `<= oldest_cursor`, it would
# read the inbox's whole history, so one subquery is a key lookup and the other stops at once.
_NEXT_AFTER_CURSOR = (
    select(InboxEvent.available_at)
    .where(
        InboxEvent.recipient_id == Inbox.recipient_id,
        InboxEvent.sequence_number == Inbox.oldest_cursor + 1,
    )
    .scalar_subquery()
)
_FIRST_NOT_QUARANTINED = (
    select_by_pk(InboxEvent.available_at)
    .where(
        InboxEvent.recipient_id == Inbox.recipient_id,
        InboxEvent.state != State.QUARANTINED.value,
    )
    .order_by(InboxEvent.recipient_id, InboxEvent.sequence_number)
    .limit(1)
    .scalar_subquery()
)
_CUTOFF = bindparam("cutoff", type_=InboxEvent.available_at.type)
_DUE_INBOXES = (
    select(Inbox.recipient_id)
    .where(
        Inbox.recipient_id.in_(bindparam("recipients", expanding=True)),
        or_(_CUTOFF > _NEXT_AFTER_CURSOR, _CUTOFF > _FIRST_NOT_QUARANTINED),
    )
    .order_by(Inbox.recipient_id)
)


def _load_oldest_cursor(session: Session, recipient_id: bytes) -> int:
    query = select(Inbox.oldest_cursor).filter_by(recipient_id=recipient_id)
    return int(session.execute(query).scalar_one())


def _select_oldest_events(recipient_id: bytes, oldest_cursor: int) -> Select[int, int, datetime]:
    return (
        select(InboxEvent.sequence_number, InboxEvent.state, InboxEvent.available_at)
        .where(
            InboxEvent.recipient_id == recipient_id,
            InboxEvent.sequence_number > oldest_cursor,
        )
        .order_by(InboxEvent.sequence_number)
        .limit(BATCH_SIZE)
    )


def _keeps_pending_events(session: Session, recipient_id: bytes, resumed_after: datetime) -> bool:
    """Return whether the oldest cursor must stop before an old event that is still pending.

    It does with `RESTANTE_RETENTION_UNSETTLED=keep`, and just after the tenant was resumed.
    """
    if context(session).limits.retention_keeps_unsettled:
        return True
    query = (
        select(Tenant.status_changed_at)
        .join(Inbox, Inbox.tenant_id == Tenant.tenant_id)
        .where(Inbox.recipient_id == recipient_id)
    )
    changed_at = session.scalar(query)
    return changed_at is not None and changed_at > resumed_after


def _move_to_archive(
    session: Session,
    recipient_id: bytes,
    numbers: Sequence[int],
    unsettled: set[int],
    now: datetime,
) -> None:
    rows = session.execute(
        select(
            InboxEvent.__table__,
            EventContent.envelope,
            EventContent.payload,
            EventContent.result,
            EventContent.progress,
        )
        .join(EventContent, indexes.is_event_of(EventContent.__table__))
        .where(
            InboxEvent.recipient_id == recipient_id,
            InboxEvent.sequence_number.in_(numbers),
        )
    ).all()
    insert_many(
        session,
        ArchivedEvent,
        [
            _build_archive_row(row, now, expired_by_retention=row.sequence_number in unsettled)
            for row in rows
        ],
    )
    indexes.delete_entries(session, rows)
    without_payload = [row for row in rows if row.sequence_number not in unsettled]
    steps.drop_results(session, [row.event_id for row in without_payload if row.step_bytes])
    for table in (EventContent.__table__, InboxEvent.__table__):
        in_inbox = table.c.recipient_id == recipient_id
        delete_rows(session, table, in_inbox, table.c.sequence_number.in_(numbers))


def _build_archive_row(
    row: Row[*tuple[Any, ...]], now: datetime, *, expired_by_retention: bool = False
) -> dict[str, Any]:
    values = _NEVER_CLAIMED | row._asdict() | {"archived_at": now}
    values |= {"reason": REASON} if expired_by_retention else {"payload": None}
    return {column.name: values.get(column.name) for column in ArchivedEvent.__table__.c}


_NEVER_CLAIMED: dict[str, Any] = {
    "attempts": 0,
    "claim_generation": 0,
    "cancel_requested": False,
    "redriven": False,
}
"""The values for the archive's required columns that a scheduled event lacks."""

_PENDING_VALUES = frozenset(state.value for state in PENDING_STATES)
_FINAL_VALUES = frozenset(state.value for state in FINAL_STATES)
