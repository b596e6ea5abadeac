"""Find and lock everything that holds a copy of an event's data."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import orjson
from sqlalchemy import SQLColumnExpression, select
from sqlalchemy.orm import Session

from restante.a2a.tasks import lock_events
from restante.accounts.redaction import LISTENER_QUESTION_TYPES
from restante.errors import NotFound
from restante.ids import Prefix, encode_id
from restante.inbox.events import lookup, timeline
from restante.inbox.events.batch_size import measure_events
from restante.inbox.events.lookup import LocatedEvent, RowWithPayload, StoredRow
from restante.inbox.events.publication import hash_key
from restante.inbox.state import ordering
from restante.inbox.state.append import lock_inboxes
from restante.inbox.state.reports import SERVER_PRODUCER, read_recipient
from restante.models.a2a import A2AEntry, A2AMessage, A2ATask
from restante.models.callbacks import CallbackResponse
from restante.models.coordination import Assignment, AssignmentEvent
from restante.models.inbox import (
    ArchivedEvent,
    EventContent,
    EventCopy,
    EventCorrelation,
    EventFailure,
    EventHistory,
    EventRun,
    EventStep,
    KeptPayload,
    ScheduledEvent,
)
from restante.models.questions import Answer
from restante.storage.batches import measure_ids
from restante.storage.transaction import RetryTransaction


@dataclass(slots=True)
class Copies:
    """The records that must be erased together.

    Attributes:
        events: The events that share a payload, an assignment or an A2A task, by id.
        notices: The delivery reports about them, by id.
    """

    events: dict[bytes, LocatedEvent[StoredRow]] = field(default_factory=dict)
    notices: dict[bytes, LocatedEvent[StoredRow]] = field(default_factory=dict)
    assignment_ids: set[bytes] = field(default_factory=set)
    task_ids: set[bytes] = field(default_factory=set)

    def locations(self) -> dict[bytes, str]:
        """Return the table that each event or notice is in, by id."""
        return {event_id: event.table for event_id, event in (self.events | self.notices).items()}


def lock_copies(
    session: Session,
    tenant_id: bytes,
    event_ids: Collection[bytes],
    assignment_ids: Collection[bytes],
    task_ids: Collection[bytes],
) -> Copies:
    """Lock these records and their copies, so that no new copy can be made, and return them all.

    Raises:
        RetryTransaction: An event was copied or moved before it was locked.
    """
    found = _load_copies(session, tenant_id, event_ids, assignment_ids, task_ids)
    _lock(session, found)
    current = _load_copies(session, tenant_id, event_ids, assignment_ids, task_ids)
    if current.locations() != found.locations():
        raise RetryTransaction
    return current


def measure_copies(
    session: Session,
    tenant_id: bytes,
    *,
    event_ids: Collection[bytes] = (),
    assignment_ids: Collection[bytes] = (),
    task_ids: Collection[bytes] = (),
) -> int:
    """Return the size of the rows that erasing these records would change or delete."""
    copies = _load_copies(session, tenant_id, event_ids, assignment_ids, task_ids)
    return (
        measure_events(session, sorted(copies.locations()), _ERASED_TABLES)
        + measure_ids(session, sorted(copies.assignment_ids), [Assignment.assignment_id])
        + measure_ids(session, sorted(copies.task_ids), [A2ATask.task_id, A2AEntry.task_id])
    )


_ERASED_TABLES = (
    Answer.__table__,
    ArchivedEvent.__table__,
    CallbackResponse.__table__,
    EventContent.__table__,
    EventFailure.__table__,
    EventHistory.__table__,
    EventRun.__table__,
    EventStep.__table__,
    KeptPayload.__table__,
    ScheduledEvent.__table__,
)


def load_orphaned_notices(
    session: Session, event_ids: Collection[bytes], recipient: str
) -> dict[bytes, bytes]:
    """Return those of these notices that are about a pruned event of an agent, with that event's id.

    Only a notice's payload still says who received the event. `recipient` is a public id.
    """
    links = session.execute(
        select(EventCopy.__table__).where(EventCopy.event_id.in_(event_ids))
    ).all()
    existing = {
        row.event_id for row in lookup.iter_envelopes(session, [r.original_id for r in links])
    }
    orphans = {
        link.event_id: link.original_id for link in links if link.original_id not in existing
    }
    found = {}
    for event_id, original_id in orphans.items():
        with suppress(NotFound):
            payload = lookup.get_event(
                session, event_id, RowWithPayload
            ).row.payload or session.scalar(
                select(KeptPayload.payload).where(KeptPayload.event_id == event_id)
            )
            if payload and read_recipient(payload) == recipient:
                found[event_id] = original_id
    return found


def _load_copies(
    session: Session,
    tenant_id: bytes,
    event_ids: Collection[bytes],
    assignment_ids: Collection[bytes],
    task_ids: Collection[bytes],
) -> Copies:
    """Follow the links between events, assignments and tasks until they lead to nothing new."""
    copies = Copies(assignment_ids=set(assignment_ids), task_ids=set(task_ids))
    groups = (
        (AssignmentEvent.assignment_id, copies.assignment_ids),
        (A2AMessage.task_id, copies.task_ids),
    )
    wanted, seen = set(event_ids), set[bytes]()
    while True:
        for group_id, group_ids in groups:
            member_id = group_id.table.c.event_id
            group_ids.update(_follow(session, member_id, wanted, group_id))
            wanted |= _follow(session, group_id, group_ids, member_id)
        if not (new_ids := wanted - seen):
            return copies
        seen |= new_ids
        added = _load(session, new_ids)
        copies.events |= added
        for event_id in added:
            copies.notices.pop(event_id, None)
        # A correction holds its original's data. A report does too, but erasing it is one-way.
        corrections = [event_id for event_id, event in added.items() if not _is_notice(event)]
        wanted = _follow(session, EventCopy.event_id, corrections, EventCopy.original_id)
        wanted |= _add_notices(session, copies, new_ids)
        wanted |= _load_questions(session, tenant_id, added.values())
        wanted |= timeline.list_questions(session, new_ids)


def _load_questions(
    session: Session, tenant_id: bytes, events: Collection[LocatedEvent[StoredRow]]
) -> set[bytes]:
    """Return the questions in which the listener of these events quotes a result or a tool call."""
    askers = {encode_id(Prefix.EVENT, e.event_id): e.recipient_id for e in events}
    query = select(EventCorrelation.event_id).where(EventCorrelation.tenant_id == tenant_id)
    query = query.where(EventCorrelation.correlation_hash.in_(sorted(map(hash_key, askers))))
    correlated_ids = session.scalars(query).all()
    return {
        row.event_id
        for row in (lookup.iter_envelopes(session, correlated_ids) if correlated_ids else ())
        if (envelope := orjson.loads(row.envelope))["type"] in LISTENER_QUESTION_TYPES
        and (asker := askers.get(envelope["correlation_id"]))
        and envelope["producer"]["id"] == encode_id(Prefix.AGENT, asker)
    }


def _add_notices(session: Session, copies: Copies, original_ids: Collection[bytes]) -> set[bytes]:
    """Add the notices about these events and about those notices. Return the ids of other copies."""
    others: set[bytes] = set()
    while original_ids:
        copy_ids = _follow(session, EventCopy.original_id, original_ids, EventCopy.event_id)
        found = _load(session, copy_ids - copies.events.keys() - copies.notices.keys())
        notices = {event_id: event for event_id, event in found.items() if _is_notice(event)}
        copies.notices |= notices
        others |= found.keys() - notices.keys()
        original_ids = notices
    return others


def _is_notice(event: LocatedEvent[StoredRow]) -> bool:
    return bool(orjson.loads(event.row.envelope)["producer"] == SERVER_PRODUCER)


def _follow(
    session: Session,
    source: SQLColumnExpression[Any],
    ids: Collection[bytes],
    target: SQLColumnExpression[Any],
) -> set[bytes]:
    if not ids:
        return set()
    return set(session.scalars(select(target).where(source.in_(sorted(ids)))))


def _load(session: Session, event_ids: Collection[bytes]) -> dict[bytes, LocatedEvent[StoredRow]]:
    """Return those of the events that have not left the archive."""
    return lookup.load_events(session, sorted(event_ids), StoredRow)


def _lock(session: Session, copies: Copies) -> None:
    """Take the locks in the order of `restante.storage.transaction`."""
    events = [*copies.events.values(), *copies.notices.values()]
    in_inbox = [event for event in events if event.table == "agent_inbox"]
    if events:
        lock_inboxes(session, {event.recipient_id for event in events})
    ordering.lock_keys(
        session,
        {(e.recipient_id, e.project_id, e.row.key_hash) for e in in_inbox if e.row.key_hash},
    )
    lock_events(session, [event.event_id for event in in_inbox])
    for key, ids in (
        (ScheduledEvent.event_id, [e.event_id for e in events if e.table == "scheduled_event"]),
        (ArchivedEvent.event_id, [e.event_id for e in events if e.table == "archived_event"]),
        (Assignment.assignment_id, copies.assignment_ids),
        (A2ATask.task_id, copies.task_ids),
    ):
        # With a list of ids, the database may scan a small table and wait for other rows.
        for row_id in sorted(ids):
            session.execute(select(key).where(key == row_id).with_for_update()).all()
