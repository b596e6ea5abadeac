"""Ordering keys, which make the events with the same key run one at a time, in order.

Only the head of a key can be claimable or claimed. The other events wait behind it. The key's row
serves as its lock. Publishing, redriving and ending the head take this lock, but claiming does not.
Lock keys with `lock_keys` before locking any events.

An ack does not wait for a key that is locked. The completed event then stays the head, with a timer
that is due at once, until `transitions.release_keys` promotes the next event. Timers skip
locked keys, so the server's publishers also do that for the keys that they hold.

An event's position in its key is its `ordering_sequence`. Do not compare sequence numbers instead:
an amended copy has a new sequence number, but can take over the position of its original.

A key's row stays as long as its inbox can receive events, so its positions and fences never restart.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, fields
from datetime import datetime
from functools import cache
from typing import Any, NamedTuple, Protocol

from sqlalchemy import Subquery, bindparam, select, union_all, update
from sqlalchemy.dialects import mysql
from sqlalchemy.orm import Session

from restante.inbox.events import indexes
from restante.lifecycle import EventRow, State
from restante.models.accounts import Project
from restante.models.inbox import BlockedEvent, Inbox, InboxEvent, OrderingKey, QueueEntry
from restante.models.types import not_null
from restante.storage.application import JoinedTransaction
from restante.storage.numbering import Numbering
from restante.storage.statements import BulkDelete, BulkInsert, CompiledStatement
from restante.storage.transaction import InboxLocked, holds_permit


class KeyStartRow(NamedTuple):
    """The numbers of an inbox that decide where the counters of a new key start."""

    recipient_id: bytes
    oldest_cursor: int
    fence_floor: int
    head: int
    skips: str | None


class BlockedEventRow(NamedTuple):
    """A locked event that waits behind the head of its key."""

    recipient_id: bytes
    sequence_number: int
    project_id: bytes
    rank: int
    state: int
    due_at: datetime | None
    claim_generation: int
    ordering_sequence: int


class NewHead(NamedTuple):
    """An event that has become the head of its key. A claim's fence is the base plus its generation."""

    row: BlockedEventRow | EventRow
    fence_base: int
    ordering_gap: int | None


@dataclass(slots=True)
class LockedKey:
    """A locked row of `ordering_key`."""

    recipient_id: bytes
    project_id: bytes
    key_hash: bytes
    head_sequence: int | None = None
    fence: int = 0
    ordering_sequence: int = 0
    completed_sequence: int = 0

    @property
    def id(self) -> OrderingKeyId:
        """The row's primary key."""
        return self.recipient_id, self.project_id, self.key_hash

    def count_skipped(self, position: int) -> int | None:
        """Return how many positions just before this one were not completed, or None for none."""
        return max(0, position - self.completed_sequence - 1) or None

    def remove_head(self, head: EventRow) -> None:
        """Leave the key without a head. The next one gets higher fences than this one had."""
        self.fence = max(self.fence, not_null(head.fence_base) + head.claim_generation)
        self.head_sequence = None


OrderingKeyId = tuple[bytes, bytes, bytes]
"""The primary key of an ordering key: recipient id, project id and key hash."""


LockedKeys = Mapping[OrderingKeyId, LockedKey]


class KeyedRow(Protocol):
    """Any row that names an ordering key, unless its `key_hash` is None."""

    @property
    def recipient_id(self) -> bytes: ...
    @property
    def project_id(self) -> bytes: ...
    @property
    def key_hash(self) -> bytes | None: ...


class OrderedEvent(KeyedRow, Protocol):
    """Any row of an event with its positions in its inbox and in its ordering key."""

    @property
    def sequence_number(self) -> int: ...
    @property
    def ordering_sequence(self) -> int | None: ...


def key_id(event: KeyedRow) -> OrderingKeyId:
    """Return the id of an event's ordering key. Without a key, the id matches no row."""
    return event.recipient_id, event.project_id, event.key_hash or b""


def key_ids(events: Iterable[KeyedRow]) -> set[OrderingKeyId]:
    """Return the `key_id` of each event that has an ordering key."""
    return {key_id(event) for event in events if event.key_hash is not None}


def group_by_key(ids: Collection[OrderingKeyId]) -> list[dict[str, Any]]:
    """Return the parameters `project`, `key` and `recipients` for each key hash, in lock order."""
    recipients: dict[tuple[bytes, bytes], list[bytes]] = defaultdict(list)
    for recipient_id, project_id, key_hash in sorted(ids):
        recipients[project_id, key_hash].append(recipient_id)
    return [
        {"recipients": recipient_ids, "project": project_id, "key": key_hash}
        for (project_id, key_hash), recipient_ids in sorted(recipients.items())
    ]


