"""Ordering keys, which make the events with the same key run one at a time, in order.

Only the head of a key can be claimable or claimed. The other events wait behind it. The key's row
serves as its lock. Publishing, redriving and ending the head take this lock, but claiming does not.
Lock keys with `lock_keys` before locking any events.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import asdict, dataclass
from datetime import datetime
from typing import NamedTuple

from sqlalchemy import ColumnElement, and_, bindparam, delete, insert, select, update
from sqlalchemy.orm import Session

from restante.inbox import indexes
from restante.inbox.rows import update_event
from restante.lifecycle import State
from restante.notifications.notify import notify
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.tables.inbox import agent_inbox, blocked_event, inbox, ordering_key


class OldestCursorRow(NamedTuple):
    """The oldest valid cursor of an inbox."""

    recipient_id: bytes
    oldest_cursor: int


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
    keys: dict[OrderingKeyId, OrderingKey] = {}
    for project_id, key_hash in sorted({key_id[1:] for key_id in key_ids}):
        recipients = sorted(key_id[0] for key_id in key_ids if key_id[1:] == (project_id, key_hash))
        rows = session.connection().execute(
            select(
                ordering_key.c.recipient_id,
                ordering_key.c.head_sequence,
                ordering_key.c.fence,
                ordering_key.c.ordering_sequence,
            )
            .where(
                ordering_key.c.recipient_id.in_(recipients),
                ordering_key.c.project_id == project_id,
                ordering_key.c.key_hash == key_hash,
            )
            .with_for_update(nowait=nowait, skip_locked=skip_locked)
        )
        for row in rows:
            key_id = (row.recipient_id, project_id, key_hash)
            keys[key_id] = OrderingKey(*key_id, row.head_sequence, row.fence, row.ordering_sequence)
    return keys


def lock_or_create_keys(
    session: Session, key_ids: Collection[OrderingKeyId]
) -> dict[OrderingKeyId, OrderingKey]:
    """Lock these keys, and create those that are missing.

    The caller must hold the locks of the inbox rows, so that no other transaction creates the same
    keys. A new key's fences start above the inbox's oldest cursor. A restore raises that cursor,
    because the key may have existed and issued fences in the history that was lost.
    """
    keys = lock_keys(session, key_ids)
    missing = sorted(set(key_ids) - keys.keys())
    if missing:
        oldest_cursors = dict(
            _OLDEST_CURSORS.rows(session, {"recipients": list({key_id[0] for key_id in missing})})
        )
        created = {
            key_id: OrderingKey(*key_id, fence=oldest_cursors[key_id[0]]) for key_id in missing
        }
        session.connection().execute(
            insert(ordering_key), [asdict(key) for key in created.values()]
        )
        keys |= created
    return keys


def save_keys(session: Session, keys: Iterable[OrderingKey]) -> None:
    """Save the changes to locked keys."""
    values = [
        {
            "r": key.recipient_id,
            "p": key.project_id,
            "k": key.key_hash,
            "head": key.head_sequence,
            "new_fence": key.fence,
            "ordering": key.ordering_sequence,
        }
        for key in keys
    ]
    if values:
        session.connection().execute(_SAVE, values)


def block_events(session: Session, waiting: Collection[tuple[OrderingKey, int]]) -> None:
    """Queue events behind the heads of their keys. Each item is a key and a sequence number."""
    if waiting:
        session.connection().execute(
            insert(blocked_event),
            [
                {
                    "recipient_id": key.recipient_id,
                    "project_id": key.project_id,
                    "key_hash": key.key_hash,
                    "sequence_number": sequence,
                }
                for key, sequence in waiting
            ],
        )


def leave(session: Session, key: OrderingKey, sequence: int, *, fence: int | None) -> None:
    """Remove a finished or quarantined event from its key. If it was the head, promote the next event.

    `fence` is the last fence issued for the event, or None if it was never the head.
    """
    if key.head_sequence != sequence:
        session.connection().execute(delete(blocked_event).where(_where_blocked(key, sequence)))
        return
    key.fence = max(key.fence, fence or 0)
    successor = _NEXT_BLOCKED.first(
        session, {"recipient": key.recipient_id, "project": key.project_id, "key": key.key_hash}
    )
    key.head_sequence = None if successor is None else successor.sequence_number
    if successor is not None:
        promote(session, key, successor)
    save_keys(session, [key])


def promote(session: Session, key: OrderingKey, row: BlockedEventRow) -> None:
    """Make a waiting event claimable, with fences above all that the key has issued."""
    session.connection().execute(
        delete(blocked_event).where(_where_blocked(key, row.sequence_number))
    )
    fence_base = key.fence - row.claim_generation
    update_event(session, row, {"state": State.CLAIMABLE, "fence_base": fence_base})
    notify(session, key.recipient_id, key.project_id)


def _where_blocked(key: OrderingKey, sequence: int) -> ColumnElement[bool]:
    return and_(
        blocked_event.c.recipient_id == key.recipient_id,
        blocked_event.c.project_id == key.project_id,
        blocked_event.c.key_hash == key.key_hash,
        blocked_event.c.sequence_number == sequence,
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
_OLDEST_CURSORS = CompiledStatement(
    select(inbox.c.recipient_id, inbox.c.oldest_cursor).where(
        inbox.c.recipient_id.in_(bindparam("recipients", expanding=True))
    ),
    OldestCursorRow,
)
_SAVE = (
    update(ordering_key)
    .where(
        ordering_key.c.recipient_id == bindparam("r"),
        ordering_key.c.project_id == bindparam("p"),
        ordering_key.c.key_hash == bindparam("k"),
    )
    .values(
        head_sequence=bindparam("head"),
        fence=bindparam("new_fence"),
        ordering_sequence=bindparam("ordering"),
    )
)
