"""Maintain the index behind the console's event search (decision record 0021).

Publishing does not write the index. A background job copies each inbox's new events to it, and
records in `search_mark` how far it got. Sequence numbers follow commit order, so the job misses no
event. Searches read the events above that mark from the inbox itself.

Claims, releases and acks do not write the index either, so the job also compares the open events
with their entries. The rarer transitions call `store_states`.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from enum import StrEnum
from typing import Any, NamedTuple

import orjson
from sqlalchemy import (
    ColumnElement,
    Insert,
    Select,
    Table,
    bindparam,
    case,
    delete,
    func,
    insert,
    select,
    update,
)

from restante.inbox import indexes
from restante.inbox.rows import join_content, select_by_pk
from restante.lifecycle import PENDING_STATES, State
from restante.session import Session
from restante.storage.ids import not_self_test
from restante.storage.mysql.statements import BulkInsert, CompiledStatement
from restante.storage.tables.inbox import agent_inbox, event_content, inbox
from restante.storage.tables.search import KEY_BYTES, search_entry, search_mark, search_term
from restante.storage.tenant_status import TenantStatus, load_tenant_status, not_suspended

OPEN_STATES = (State.CLAIMABLE, State.CLAIMED, State.QUARANTINED)
"""The indexed states that an event can still leave. All other states have higher numbers."""


class TermKind(StrEnum):
    """An envelope field whose distinct values are kept for suggestions."""

    TYPE = "type"
    SENDER = "sender"


class UnindexedRange(NamedTuple):
    """The events of an inbox that are not indexed yet: above `mark`, up to and including `head`."""

    recipient_id: bytes
    tenant_id: bytes
    mark: int
    head: int


class RefreshCursor(NamedTuple):
    """The last entry that `refresh_states` has checked."""

    state: int
    tenant_id: bytes
    available_at: datetime
    event_id: bytes


def hash_term(tenant_id: bytes, kind: TermKind, value: str) -> bytes:
    """Return the 8 bytes that stand for one of a tenant's event types or senders."""
    return hashlib.sha256(tenant_id + f"{kind}:{value}".encode()).digest()[:8]


def fold_key(value: str) -> bytes:
    """Return a correlation ID or ordering key as the index stores it."""
    return value.casefold().encode()[:KEY_BYTES]


def read_sender(envelope: Mapping[str, Any]) -> str:
    """Return the name of an event's sender."""
    producer = envelope["producer"]
    return str(producer.get("name") or producer.get("id") or producer["kind"])


def use_index(name: str) -> str:
    """Return the MySQL hint for one of the indexes of `search_entry`, such as `time`."""
    return f"FORCE INDEX (ix_restante_search_entry_by_{name})"


_MARK = func.coalesce(search_mark.c.sequence_number, 0)


def select_ranges() -> Select[Any]:
    """Select an `UnindexedRange` for each inbox. The range is empty if the inbox is indexed."""
    return select(inbox.c.recipient_id, inbox.c.tenant_id, _MARK, inbox.c.head).outerjoin(
        search_mark, search_mark.c.recipient_id == inbox.c.recipient_id
    )


def list_unindexed(session: Session, *, limit: int) -> list[UnindexedRange]:
    """Return up to `limit` inboxes that have events to index, least recently changed first.

    Index them in this order. A search relies on it to find them without reading every inbox.
    """
    rows = session.execute(
        select_ranges()
        .where(inbox.c.head > _MARK, not_self_test(inbox.c.recipient_id), not_suspended(inbox))
        .order_by(inbox.c.changed_at)
        .limit(limit)
    )
    return [UnindexedRange(*row) for row in rows]


def index_events(session: Session, unindexed: UnindexedRange, *, limit: int) -> tuple[int, bool]:
    """Index up to `limit` events of a range. Any number of jobs may do this at the same time.

    Returns:
        The number of events that were indexed, and whether the range is now complete.
    """
    recipient_id = unindexed.recipient_id
    if load_tenant_status(session, unindexed.tenant_id) is not TenantStatus.ACTIVE:
        return 0, True  # The tenant may have been deleted since the range was listed.
    mark = _lock_mark(session, recipient_id)
    if mark >= unindexed.head:
        return 0, True
    values = {"recipient": recipient_id, "mark": mark, "head": unindexed.head, "limit": limit}
    rows = _NEW_EVENTS.rows(session, values)
    tenant_id = unindexed.tenant_id
    terms: dict[tuple[TermKind, str], bytes] = {}
    fields: dict[bytes, tuple[bytes | None, ...]] = {}  # The events of a batch share an envelope.
    entries = []
    for number, event_id, project_id, at, state, envelope in rows:
        if envelope not in fields:
            fields[envelope] = _extract_fields(tenant_id, orjson.loads(envelope), terms)
        entry = (event_id, tenant_id, recipient_id, number, project_id, at, state)
        entries.append(entry + fields[envelope])
    _INSERT_ENTRIES.defer(session, entries)
    _add_terms(session, tenant_id, terms)
    # Retention and restores leave gaps, so a short batch also completes the range.
    mark = rows[-1][0] if len(rows) == limit else unindexed.head
    _MOVE_MARK.defer(session, {"recipient": recipient_id, "mark": mark})
    return len(rows), mark == unindexed.head


