"""Append events to inboxes and assign their sequence numbers.

Numbers are assigned while the inbox row is locked. They therefore follow commit order, and a reader
never misses an event. Lock order: inbox rows, then ordering-key rows, each in ascending order.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple

from sqlalchemy import bindparam, select, update
from sqlalchemy.orm import Session

from restante.cooperation import cooperative
from restante.inbox import indexes, ordering
from restante.inbox.publishing.publication import NewEvent
from restante.lifecycle import State
from restante.notifications.notify import NO_PROJECT, notify
from restante.storage.mysql.statements import BulkInsert, CompiledStatement
from restante.storage.tables.inbox import agent_inbox, event_content, event_copy, inbox
from restante.storage.transaction import may_wait


class LockedInboxRow(NamedTuple):
    """The counters of a locked inbox."""

    recipient_id: bytes
    head: int
    unsettled_bound: int
    scheduled_total: int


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
    not wait.
    """
    waits = may_wait(session) and not nowait
    statement = _LOCK_OR_SKIP if skip_locked else _LOCK if waits else _LOCK_NOWAIT
    rows = statement.rows(session, {"recipients": sorted(recipient_ids)})
    return {row.recipient_id: row for row in rows}


def append(
    session: Session, events: Sequence[NewEvent], heads: Mapping[bytes, int], now: datetime
) -> None:
    """Insert events into locked inboxes in the order given, and notify the recipients.

    An event that starts in quarantine wakes no subscriber and does not block its ordering key.

    Args:
        session: The open transaction, which holds the locks of the inbox rows.
        events: The events to insert.
        heads: The last sequence number before these events, by recipient id.
        now: The database's time.
    """
    key_ids = {(e.recipient_id, e.project_id, e.key_hash) for e in events if e.key_hash}
    keys = ordering.lock_or_create_keys(session, key_ids) if key_ids else {}
    new_heads = dict(heads)
    basic_rows: list[tuple[Any, ...]] = []
    extended_rows: list[tuple[Any, ...]] = []
    content_rows: list[tuple[Any, ...]] = []
    indexed: list[indexes.IndexedValues] = []
    blocked: list[tuple[ordering.OrderingKey, int]] = []
    for event in cooperative(events):
        recipient_id = event.recipient_id
        number = new_heads[recipient_id] = new_heads[recipient_id] + 1
        state, fence_base, ordering_sequence = State.CLAIMABLE, None, None
        due_at = event.expires_at
        if event.quarantined:
            state, due_at = State.QUARANTINED, None
        if event.key_hash is not None:
            key = keys[recipient_id, event.project_id, event.key_hash]
            key.ordering_sequence += 1
            ordering_sequence = key.ordering_sequence
            if event.quarantined:
                pass  # It keeps its position in the key for a redrive.
            elif key.head_sequence is None:
                key.head_sequence, fence_base = number, key.fence
            else:
                state = State.WAITING
                blocked.append((key, number))
        row = (
            recipient_id,
            number,
            event.event_id,
            event.project_id,
            state,
            event.rank,
            len(event.payload),
            event.max_attempts,
            event.available_at,
        )
        claim_only = event.claim_only
        # An event that has a task also has an ordering key.
        if not (event.key_hash or event.expires_at or claim_only or event.claim_generation):
            basic_rows.append(row)
        else:
            extended_rows.append(
                (
                    *row,
                    event.key_hash,
                    ordering_sequence,
                    fence_base,
                    event.expires_at,
                    due_at,
                    claim_only,
                    event.has_task,
                    event.claim_generation,
                )
            )
        content_rows.append((recipient_id, number, event.envelope, event.options, event.payload))
        indexed.append(
            indexes.IndexedValues(recipient_id, number, event.project_id, event.rank, state, due_at)
        )
        if event.published is not None:
            event.published.sequence_number = number
            event.published.state = state
    _INSERT_BASIC.defer(session, basic_rows)
    _INSERT_EXTENDED.defer(session, extended_rows)
    _INSERT_CONTENT.defer(session, content_rows)
    _INSERT_COPIES.defer(session, [(e.event_id, e.original_id) for e in events if e.original_id])
    indexes.add_entries(session, indexed)
    if keys:
        ordering.block_events(session, blocked)
        ordering.save_keys(session, keys.values())
    _advance_heads(session, heads, new_heads, now)
    changed = {(e.recipient_id, NO_PROJECT if e.quarantined else e.project_id) for e in events}
    for recipient_id, project_id in changed:
        notify(session, recipient_id, project_id, head=new_heads[recipient_id])


def _advance_heads(
    session: Session, heads: Mapping[bytes, int], new_heads: Mapping[bytes, int], now: datetime
) -> None:
    """Update the heads, with one statement for all inboxes that advance by the same amount."""
    by_step: dict[int, list[bytes]] = defaultdict(list)
    for recipient_id, new_head in new_heads.items():
        by_step[new_head - heads[recipient_id]].append(recipient_id)
    for step, recipient_ids in by_step.items():
        if step:
            _ADVANCE.defer(session, {"recipients": sorted(recipient_ids), "step": step, "now": now})


_COLUMNS = (
    "recipient_id",
    "sequence_number",
    "event_id",
    "project_id",
    "state",
    "rank",
    "payload_bytes",
    "max_attempts",
    "available_at",
)
_INSERT_BASIC = BulkInsert(agent_inbox, *_COLUMNS)
_INSERT_EXTENDED = BulkInsert(
    agent_inbox,
    *_COLUMNS,
    "key_hash",
    "ordering_sequence",
    "fence_base",
    "expires_at",
    "due_at",
    "claim_only",
    "has_task",
    "claim_generation",
)
_INSERT_CONTENT = BulkInsert(
    event_content, "recipient_id", "sequence_number", "envelope", "options", "payload"
)
_INSERT_COPIES = BulkInsert(event_copy, "event_id", "original_id")
_ADVANCE = CompiledStatement(
    update(inbox)
    .where(inbox.c.recipient_id.in_(bindparam("recipients", expanding=True)))
    .values(
        head=inbox.c.head + bindparam("step"),
        unsettled_bound=inbox.c.unsettled_bound + bindparam("step"),
        changed_at=bindparam("now"),
    )
)
_SELECT_INBOXES = (
    select(inbox.c.recipient_id, inbox.c.head, inbox.c.unsettled_bound, inbox.c.scheduled_total)
    .where(inbox.c.recipient_id.in_(bindparam("recipients", expanding=True)))
    .order_by(inbox.c.recipient_id)
)
_LOCK = CompiledStatement(_SELECT_INBOXES.with_for_update(), LockedInboxRow)
_LOCK_NOWAIT = CompiledStatement(_SELECT_INBOXES.with_for_update(nowait=True), LockedInboxRow)
_LOCK_OR_SKIP = CompiledStatement(_SELECT_INBOXES.with_for_update(skip_locked=True), LockedInboxRow)
