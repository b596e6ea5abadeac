"""Ordering keys, which make the events with the same key run one at a time, in order.

Only the head of a key can be claimable or claimed. The other events wait behind it. The key's row
serves as its lock. Publishing, redriving and ending the head take this lock, but claiming does not.
Lock keys with `lock_keys` before locking any events.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, fields
from datetime import datetime
from functools import cache
from typing import Any, NamedTuple

from sqlalchemy import bindparam, delete, select, update
from sqlalchemy.orm import Session

from restante.inbox import indexes
from restante.inbox.rows import WHERE_PK, primary_key, update_by_pk
from restante.lifecycle import State
from restante.notifications.notify import notify
from restante.storage.mysql.statements import BulkDelete, BulkInsert, CompiledStatement
from restante.storage.tables.inbox import agent_inbox, blocked_event, inbox, ordering_key


class FirstFenceRow(NamedTuple):
    """The two numbers of an inbox above which the fences of a new key start."""

    recipient_id: bytes
    oldest_cursor: int
    fence_floor: int


class BlockedEventRow(NamedTuple):
    """A locked event that waits behind the head of its key."""

    recipient_id: bytes
    sequence_number: int
    project_id: bytes
    rank: int
    state: int
    due_at: datetime | None
    claim_generation: int


@dataclass(slots=True)
class OrderingKey:
    """A locked row of `ordering_key`."""

    recipient_id: bytes
    project_id: bytes
    key_hash: bytes
    head_sequence: int | None = None
    fence: int = 0
    ordering_sequence: int = 0

    @property
    def id(self) -> OrderingKeyId:
        """The row's primary key."""
        return self.recipient_id, self.project_id, self.key_hash


OrderingKeyId = tuple[bytes, bytes, bytes]
"""The primary key of an ordering key: recipient id, project id and key hash."""


def lock_keys(
    session: Session,
    key_ids: Collection[OrderingKeyId],
    *,
    nowait: bool = False,
    skip_locked: bool = False,
) -> dict[OrderingKeyId, OrderingKey]:
    """Lock the keys that exist, in ascending order. `skip_locked` leaves out locked ones."""
    recipients: dict[tuple[bytes, bytes], list[bytes]] = defaultdict(list)
    for recipient_id, project_id, key_hash in sorted(key_ids):
        recipients[project_id, key_hash].append(recipient_id)
    # One statement per key, in one round trip. With several keys in one statement, the database
    # may scan a small table and wait for other rows.
    results = _lock_statement(nowait=nowait, skip_locked=skip_locked).rows_for_each(
        session, [{"recipients": recipients[p, k], "p": p, "k": k} for p, k in sorted(recipients)]
    )
    return {row[:3]: OrderingKey(*row) for rows in results for row in rows}


def lock_or_create_keys(
    session: Session, key_ids: Collection[OrderingKeyId]
) -> dict[OrderingKeyId, OrderingKey]:
    """Lock these keys, and create those that are missing.

    The caller must hold the locks of the inbox rows, so that no other transaction creates the same
    keys. A new key's fences start above the inbox's oldest cursor. A restore raises that cursor,
    because the key may have existed and issued fences in the history that was lost. They also start
    above the fences of every key that was pruned.
    """
    keys = lock_keys(session, key_ids)
    missing = sorted(set(key_ids) - keys.keys())
    if missing:
        rows = _FIRST_FENCES.rows(session, {"recipients": list({key_id[0] for key_id in missing})})
        fences = {row.recipient_id: max(row.oldest_cursor, row.fence_floor) for row in rows}
        created = {key_id: OrderingKey(*key_id, fence=fences[key_id[0]]) for key_id in missing}
        _INSERT_KEYS.defer(session, [(*key_id, key.fence) for key_id, key in created.items()])
        keys |= created
    return keys


def save_keys(session: Session, keys: Iterable[OrderingKey]) -> None:
    """Save the changes to locked keys."""
    values = [
        {
            **_identify(key),
            "head": key.head_sequence,
            "new_fence": key.fence,
            "ordering": key.ordering_sequence,
        }
        for key in keys
    ]
    _SAVE.defer_merged(session, values)


def mark_idle(session: Session, keys: Iterable[OrderingKey], since: datetime | None) -> None:
    """Record since when the last event of each locked key has been archived. None clears it."""
    values = [{**_identify(key), "since": since, "ordering": key.ordering_sequence} for key in keys]
    _MARK_IDLE.defer_merged(session, values)


def delete_keys(session: Session, keys: Iterable[OrderingKey]) -> None:
    """Delete locked keys. The caller must raise the inbox's `fence_floor` to their fences."""
    _DELETE_KEY.defer_merged(session, [_identify(key) for key in keys])


