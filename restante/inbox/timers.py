"""Timers: lease ends, ends of delays, expiries, scheduled events. Whoever looks first runs them.

Bounded, and held rows are skipped: nothing here waits for a claimer or a settle. Scheduled events
need the inbox row, which is taken before any other lock (the order of storage/transaction.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from sqlalchemy import Table, delete, select, union_all
from sqlalchemy.orm import Session

from restante.inbox import failures, ordering, transitions
from restante.inbox.failures import Kind
from restante.inbox.page_size import fit_page
from restante.inbox.publishing.append import lock_inboxes, place
from restante.inbox.publishing.publication import Arrival
from restante.inbox.rows import LockedEvent, LockedEventRow, select_by_place
from restante.instrumentation import What, observe
from restante.lifecycle import Gate
from restante.storage.clock import database_now
from restante.storage.tables.inbox import agent_inbox, scheduled_event

BATCH = 200
ROUNDS = 10


def run_due(session: Session, recipient_id: bytes, *, nowait: bool = False) -> int:
    """Run the due timers of one inbox → how many events moved.

    `nowait`: leave scheduled events where a publisher holds the inbox; the next look finds them.
    """
    moved = 0
    for _ in range(ROUNDS):
        admitted, has_more = _admit(session, recipient_id, nowait=nowait)
        number = admitted + _run(session, recipient_id)
        moved += number
        if number < BATCH and not has_more:
            break
    return moved


def due_inboxes(session: Session, *, limit: int, after: bytes = b"") -> list[bytes]:
    """Inboxes with something due, by recipient id after `after`; at most `limit`."""
    now = database_now(session)
    found: set[bytes] = set()
    for table in (agent_inbox, scheduled_event):
        found |= _due_in(session, table, now, limit)
    return sorted(r for r in found if r > after)[:limit]


def _due_in(session: Session, table: Table, now: datetime, limit: int) -> set[bytes]:
    """The oldest timers first; past those of inboxes that are known already, where they are many."""
    found: set[bytes] = set()
    for _ in range(ROUNDS):
        due = select(table.c.recipient_id).where(table.c.due_at <= now)
        if found:
            due = due.where(table.c.recipient_id.not_in(sorted(found)))
        rows = session.connection().execute(due.order_by(table.c.due_at).limit(limit * 10)).all()
        found.update(row.recipient_id for row in rows)
        if len(rows) < limit * 10 or len(found) >= limit:
            break
    return found


def oldest_due(session: Session) -> datetime | None:
    """The oldest timer that is due and has not run: the health of the maintenance."""
    now = database_now(session)
    firsts = union_all(
        *(
            select(table.c.due_at)
            .where(table.c.due_at.is_not(None), table.c.due_at <= now)
            .order_by(table.c.due_at)
            .limit(1)
            .subquery()
            .select()
            for table in (agent_inbox, scheduled_event)
        )
    )
    return min(session.connection().execute(firsts).scalars(), default=None)


def _admit(session: Session, recipient_id: bytes, *, nowait: bool) -> tuple[int, bool]:
    """Give scheduled events that are due their place, by (available_at, event id).

    Returns how many were placed, and whether others had to wait because one page of payload was full.
    """
    connection = session.connection()
    now = database_now(session)
    due = (
        select(scheduled_event)
        .where(scheduled_event.c.recipient_id == recipient_id, scheduled_event.c.due_at <= now)
        .order_by(scheduled_event.c.due_at, scheduled_event.c.event_id)
        .limit(BATCH)
    )
    if (
        connection.execute(due.with_only_columns(scheduled_event.c.event_id).limit(1)).first()
        is None
    ):
        return 0, False
    heads = lock_inboxes(session, [recipient_id], skip_locked=nowait)
    if not heads:
        return 0, False
    # under the inbox lock nobody else admits; a cancel may hold one of them, which then waits
    sizes = due.with_only_columns(scheduled_event.c.event_id, scheduled_event.c.payload_bytes)
    locked = connection.execute(sizes.with_for_update(skip_locked=True)).all()
    if not locked:
        return 0, False
    fitting = [row.event_id for row in fit_page(locked, lambda row: row.payload_bytes)]
    load = select(scheduled_event).where(scheduled_event.c.event_id.in_(fitting))
    loaded = {row.event_id: row for row in connection.execute(load)}
    rows = [loaded[event_id] for event_id in fitting]
    connection.execute(delete(scheduled_event).where(scheduled_event.c.event_id.in_(fitting)))
    arrivals = [
        Arrival(
            event_id=row.event_id,
            recipient_id=row.recipient_id,
            project_id=row.project_id,
            rank=row.rank,
            max_attempts=row.max_attempts,
            key_hash=row.key_hash,
            available_at=row.available_at,
            expires_at=row.expires_at,
            envelope=row.envelope,
            options=row.options,
            payload=row.payload,
            claim_generation=row.first_generation,
        )
        for row in rows
    ]
    place(session, arrivals, {recipient_id: heads[recipient_id].head}, now)
    return len(rows), len(rows) < len(locked)


def _run(session: Session, recipient_id: bytes) -> int:
    """End leases, delays and waits whose time is over."""
    connection = session.connection()
    now = database_now(session)
    candidates = connection.execute(
        select(
            agent_inbox.c.recipient_id,
            agent_inbox.c.sequence_number,
            agent_inbox.c.project_id,
            agent_inbox.c.key_hash,
        )
        .where(agent_inbox.c.recipient_id == recipient_id, agent_inbox.c.due_at <= now)
        .order_by(agent_inbox.c.due_at)
        .limit(BATCH)
    ).all()
    if not candidates:
        return 0
    names = {transitions.key_name(row) for row in candidates if row.key_hash is not None}
    keys = ordering.lock_keys(session, names, skip=True) if names else {}
    numbers = [
        row.sequence_number
        for row in candidates
        if row.key_hash is None or transitions.key_name(row) in keys
    ]
    moved = 0
    for row in _lock_due(session, recipient_id, numbers):
        # the lock did not wait, but time has passed since the look: the guard is on the row
        if row.due_at is None or row.due_at > now:
            continue
        _end(session, row, now, keys)
        moved += 1
    return moved


def _lock_due(
    session: Session, recipient_id: bytes, numbers: Sequence[int]
) -> list[LockedEventRow]:
    rows = session.connection().execute(
        select_by_place(*transitions.LOCKED)
        .where(
            agent_inbox.c.recipient_id == recipient_id,
            agent_inbox.c.sequence_number.in_(numbers),
        )
        .order_by(agent_inbox.c.sequence_number)
        .with_for_update(skip_locked=True)
    )
    return list(map(LockedEventRow._make, rows))


def _end(session: Session, row: LockedEvent, now: datetime, keys: transitions.Keys) -> None:
    """What a locked row's timer was for."""
    state = Gate(row.state)
    if state is Gate.CLAIMED:
        observe(session, What.LEASE_EXPIRED, recipient_id=row.recipient_id)
        failures.note(
            session,
            row.event_id,
            Kind.LEASE_EXPIRED,
            now,
            generation=row.claim_generation,
            consumer=row.consumer,
        )
        transitions.fail(session, row, failures.LEASE_OVER, now, keys, since=row.claim_expires_at)
    elif row.expires_at is not None and row.expires_at <= now:
        transitions.finish(session, row, Gate.EXPIRED, now, keys, reason="expires_at")
    else:
        transitions.wait(session, row, now, until=None)