def refresh_states(
    session: Session, after: RefreshCursor | None, *, limit: int
) -> tuple[int, RefreshCursor | None]:
    """Compare the next entries in `OPEN_STATES` with their events, and update their states.

    It reads up to `limit` entries from each of three index ranges, and stops at the first full one.

    Returns:
        The number of updated entries, and the cursor of the next call, or None after the last entry.
    """
    values = {"limit": limit, "skipped": limit - 1, **(after._asdict() if after else {"state": 0})}
    changed: dict[tuple[int, int], list[bytes]] = defaultdict(list)
    last = None
    for last_entry, changed_entries in _OPEN_RANGES if after else _OPEN_RANGES[-1:]:
        last = last_entry.first(session, values)
        for event_id, old, new in changed_entries.rows(session, values):
            changed[old, new].append(event_id)
        if last is not None:
            break
    return sum(_replace_state(session, ids, *states) for states, ids in changed.items()), last


def _compile_range(
    *conditions: ColumnElement[bool],
) -> tuple[CompiledStatement[RefreshCursor], CompiledStatement[tuple[Any, ...]]]:
    """Return the queries for a page of entries: its last one if it is full, and the outdated ones."""
    key = [search_entry.c[name] for name in RefreshCursor._fields]
    entries = select(*key).where(*conditions).order_by(*key)
    entries = entries.with_hint(search_entry, use_index("state"), "mysql")
    columns = search_entry.c["event_id", "state", "recipient_id", "sequence_number"]
    page = entries.with_only_columns(*columns).limit(bindparam("limit")).subquery()
    states = indexes.select_events(page, page.c.event_id, page.c.state, _INDEXED_STATE)
    return (
        CompiledStatement(entries.offset(bindparam("skipped")).limit(1), RefreshCursor),
        CompiledStatement(states.where(page.c.state != _INDEXED_STATE)),
    )


def _replace_state(session: Session, event_ids: Sequence[bytes], old: int, new: int) -> int:
    """Update the entries that still have the old state. Skip locked ones, to avoid a deadlock."""
    ids = sorted(event_ids)
    chunks = [{"events": ids[n : n + _MAX_IDS], "old": old} for n in range(0, len(ids), _MAX_IDS)]
    locked = _LOCK_IN_STATE.rows_for_each(session, chunks)
    for rows in filter(None, locked):
        _STORE_STATE.defer(session, {"events": [row[0] for row in rows], "new_state": new})
    return sum(map(len, locked))


def store_states(session: Session, event_ids: Mapping[State, list[bytes]]) -> None:
    """Store the new states of those locked events that are indexed. This adds no round trip."""
    for state, listed in event_ids.items():
        indexed = State.CLAIMABLE if state in PENDING_STATES else state
        _STORE_STATE.defer(session, {"events": listed, "new_state": indexed.value})


def erase_keys(session: Session, recipient_id: bytes, event_id: bytes) -> None:
    """Remove an event's correlation ID and ordering key. Call this when its envelope is erased."""
    _lock_mark(session, recipient_id)  # Waits for a job that has read the old envelope.
    session.execute(
        update(search_entry)
        .filter_by(event_id=event_id)
        .values(correlation_id=None, ordering_key=None)
    )


def delete_entries(session: Session, recipient_id: bytes, event_ids: Collection[bytes]) -> None:
    """Delete the entries of events that leave an inbox, and the terms that only they used."""
    _lock_mark(session, recipient_id)  # Waits for a job that has read these events.
    entry = search_entry.c
    listed = entry.event_id.in_(sorted(event_ids))
    used = session.execute(
        select(entry.tenant_id, entry.type_hash, entry.sender_hash)
        .with_hint(search_entry, _BY_PK, "mysql")
        .where(listed)
        .distinct()
    ).all()
    if not used:
        return
    session.execute(delete(search_entry).where(listed))
    for kind in TermKind:
        column = entry[f"{kind}_hash"]
        for term_hash in sorted({getattr(row, column.name) for row in used}):
            if session.scalar(select(column).where(column == term_hash).limit(1)) is None:
                key = {"tenant_id": used[0].tenant_id, "kind": kind.value, "term_hash": term_hash}
                session.execute(delete(search_term).filter_by(**key))


