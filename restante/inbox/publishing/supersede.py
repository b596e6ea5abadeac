"""Cancel earlier events when a newer event has the same `supersedes_key`.

Like an idempotency key, the key is scoped to its producer. An event under a lease may finish, but is
marked so that it is not retried. Quarantined events stay, and an event that starts in quarantine
cancels nothing. The work happens in the transaction that publishes the newer event, while it holds
the lock of the inbox row. Of two concurrent publishes, the one that commits last therefore wins.

An event with the same `facts` as an earlier one only repeats it, like a schedule's next occurrence
or an unchanged alert. It leaves that event alone if work or an answer would be lost.

Lock order: inbox rows, then the ordering keys of the older and newer events together, then events.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import NamedTuple

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.inbox.events import rows
from restante.inbox.events.envelope import EventOptions
from restante.inbox.events.publication import NewEvent
from restante.inbox.state import locks, ordering, transitions
from restante.lifecycle import (
    FINAL_STATES,
    SUPERSEDED,
    ClaimEnd,
    LockedEvent,
    State,
    Trigger,
    effective_state,
)
from restante.models.inbox import InboxEvent, ScheduledEvent, SupersedeKey
from restante.storage.clock import database_now
from restante.storage.key_list import select_by_keys
from restante.storage.prune import delete_rows, retention_cutoff
from restante.storage.statements import BulkDelete, BulkInsert, BulkUpdate, CompiledStatement


class _SupersedeKey(NamedTuple):
    """A producer's `supersedes_key` in one project of an inbox."""

    recipient_id: bytes
    project_id: bytes
    key_hash: bytes


class _LinkRow(NamedTuple):
    """An earlier event with a `supersedes_key`. `key_hash` is that of its ordering key."""

    recipient_id: bytes
    project_id: bytes
    event_id: bytes
    key_hash: bytes | None
    supersedes: bytes

    @property
    def key(self) -> _SupersedeKey:
        return _SupersedeKey(self.recipient_id, self.project_id, self.supersedes)


def cancel_older(session: Session, newer: Sequence[NewEvent], now: datetime) -> None:
    """Cancel the events that `newer` supersede, and record the keys of `newer` for later publishes.

    Call it after the inbox rows are locked and before the events are appended. It waits for a
    concurrent claim that has locked one of the older events.

    Args:
        session: The open transaction.
        newer: The new events that have a `supersedes_key`.
        now: The database's time.
    """
    older = _lock_links(session, {_get_key(event) for event in newer if not event.quarantined})
    _supersede(session, older, newer)
    _INSERT_LINKS.defer(session, [(*_get_key(e), e.event_id, e.key_hash, now) for e in newer])


def cancel_within_transaction(session: Session, newer: Sequence[NewEvent]) -> None:
    """Cancel all but the last of a transaction's own events with each key. Call it after `append`."""
    newer = [event for event in newer if not event.quarantined]
    last = set({_get_key(event): event.event_id for event in newer}.values())
    older = [event for event in newer if event.event_id not in last]
    links = _lock_links(session, {_get_key(event) for event in older})
    _supersede(session, [link for link in links if link.event_id not in last], ())
    for event in older:
        if event.published is not None:
            event.published.state = State.CANCELLED


def prune(session: Session, *, limit: int) -> int:
    """Delete up to `limit` keys of events that retention has archived, and return the count."""
    cutoff = retention_cutoff(session)
    stored = (
        select(table.c.event_id).filter_by(event_id=SupersedeKey.event_id)
        for table in (InboxEvent.__table__, ScheduledEvent.__table__)
    )
    orphans = session.execute(
        select(SupersedeKey.created_at, SupersedeKey.event_id)
        .where(
            SupersedeKey.created_at < cutoff,
            *(~events.exists() for events in stored),
        )
        .order_by(SupersedeKey.created_at)
        .limit(limit)
    ).all()
    if not orphans:
        return 0
    return delete_rows(
        session,
        SupersedeKey.__table__,
        SupersedeKey.created_at.between(orphans[0].created_at, orphans[-1].created_at),
        SupersedeKey.event_id.in_(sorted(row.event_id for row in orphans)),
        skip_locked=True,
    )