def block_events(session: Session, waiting: Collection[tuple[OrderingKey, int]]) -> None:
    """Queue events behind the heads of their keys. Each item is a key and a sequence number."""
    _INSERT_BLOCKED.defer(session, [(*key.id, sequence) for key, sequence in waiting])


def leave(session: Session, departures: Sequence[tuple[OrderingKey, int, int | None]]) -> None:
    """Remove finished or quarantined events from their keys, and promote the next after each head.

    Each item is a key, the event's sequence number, and the last fence issued for the event or None
    if it was never the head.
    """
    heads = [(key, fence) for key, number, fence in departures if key.head_sequence == number]
    waiting = [(*key.id, number) for key, number, _ in departures if key.head_sequence != number]
    _DELETE_BLOCKED.defer(session, waiting)
    successors = _NEXT_BLOCKED.rows_for_each(
        session,
        [
            {"recipient": k.recipient_id, "project": k.project_id, "key": k.key_hash}
            for k, _ in heads
        ],
    )
    promoted: list[tuple[OrderingKey, BlockedEventRow]] = []
    for (key, fence), rows in zip(heads, successors, strict=True):
        key.fence = max(key.fence, fence or 0)
        key.head_sequence = rows[0].sequence_number if rows else None
        promoted += [(key, row) for row in rows]
    _promote(session, promoted)
    save_keys(session, [key for key, _ in heads])


def _promote(session: Session, events: Sequence[tuple[OrderingKey, BlockedEventRow]]) -> None:
    """Make waiting events claimable, with fences above all that their keys have issued."""
    _DELETE_BLOCKED.defer(session, [(*key.id, row.sequence_number) for key, row in events])
    _PROMOTE.defer_merged(
        session,
        [{**primary_key(row), "base": key.fence - row.claim_generation} for key, row in events],
    )
    indexes.delete_entries(session, [row for _, row in events])
    indexes.add_entries(session, [row._replace(state=State.CLAIMABLE) for _, row in events])
    for key, _ in events:
        notify(session, key.recipient_id, key.project_id)


def _identify(key: OrderingKey) -> dict[str, Any]:
    """Return the parameters for `_IS_KEY`."""
    return {"r": key.recipient_id, "p": key.project_id, "k": key.key_hash}


@cache
def _lock_statement(*, nowait: bool, skip_locked: bool) -> CompiledStatement[tuple[Any, ...]]:
    return CompiledStatement(
        select(*(ordering_key.c[column.name] for column in fields(OrderingKey)))
        .where(
            ordering_key.c.recipient_id.in_(bindparam("recipients", expanding=True)),
            ordering_key.c.project_id == bindparam("p"),
            ordering_key.c.key_hash == bindparam("k"),
        )
        .with_for_update(nowait=nowait, skip_locked=skip_locked)
    )


_INSERT_KEYS = BulkInsert(ordering_key, "recipient_id", "project_id", "key_hash", "fence")
_INSERT_BLOCKED = BulkInsert(blocked_event, *blocked_event.c.keys())
_DELETE_BLOCKED = BulkDelete(blocked_event)
_PROMOTE = CompiledStatement(
    update_by_pk()
    .where(*WHERE_PK)
    .values(state=State.CLAIMABLE.value, fence_base=bindparam("base"))
)
_NEXT_BLOCKED = CompiledStatement(
    indexes.select_events(blocked_event, *(agent_inbox.c[name] for name in BlockedEventRow._fields))
    .where(
        blocked_event.c.recipient_id == bindparam("recipient"),
        blocked_event.c.project_id == bindparam("project"),
        blocked_event.c.key_hash == bindparam("key"),
    )
    .order_by(blocked_event.c.sequence_number)
    .limit(1)
    # The key is already locked. A locking read sees current rows under REPEATABLE READ too.
    .with_for_update(),
    BlockedEventRow,
)
_FIRST_FENCES = CompiledStatement(
    select(*(inbox.c[name] for name in FirstFenceRow._fields))
    .where(inbox.c.recipient_id.in_(bindparam("recipients", expanding=True)))
    # These rows are already locked. A locking read sees their current values under REPEATABLE READ.
    .with_for_update(skip_locked=True),
    FirstFenceRow,
)
_IS_KEY = (
    ordering_key.c.recipient_id == bindparam("r"),
    ordering_key.c.project_id == bindparam("p"),
    ordering_key.c.key_hash == bindparam("k"),
)
_DELETE_KEY = CompiledStatement(delete(ordering_key).where(*_IS_KEY))
_UPDATE_KEY = update(ordering_key).where(*_IS_KEY)
_SAVE = CompiledStatement(
    _UPDATE_KEY.values(
        head_sequence=bindparam("head"),
        fence=bindparam("new_fence"),
        ordering_sequence=bindparam("ordering"),
    )
)
_MARK_IDLE = CompiledStatement(
    _UPDATE_KEY.values(idle_since=bindparam("since"), idle_sequence=bindparam("ordering"))
)
