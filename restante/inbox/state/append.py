"""Append events to inboxes and assign their sequence numbers.

Numbers are assigned while the inbox row is locked. They therefore follow commit order, and a reader
never misses an event. Lock order: inbox rows, then ordering-key rows, each in ascending order.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import NamedTuple

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.errors import Overloaded
from restante.inbox.events import indexes
from restante.inbox.events.envelope import read_type_and_sender
from restante.inbox.events.publication import NewEvent
from restante.inbox.state import ordering, scheduled
from restante.lifecycle import State, has_passed
from restante.models.inbox import EventContent, EventCopy, Inbox, InboxEvent
from restante.notifications.notify import NO_PROJECT, notify
from restante.storage.statements import BulkInsert, BulkUpdate, CompiledStatement
from restante.storage.transaction import InboxLocked, may_wait, must_queue_for_inbox


class LockedInboxRow(NamedTuple):
    """The counters of a locked inbox. It is `closed` once its agent has been removed."""

    recipient_id: bytes
    tenant_id: bytes
    head: int
    unsettled_bound: int
    scheduled_total: int
    next_scheduled_at: datetime | None
    closed: bool


class _NewRow(NamedTuple):
    """The columns of a new row of `agent_inbox`."""

    recipient_id: bytes
    sequence_number: int
    event_id: bytes
    tenant_id: bytes
    project_id: bytes
    type: str
    sender: str
    state: State
    rank: int
    payload_bytes: int
    max_attempts: int
    available_at: datetime
    expires_at: datetime | None
    due_at: datetime | None
    key_hash: bytes | None
    ordering_sequence: int | None
    is_assignment: bool
    has_task: bool
    claim_generation: int
    fence_base: int | None = None
    ordering_gap: int | None = None


def lock_inboxes(
    session: Session,
    recipient_ids: Collection[bytes],
    *,
    skip_locked: bool = False,
    nowait: bool = False,
) -> dict[bytes, LockedInboxRow]:
    """Lock inbox rows in ascending order and return them by recipient id.

    With `skip_locked`, an inbox that another transaction has locked is left out of the result.
    Otherwise the call waits for it, or fails at once with `nowait` or in a transaction that may
    not wait. A request waits outside its transaction, see `InboxLocked`.
    """
    waits = may_wait(session) and not nowait
    if waits and not skip_locked and must_queue_for_inbox(session):
        free = lock_inboxes(session, recipient_ids, skip_locked=True)
        if busy := set(recipient_ids) - free.keys():
            raise InboxLocked(min(busy), lambda retry: lock_inboxes(retry, recipient_ids))
        return free
    statement = _LOCK_OR_SKIP if skip_locked else _LOCK if waits else _LOCK_NOWAIT
    rows = statement.rows(session, {"recipients": sorted(recipient_ids)})
    return {row.recipient_id: row for row in rows}


def append(
    session: Session,
    events: Sequence[NewEvent],
    inboxes: Mapping[bytes, LockedInboxRow],
    now: datetime,
) -> None:
    """Insert events into locked inboxes in the order given, and notify the recipients.

    Scheduled events of the same ordering keys go first if they are due, however late their timers
    are. An event that starts in quarantine wakes no subscriber and does not block its ordering key.

    Args:
        session: The open transaction, which holds the locks of the inbox rows.
        events: The events to insert.
        inboxes: The result of `lock_inboxes`. Nothing may have been appended to them since.
        now: The database's time.
    """
    keys = _lock_keys(session, events)
    _insert(session, _put_due_events_first(session, events, inboxes, now), inboxes, keys, now)
    _INSERT_COPIES.defer(session, [(e.event_id, e.original_id) for e in events if e.original_id])


def append_due(
    session: Session,
    events: Sequence[NewEvent],
    inboxes: Mapping[bytes, LockedInboxRow],
    now: datetime,
) -> None:
    """Append the result of `scheduled.take`, ahead of the due events that it has left."""
    _insert(session, events, inboxes, _lock_keys(session, events), now)


def _lock_keys(session: Session, events: Sequence[NewEvent]) -> ordering.LockedKeys:
    key_ids = ordering.key_ids(events)
    return ordering.lock_or_create_keys(session, key_ids) if key_ids else {}


def _put_due_events_first(
    session: Session,
    events: Sequence[NewEvent],
    inboxes: Mapping[bytes, LockedInboxRow],
    now: datetime,
) -> Sequence[NewEvent]:
    """Return the events to insert: the due events of the new events' locked keys, then the new ones.

    If more are due than one transaction may move, the new events are scheduled behind them.
    """
    may_overtake = [
        event
        for event in events
        if event.key_hash is not None
        and event.ordering_sequence is None
        and not event.quarantined
        and has_passed(inboxes[event.recipient_id].next_scheduled_at, now)
    ]
    if not may_overtake:
        return events
    locked = scheduled.lock_due_of_keys(session, ordering.key_ids(may_overtake), now)
    due = scheduled.take(session, locked, {event.recipient_id for event in may_overtake})
    backlogged = {row.recipient_id for row in locked[len(due) :]}
    behind = {e.event_id: e for e in may_overtake if e.recipient_id in backlogged}
    if any(event.has_task for event in behind.values()):
        raise Overloaded  # A task's message cannot be scheduled.
    scheduled.store(
        session,
        [replace(event, available_at=now) for event in behind.values()],
        {recipient_id: inboxes[recipient_id].tenant_id for recipient_id in backlogged},
    )
    return [*due, *(event for event in events if event.event_id not in behind)]


def _insert(
    session: Session,
    events: Sequence[NewEvent],
    inboxes: Mapping[bytes, LockedInboxRow],
    keys: ordering.LockedKeys,
    now: datetime,
) -> None:
    heads = {recipient_id: locked.head for recipient_id, locked in inboxes.items()}
    # The events of a batch often share an envelope.
    labels = {each: read_type_and_sender(each) for each in {event.envelope for event in events}}
    new_heads, rows, contents = dict(heads), [], []
    for event in events:
        number = new_heads[event.recipient_id] = new_heads[event.recipient_id] + 1
        row = _build_row(
            event, number, inboxes[event.recipient_id].tenant_id, *labels[event.envelope]
        )
        if event.key_hash is not None:
            row = _join_key(row, keys[ordering.key_id(event)])
        rows.append(row)
        contents.append((event.recipient_id, number, event.envelope, event.options, event.payload))
        if event.published is not None:
            event.published.sequence_number, event.published.state = number, row.state
    _INSERT_ROWS.defer(session, rows)
    _INSERT_CONTENT.defer(session, contents)
    indexes.add_entries(session, rows)
    if keys:
        ordering.block_events(session, [row for row in rows if row.state is State.WAITING])
        ordering.save_keys(session, keys.values())
    _advance_heads(session, heads, new_heads, now)
    changed = {(e.recipient_id, NO_PROJECT if e.quarantined else e.project_id) for e in events}
    for recipient_id, project_id in changed:
        notify(session, recipient_id, project_id, head=new_heads[recipient_id])


def _build_row(
    event: NewEvent, sequence_number: int, tenant_id: bytes, event_type: str, sender: str
) -> _NewRow:
    return _NewRow(
        recipient_id=event.recipient_id,
        sequence_number=sequence_number,
        event_id=event.event_id,
        tenant_id=tenant_id,
        project_id=event.project_id,
        type=event_type,
        sender=sender,
        state=State.QUARANTINED if event.quarantined else State.CLAIMABLE,
        rank=event.rank,
        payload_bytes=len(event.payload),
        max_attempts=event.max_attempts,
        available_at=event.available_at,
        expires_at=event.expires_at,
        due_at=None if event.quarantined else event.expires_at,
        key_hash=event.key_hash,
        ordering_sequence=event.ordering_sequence,
        is_assignment=event.is_assignment,
        has_task=event.has_task,
        claim_generation=event.claim_generation,
    )


def _join_key(row: _NewRow, key: ordering.LockedKey) -> _NewRow:
    """Give a new event its position in its key, and make it the head or let it wait."""
    position = row.ordering_sequence or key.ordering_sequence + 1
    key.ordering_sequence = max(key.ordering_sequence, position)
    if row.state is State.QUARANTINED:  # It only keeps its position, for a redrive.
        return row._replace(ordering_sequence=position)
    if key.head_sequence is not None:
        return row._replace(ordering_sequence=position, state=State.WAITING)
    key.head_sequence = row.sequence_number
    gap = key.count_skipped(position)
    return row._replace(ordering_sequence=position, fence_base=key.fence, ordering_gap=gap)


def _advance_heads(
    session: Session, heads: Mapping[bytes, int], new_heads: Mapping[bytes, int], now: datetime
) -> None:
    steps = {recipient_id: head - heads[recipient_id] for recipient_id, head in new_heads.items()}
    _ADVANCE.defer(session, [((id_,), (now, step)) for id_, step in steps.items() if step])


def link_copy(session: Session, event_id: bytes, original_id: bytes) -> None:
    """Note that a member has published an event as a copy, so that both are erased together."""
    _INSERT_COPIES.defer(session, [(event_id, original_id)])


_INSERT_ROWS = BulkInsert(InboxEvent, *_NewRow._fields)
_INSERT_CONTENT = BulkInsert(
    EventContent, "recipient_id", "sequence_number", "envelope", "options", "payload"
)
_INSERT_COPIES = BulkInsert(EventCopy, "event_id", "original_id")
_ADVANCE = BulkUpdate(
    Inbox,
    "changed_at",
    inputs=["step"],
    head=Inbox.head + bindparam("step"),
    unsettled_bound=Inbox.unsettled_bound + bindparam("step"),
)
_SELECT_INBOXES = (
    select(*(Inbox.__table__.c[name] for name in LockedInboxRow._fields))
    # Under an application's REPEATABLE READ, a scan of a small table would lock every inbox.
    .with_hint(Inbox, "FORCE INDEX (PRIMARY)", "mysql")
    .where(Inbox.recipient_id.in_(bindparam("recipients", expanding=True)))
    .order_by(Inbox.recipient_id)
)
_LOCK = CompiledStatement(_SELECT_INBOXES.with_for_update(), LockedInboxRow)
_LOCK_NOWAIT = CompiledStatement(_SELECT_INBOXES.with_for_update(nowait=True), LockedInboxRow)
_LOCK_OR_SKIP = CompiledStatement(_SELECT_INBOXES.with_for_update(skip_locked=True), LockedInboxRow)