def _get_key(event: NewEvent) -> _SupersedeKey:
    return _SupersedeKey(event.recipient_id, event.project_id, event.supersedes or b"")


def _lock_links(session: Session, keys: Collection[_SupersedeKey]) -> list[_LinkRow]:
    """Return the rows that link these keys to earlier events, with their ordering keys' hashes.

    Every read here takes a lock, so that it sees current rows and not an application's snapshot.
    """
    return _LOCK_LINKS.rows_for_keys(session, ordering.in_lock_order(keys))


def _supersede(session: Session, links: Sequence[_LinkRow], newer: Sequence[NewEvent]) -> None:
    """Cancel or mark the linked events, and delete the links of those that cannot run again."""
    if not links:
        return
    event_ids, key_ids = {link.event_id for link in links}, ordering.key_ids(links)
    newer_key_ids = ordering.key_ids(newer)
    keys = ordering.lock_keys(session, key_ids | newer_key_ids, has_inboxes=True) if key_ids else {}
    events = locks.lock_in_held_inboxes(session, event_ids)
    now = database_now(session)
    facts = {_get_key(event): EventOptions.load(event.options).facts for event in newer}
    for link in links:
        older = events.get(link.event_id)
        if (
            older
            and _is_repeated(older, facts.get(link.key))
            and _has_progress(session, older, now)
        ):
            del events[link.event_id]
            event_ids.remove(link.event_id)
    locked = locks.LockedEvents(events, keys, now)
    transitions.apply_trigger(session, locked, Trigger.SUPERSEDE, note=SUPERSEDED)
    remaining = [
        row
        for row in events.values()
        if effective_state(row, now) in (State.CLAIMED, State.QUARANTINED)
    ]
    _MARK.defer(session, [(rows.primary_key(row), ()) for row in remaining if not row.superseded])
    # After a redrive, they can be superseded again.
    event_ids -= {row.event_id for row in remaining}
    ended = [link for link in links if link.event_id in event_ids]
    _DELETE_LINKS.defer(session, [(*link.key, link.event_id) for link in ended])


def _is_repeated(older: LockedEvent, new_facts: str | None) -> bool:
    """Return whether a new event has facts, and they are not known to differ from an older one's."""
    return new_facts is not None and EventOptions.load(older.options).facts in (None, new_facts)


def _has_progress(session: Session, event: LockedEvent, now: datetime) -> bool:
    """Return whether an event, or a question that it depends on, is running or has saved work."""
    while (state := effective_state(event, now)) not in FINAL_STATES:
        is_unsettled = (
            event.state == State.CLAIMED or event.claim_ended_by == ClaimEnd.LEASE_EXPIRED
        )
        may_be_asleep = event.resumable and is_unsettled
        has_saved_work = event.steps > 0 or event.asks > 1
        if state is State.CLAIMED or may_be_asleep or has_saved_work:
            return True
        if event.question_id is None:
            return False
        question = locks.lock_by_id(session, [event.question_id]).rows.get(event.question_id)
        if question is None or question.state == State.COMPLETED:  # It is None once archived.
            return True
        event = question
    return False


_LOCK_LINKS = CompiledStatement(
    select_by_keys(
        (SupersedeKey.recipient_id, SupersedeKey.project_id, SupersedeKey.key_hash),
        SupersedeKey.recipient_id,
        SupersedeKey.project_id,
        SupersedeKey.event_id,
        SupersedeKey.ordering_hash.label("key_hash"),
        SupersedeKey.key_hash.label("supersedes"),
    ).with_for_update(),
    _LinkRow,
)
_INSERT_LINKS = BulkInsert(
    SupersedeKey, *_SupersedeKey._fields, "event_id", "ordering_hash", "created_at"
)
_DELETE_LINKS = BulkDelete(SupersedeKey)
_MARK = BulkUpdate(InboxEvent, superseded=True)