def lock_keys(
    session: Session,
    ids: Collection[OrderingKeyId],
    *,
    skip_locked: bool = False,
    has_inboxes: bool = False,
) -> dict[OrderingKeyId, LockedKey]:
    """Lock the keys that exist, in ascending order. `skip_locked` leaves out locked ones.

    A slow publisher holds a key for as long as its inbox. So a request waits outside its transaction
    (see `InboxLocked`), unless it has locked the inboxes itself and says so with `has_inboxes`.
    """
    if not (skip_locked or has_inboxes) and holds_permit(session):
        free = lock_keys(session, ids, skip_locked=True)
        if busy := set(ids) - free.keys():
            raise InboxLocked(min(busy)[0])
        return free
    # One statement per key, in one round trip. With several keys in one statement, the database
    # may scan a small table and wait for other rows.
    results = _lock_statement(skip_locked=skip_locked).rows_for_each(session, group_by_key(ids))
    return {key.id: key for keys in results for key in keys}


def lock_or_create_keys(
    session: Session, ids: Collection[OrderingKeyId]
) -> dict[OrderingKeyId, LockedKey]:
    """Lock these keys, and create those that are missing.

    The caller must hold the locks of the inbox rows, so that no other transaction creates the same
    keys. After a restore, a new key's counters start above the skipped numbers, because the key may
    have existed in the history that was lost.
    """
    if isinstance(session, JoinedTransaction) and session.connection().dialect.name != "sqlite":
        # Under REPEATABLE READ, locking a missing key would block new keys of other inboxes too.
        upsert = mysql.insert(OrderingKey).values(list(map(asdict, _build_keys(session, ids))))
        session.execute(upsert.on_duplicate_key_update(fence=OrderingKey.fence))
    keys = lock_keys(session, ids, has_inboxes=True)
    if missing := set(ids) - keys.keys():
        new = _build_keys(session, missing)
        _INSERT_KEYS.defer(
            session, [(*k.id, k.fence, k.ordering_sequence, k.completed_sequence) for k in new]
        )
        keys |= {key.id: key for key in new}
    return keys


def _build_keys(session: Session, ids: Collection[OrderingKeyId]) -> list[LockedKey]:
    """Return new keys, in the order in which `lock_keys` locks them."""
    keys = [LockedKey(*id_) for id_ in ids]
    rows = _KEY_STARTS.rows(session, {"recipients": list({key.recipient_id for key in keys})})
    inboxes = {row.recipient_id: row for row in rows}
    for key in keys:
        row = inboxes[key.recipient_id]
        key.fence = max(row.oldest_cursor, row.fence_floor)
        key.ordering_sequence = Numbering(row.head, row.skips).count_skipped()
        key.completed_sequence = key.ordering_sequence
    return sorted(keys, key=lambda key: (key.project_id, key.key_hash, key.recipient_id))


def save_keys(session: Session, keys: Iterable[LockedKey]) -> None:
    """Save the changes to locked keys."""
    values = [
        {
            **_identify(key),
            "head": key.head_sequence,
            "new_fence": key.fence,
            "ordering": key.ordering_sequence,
            "completed": key.completed_sequence,
        }
        for key in keys
    ]
    _SAVE.defer_merged(session, values)


def block_events(session: Session, events: Iterable[OrderedEvent]) -> None:
    """Queue events behind the heads of their keys, by their `ordering_sequence`."""
    _INSERT_BLOCKED.defer(
        session, [(*key_id(e), e.ordering_sequence, e.sequence_number) for e in events]
    )


def advance_keys(
    session: Session,
    keys: LockedKeys,
    *,
    leaving: Sequence[EventRow],
    joining: Sequence[EventRow],
    completed: Sequence[EventRow],
) -> list[NewHead]:
    """Remove ended events from their keys, add redriven ones, and return the events to promote."""
    vacated, unblocked = [], []
    for event in completed:
        key = keys[key_id(event)]
        key.completed_sequence = max(key.completed_sequence, not_null(event.ordering_sequence))
    for event in leaving:
        if (key := keys[key_id(event)]).head_sequence == event.sequence_number:
            key.remove_head(event)
            vacated.append(key)
        else:
            unblocked.append((*key.id, event.ordering_sequence))
    _DELETE_BLOCKED.defer(session, unblocked)
    heads = _take_successors(session, vacated)
    for event in joining:
        if (key := keys[key_id(event)]).head_sequence == event.sequence_number:
            key.remove_head(event)  # It has held the key in quarantine, and stays its head.
        if key.head_sequence is None:
            heads.append(_make_head(key, event))
            vacated.append(key)
        else:
            block_events(session, [event])
    save_keys(session, [keys[id_] for id_ in sorted(key_ids([*vacated, *completed]))])
    return heads


def _take_successors(session: Session, keys: Sequence[LockedKey]) -> list[NewHead]:
    """Make the first blocked event of each key its head, if it has one."""
    results = _NEXT_BLOCKED.rows_for_each(session, [_identify(key) for key in keys])
    first = [(key, row) for key, rows in zip(keys, results, strict=True) for row in rows]
    _DELETE_BLOCKED.defer(session, [(*key.id, row.ordering_sequence) for key, row in first])
    return [_make_head(key, row) for key, row in first]