def _lock_mark(session: Session, recipient_id: bytes) -> int:
    """Lock an inbox's mark, which is created if necessary, and return its sequence number."""
    key = {"recipient_id": recipient_id}
    if _READ_MARK.first(session, key) is None:
        session.execute(_insert_if_missing(search_mark), {**key, "sequence_number": 0})
    return int(_LOCK_MARK.rows(session, key)[0][0])


def _extract_fields(
    tenant_id: bytes, envelope: Mapping[str, Any], terms: dict[tuple[TermKind, str], bytes]
) -> tuple[bytes | None, ...]:
    """Return the last four columns of an entry, and add the event's terms to `terms`."""
    used = (TermKind.TYPE, envelope["type"]), (TermKind.SENDER, read_sender(envelope))
    for term in used:
        if term not in terms:
            terms[term] = hash_term(tenant_id, *term)
    keys = (envelope["correlation_id"], envelope["ordering_key"])
    return *(terms[term] for term in used), *(fold_key(key) if key else None for key in keys)


def _add_terms(
    session: Session, tenant_id: bytes, terms: Mapping[tuple[TermKind, str], bytes]
) -> None:
    rows: Sequence[dict[str, Any]] = [
        {"tenant_id": tenant_id, "kind": kind.value, "term_hash": term_hash, "value": value}
        for (kind, value), term_hash in sorted(terms.items())
    ]
    if rows:
        session.execute(_insert_if_missing(search_term), rows)


def _insert_if_missing(table: Table) -> Insert:
    return (
        insert(table)
        .prefix_with("IGNORE", dialect="mysql")
        .prefix_with("OR IGNORE", dialect="sqlite")
    )


_BY_PK = "FORCE INDEX (PRIMARY)"
_MAX_IDS = 500
"""The ids in one statement. MariaDB turns 1,000 IN values into a join."""
_INDEXED_STATE = case(
    (agent_inbox.c.state.in_([state.value for state in PENDING_STATES]), State.CLAIMABLE.value),
    else_=agent_inbox.c.state,
)
_NEW_EVENTS = CompiledStatement(
    join_content(select_by_pk(*agent_inbox.c["sequence_number", "event_id", "project_id"]))
    .add_columns(agent_inbox.c.available_at, _INDEXED_STATE, event_content.c.envelope)
    .where(
        agent_inbox.c.recipient_id == bindparam("recipient"),
        agent_inbox.c.sequence_number > bindparam("mark"),
        agent_inbox.c.sequence_number <= bindparam("head"),
    )
    .order_by(agent_inbox.c.sequence_number)
    .limit(bindparam("limit"))
)
_ONE_MARK = select(search_mark.c.sequence_number).filter_by(recipient_id=bindparam("recipient_id"))
_READ_MARK = CompiledStatement(_ONE_MARK)
_LOCK_MARK = CompiledStatement(_ONE_MARK.with_for_update())
_MOVE_MARK = CompiledStatement(
    update(search_mark)
    .filter_by(recipient_id=bindparam("recipient"))
    .values(sequence_number=bindparam("mark"))
)
_ENTRY = search_entry.c
# The entries after a `RefreshCursor`. Separate ranges are index seeks in every database.
_OPEN_RANGES = (
    _compile_range(
        _ENTRY.state == bindparam("state"),
        _ENTRY.tenant_id == bindparam("tenant_id"),
        _ENTRY.available_at >= bindparam("available_at"),
        (_ENTRY.available_at > bindparam("available_at"))
        | (_ENTRY.available_at == bindparam("available_at"))
        & (_ENTRY.event_id > bindparam("event_id")),
    ),
    _compile_range(_ENTRY.state == bindparam("state"), _ENTRY.tenant_id > bindparam("tenant_id")),
    _compile_range(_ENTRY.state > bindparam("state"), _ENTRY.state <= max(OPEN_STATES).value),
)
_LOCK_IN_STATE = CompiledStatement(
    select(_ENTRY.event_id)
    .with_hint(search_entry, _BY_PK, "mysql")
    .where(_ENTRY.event_id.in_(bindparam("events", expanding=True)))
    .where(_ENTRY.state == bindparam("old"))
    .with_for_update(skip_locked=True)
)
_INSERT_ENTRIES = BulkInsert(search_entry, *search_entry.c.keys())
_STORE_STATE = CompiledStatement(
    update(search_entry)
    .with_hint(_BY_PK, dialect_name="mysql")
    .where(search_entry.c.event_id.in_(bindparam("events", expanding=True)))
    .values(state=bindparam("new_state"))
)
