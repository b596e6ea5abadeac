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

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, fields
from datetime import datetime
from operator import attrgetter, itemgetter
from typing import NamedTuple, Protocol

from sqlalchemy import Subquery, bindparam, select, union_all
from sqlalchemy.dialects import mysql
from sqlalchemy.orm import Session

from restante.inbox.events import indexes
from restante.inbox.events.rows import select_by_pk
from restante.lifecycle import EventRow, State
from restante.models.accounts import Project
from restante.models.inbox import BlockedEvent, Inbox, InboxEvent, OrderingKey, QueueEntry
from restante.models.types import AnySelect, not_null
from restante.storage.application import JoinedTransaction
from restante.storage.delivery_session import get_connection
from restante.storage.key_list import build_key_table, has_listed_key, select_by_keys
from restante.storage.mysql.oceanbase import is_oceanbase
from restante.storage.numbering import Numbering
from restante.storage.statements import BulkDelete, BulkInsert, CompiledStatement
from restante.storage.transaction import InboxLocked, must_queue_for_inbox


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
    key_hash: bytes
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


def in_lock_order(ids: Iterable[OrderingKeyId]) -> list[OrderingKeyId]:
    """Sort keys as every transaction locks them: by project, then hash, then recipient."""
    return sorted(ids, key=itemgetter(1, 2, 0))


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
    if not (skip_locked or has_inboxes) and must_queue_for_inbox(session):
        free = lock_keys(session, ids, skip_locked=True)
        if busy := set(ids) - free.keys():
            raise InboxLocked(min(busy)[0])
        return free
    statement = _LOCK_OR_SKIP if skip_locked else _LOCK
    return {key.id: key for key in statement.rows_for_keys(session, in_lock_order(ids))}


def lock_or_create_keys(
    session: Session, ids: Collection[OrderingKeyId]
) -> dict[OrderingKeyId, LockedKey]:
    """Lock these keys, and create those that are missing. Store them with `save_keys`.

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
        keys |= {key.id: key for key in _build_keys(session, missing)}
    return keys


def _build_keys(session: Session, ids: Collection[OrderingKeyId]) -> list[LockedKey]:
    """Return new keys, in the order in which `lock_keys` locks them."""
    keys = [LockedKey(*id_) for id_ in in_lock_order(ids)]
    inboxes = _KEY_STARTS.rows(session, {"recipients": list({key.recipient_id for key in keys})})
    fences = {row.recipient_id: max(row.oldest_cursor, row.fence_floor) for row in inboxes}
    skipped = {row.recipient_id: Numbering(row.head, row.skips).count_skipped() for row in inboxes}
    for key in keys:
        key.fence = fences[key.recipient_id]
        key.ordering_sequence = key.completed_sequence = skipped[key.recipient_id]
    return keys


def save_keys(session: Session, keys: Iterable[LockedKey]) -> None:
    """Save new keys, and the changes to locked ones."""
    _SAVE.defer(session, list(map(attrgetter(*_KEY_FIELDS), keys)))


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
    vacated, unblocked, blocked = [], [], []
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
            blocked.append(event)
    block_events(session, blocked)
    save_keys(session, [keys[id_] for id_ in sorted(key_ids([*vacated, *completed]))])
    return heads


def _take_successors(session: Session, keys: Sequence[LockedKey]) -> list[NewHead]:
    """Make the first blocked event of each key its head, if it has one."""
    keys_by_id = {key.id: key for key in keys}
    if is_oceanbase(get_connection(session).dialect):  # For several keys, it scans the inbox.
        first = [row for id_ in keys_by_id for row in _FIRST_BLOCKED.rows_for_keys(session, [id_])]
    else:
        first = _FIRST_BLOCKED.rows_for_keys(session, list(keys_by_id))
    _DELETE_BLOCKED.defer(session, [(*key_id(row), row.ordering_sequence) for row in first])
    return [_make_head(keys_by_id[key_id(row)], row) for row in first]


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


def _select_first_blocked() -> AnySelect:
    """Select the first blocked event of each listed key, however many wait behind it.

    The keys are already locked. A locking read sees current rows under REPEATABLE READ too.
    """
    key_columns = (BlockedEvent.recipient_id, BlockedEvent.project_id, BlockedEvent.key_hash)
    listed = build_key_table(key_columns)
    first_number = (
        select(BlockedEvent.sequence_number)
        .with_hint(BlockedEvent, "FORCE INDEX (PRIMARY)", "mysql")
        .where(has_listed_key(key_columns, listed))
        .order_by(*key_columns, BlockedEvent.ordering_sequence)
        .limit(1)
        .with_for_update()
        .correlate(listed)
        .scalar_subquery()
    )
    is_first = (InboxEvent.recipient_id == listed.c[0]) & (
        InboxEvent.sequence_number == first_number
    )
    return (
        select_by_pk(*InboxEvent.__table__.c[BlockedEventRow._fields])
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .join_from(listed, InboxEvent, is_first)
        .with_for_update()
    )


_KEY_FIELDS = tuple(field.name for field in fields(LockedKey))
_SELECT_KEYS = select_by_keys(
    (OrderingKey.recipient_id, OrderingKey.project_id, OrderingKey.key_hash),
    *OrderingKey.__table__.c[_KEY_FIELDS],
)
_LOCK = CompiledStatement(_SELECT_KEYS.with_for_update(), LockedKey)
_LOCK_OR_SKIP = CompiledStatement(_SELECT_KEYS.with_for_update(skip_locked=True), LockedKey)
_SAVE = BulkInsert(OrderingKey, *_KEY_FIELDS, replace=True)
_INSERT_BLOCKED = BulkInsert(BlockedEvent, *BlockedEvent.__table__.c.keys())
_DELETE_BLOCKED = BulkDelete(BlockedEvent)
_FIRST_BLOCKED = CompiledStatement(_select_first_blocked(), BlockedEventRow)
_KEY_STARTS = CompiledStatement(
    select(*(Inbox.__table__.c[name] for name in KeyStartRow._fields))
    .with_hint(Inbox, "FORCE INDEX (PRIMARY)", "mysql")
    .where(Inbox.recipient_id.in_(bindparam("recipients", expanding=True)))
    # These rows are already locked. A locking read sees their current values under REPEATABLE READ.
    .with_for_update(skip_locked=True),
    KeyStartRow,
)