def _make_head(key: LockedKey, row: BlockedEventRow | EventRow) -> NewHead:
    key.head_sequence = row.sequence_number
    gap = key.count_skipped(not_null(row.ordering_sequence))
    return NewHead(row, key.fence - row.claim_generation, gap)


def list_holding_projects(session: Session, project_ids: Collection[bytes]) -> set[bytes]:
    """Return those projects in which a quarantined event stays the head of its key."""
    if not project_ids:
        return set()
    query = select(Project.project_id).filter_by(on_quarantine="hold")
    return set(session.scalars(query.where(Project.project_id.in_(project_ids))))


def select_open_positions(
    recipient_id: bytes, project_id: bytes, key_hashes: Collection[bytes]
) -> Subquery:
    """Select `key_hash` and `ordering_sequence` of the events of some keys that are not final.

    Every other position, up to the key's own `ordering_sequence`, is settled or was skipped.
    """
    event, blocked, key = InboxEvent, BlockedEvent, OrderingKey
    is_head = (event.recipient_id == key.recipient_id) & (
        event.sequence_number == key.head_sequence
    )
    parts = {
        BlockedEvent.__table__: select(blocked.key_hash, blocked.ordering_sequence),
        QueueEntry.__table__: indexes.select_events(
            QueueEntry.__table__, event.key_hash, event.ordering_sequence
        ).where(QueueEntry.state == State.QUARANTINED.value),
        OrderingKey.__table__: select(key.key_hash, event.ordering_sequence)
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .join_from(OrderingKey, InboxEvent, is_head)
        .where(event.state.not_in([State.QUARANTINED.value, State.COMPLETED.value])),
    }
    return union_all(
        *(
            query.where(
                table.c.recipient_id == recipient_id,
                table.c.project_id == project_id,
                query.selected_columns.key_hash.in_(key_hashes),
            )
            for table, query in parts.items()
        )
    ).subquery()


def _identify(key: LockedKey) -> dict[str, Any]:
    """Return the parameters for `_IS_KEY`."""
    return {"recipient": key.recipient_id, "project": key.project_id, "key": key.key_hash}


@cache
def _lock_statement(*, skip_locked: bool) -> CompiledStatement[LockedKey]:
    return CompiledStatement(
        select(*(OrderingKey.__table__.c[column.name] for column in fields(LockedKey)))
        .with_hint(OrderingKey, "FORCE INDEX (PRIMARY)", "mysql")
        .where(
            OrderingKey.recipient_id.in_(bindparam("recipients", expanding=True)),
            OrderingKey.project_id == bindparam("project"),
            OrderingKey.key_hash == bindparam("key"),
        )
        .with_for_update(skip_locked=skip_locked),
        LockedKey,
    )


_INSERT_KEYS = BulkInsert(
    OrderingKey,
    *(c.name for c in OrderingKey.__table__.c if not c.nullable),
)
_INSERT_BLOCKED = BulkInsert(BlockedEvent, *BlockedEvent.__table__.c.keys())
_DELETE_BLOCKED = BulkDelete(BlockedEvent)
_NEXT_BLOCKED = CompiledStatement(
    indexes.select_events(
        BlockedEvent.__table__, *(InboxEvent.__table__.c[name] for name in BlockedEventRow._fields)
    )
    .where(
        BlockedEvent.recipient_id == bindparam("recipient"),
        BlockedEvent.project_id == bindparam("project"),
        BlockedEvent.key_hash == bindparam("key"),
    )
    .order_by(BlockedEvent.ordering_sequence)
    .limit(1)
    # The key is already locked. A locking read sees current rows under REPEATABLE READ too.
    .with_for_update(),
    BlockedEventRow,
)
_KEY_STARTS = CompiledStatement(
    select(*(Inbox.__table__.c[name] for name in KeyStartRow._fields))
    .with_hint(Inbox, "FORCE INDEX (PRIMARY)", "mysql")
    .where(Inbox.recipient_id.in_(bindparam("recipients", expanding=True)))
    # These rows are already locked. A locking read sees their current values under REPEATABLE READ.
    .with_for_update(skip_locked=True),
    KeyStartRow,
)
_IS_KEY = (
    OrderingKey.recipient_id == bindparam("recipient"),
    OrderingKey.project_id == bindparam("project"),
    OrderingKey.key_hash == bindparam("key"),
)
_SAVE = CompiledStatement(
    update(OrderingKey)
    .where(*_IS_KEY)
    .values(
        head_sequence=bindparam("head"),
        fence=bindparam("new_fence"),
        ordering_sequence=bindparam("ordering"),
        completed_sequence=bindparam("completed"),
    )
)
