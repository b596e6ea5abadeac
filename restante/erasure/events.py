"""Erase events, with their copies in corrections, questions, reports, assignments and A2A tasks.

Content is deleted before an event is cancelled, so the reports about that cancellation have nothing
to copy. An erased event keeps its row, which lets a repeated publish or ack find it.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

import orjson
from sqlalchemy import delete, update
from sqlalchemy.orm import Session

from restante.a2a.errors import TaskNotFound
from restante.a2a.models import TaskState
from restante.a2a.tasks import EntryKind, lock_task
from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.coordination.assignments import OPEN_STATES
from restante.coordination.rerouting import end_assignment, lock_assignment
from restante.erasure.content import (
    ERASED,
    delete_rows,
    erase_amendments,
    erase_content,
    erase_envelope,
)
from restante.erasure.copies import lock_copies
from restante.ids import Prefix, encode_id
from restante.inbox.events import failures, lapses, lookup, rows, timeline
from restante.inbox.events.failures import Failure
from restante.inbox.events.lookup import LocatedEvent, RowWithPayload, StoredRow
from restante.inbox.events.publication import hash_key
from restante.inbox.events.timeline import TimelineEntry, TimelineKind
from restante.inbox.state import locks, ordering, reports, saved_questions, transitions
from restante.lifecycle import FINAL_STATES, STATUS_BY_STATE, Status, Trigger, effective_state
from restante.models.a2a import A2AEntry, A2AMessage, A2ATask
from restante.models.coordination import Assignment, AssignmentState
from restante.models.inbox import (
    EventFailure,
    Inbox,
    InboxEvent,
    InboxOutage,
)
from restante.models.questions import Answer
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.statements import BulkUpdate


@dataclass(frozen=True, slots=True)
class ErasedEvent:
    """The result of erasing an event.

    Attributes:
        status: The event's final status.
        copies: The public ids of the other events that were erased with it.
    """

    event_id: str
    status: Status
    copies: list[str]


def erase_event(
    session: Session, admin: AdminCaller, event_id: bytes | None, reason: str
) -> ErasedEvent:
    """Erase one of the tenant's events, and write an audit entry. It is safe to repeat.

    Args:
        session: The open transaction.
        admin: The member or service.
        event_id: The event, which may be scheduled or archived. None stands for a malformed id.
        reason: Text for the audit log, which is never erased.

    Raises:
        NotFound: The tenant has no such event.
    """
    admin.require(Permission.DATA_ERASE)
    tenant_id = admin.tenant_id
    event = lookup.get_tenant_event(session, tenant_id, event_id, StoredRow)
    erased = erase(session, tenant_id, admin.audit.actor.label, event_ids=[event.event_id])
    public_id = encode_id(Prefix.EVENT, event.event_id)
    admin.record(session, Action.EVENT_ERASE, public_id, reason=reason)
    row = lookup.get_event(session, event.event_id, StoredRow).row
    state = effective_state(row, database_now(session))
    copies = [encode_id(Prefix.EVENT, other) for other in erased if other != event.event_id]
    return ErasedEvent(public_id, STATUS_BY_STATE[state], copies)


def erase(
    session: Session,
    tenant_id: bytes,
    actor: str,
    *,
    event_ids: Collection[bytes] = (),
    assignment_ids: Collection[bytes] = (),
    task_ids: Collection[bytes] = (),
) -> list[bytes]:
    """Erase records of a tenant and all their copies, and return the ids of the erased events.

    An event that has left the archive can be named too. Its remaining copies are then erased.
    """
    copies = lock_copies(session, tenant_id, event_ids, assignment_ids, task_ids)
    for assignment_id in sorted(copies.assignment_ids):
        _erase_assignment(session, assignment_id)
    for task_id in sorted(copies.task_ids):
        _erase_task(session, task_id)
    for notice in copies.notices.values():
        _erase_from_notice(session, notice)
    erased = sorted(copies.events)
    if erased:
        _erase_events(session, tenant_id, [copies.events[id_] for id_ in erased], actor)
    for recipient_id in {e.recipient_id for e in (copies.events | copies.notices).values()}:
        statement = update(Inbox).where(Inbox.recipient_id == recipient_id)
        session.execute(statement.values(erasures=Inbox.erasures + 1))
        # The reason of an outage can quote any event of the inbox.
        statement = update(InboxOutage).where(InboxOutage.recipient_id == recipient_id)
        session.execute(statement.values(reason=None))
    return erased


def _erase_events(
    session: Session, tenant_id: bytes, events: Sequence[LocatedEvent[StoredRow]], actor: str
) -> None:
    ids = [event.event_id for event in events]
    erase_content(session, events)
    delete_rows(session, Answer, ids)
    for event in events:
        saved_questions.erase_question(session, event)
        if event.state not in FINAL_STATES:
            locked = locks.lock_by_id(session, [event.event_id])
            transitions.apply_trigger(session, locked, Trigger.ERASE, note=ERASED, actor=actor)
    in_inbox = [event.row for event in events if event.table == "agent_inbox"]
    keys = ordering.lock_keys(session, ordering.key_ids(in_inbox))
    transitions.release_keys(session, in_inbox, keys)
    # The ordering key keeps its counters, but nothing links it to this event any more.
    _UNLINK.defer(session, [(rows.primary_key(row), (0,)) for row in in_inbox])
    lapses.delete_lapses(session, ids)
    delete_rows(session, EventFailure, ids)
    erase_amendments(session, tenant_id, ids)
    erased_before = timeline.list_erased(session, ids)
    entries = [
        TimelineEntry(event.event_id, TimelineKind.ERASED, event.row.claim_generation, actor=actor)
        for event in events
        if event.event_id not in erased_before
    ]
    timeline.add_entries(session, entries, database_now(session))


_UNLINK = BulkUpdate(InboxEvent, "payload_bytes", key_hash=None)


def _erase_from_notice(session: Session, notice: LocatedEvent[StoredRow]) -> None:
    """Erase what a delivery report has copied, but still let it reach its recipient."""
    payload = lookup.get_event(session, notice.event_id, RowWithPayload).row.payload
    envelope = orjson.loads(notice.row.envelope)
    # Stored events of the type `unread_escalation` are notices too, but have no outcome.
    if payload is not None and envelope["type"] == reports.EVENT_TYPE:
        payload = reports.without_outcome(payload, reason=ERASED)
    if notice.table == "agent_inbox":  # Its handler can still save new steps.
        key = {"recipient_id": notice.recipient_id, "sequence_number": notice.sequence_number}
        session.execute(update(InboxEvent).filter_by(**key).values(steps=0, step_bytes=0))
    erase_content(session, [notice], payload=payload)
    signature = failures.compute_signature(envelope["type"], _ERASED_FAILURE)
    session.execute(
        update(EventFailure)
        .where(EventFailure.event_id == notice.event_id)
        .values(
            code=ERASED, message=_ERASED_FAILURE.message, failure_signature=signature, trace=None
        )
    )


_ERASED_FAILURE = Failure(ERASED, "The error message was erased.")


def _erase_assignment(session: Session, assignment_id: bytes) -> None:
    """Erase an assignment's work and outcome, and cancel it if it could still be routed."""
    row = lock_assignment(session, assignment_id)
    if row is None:
        return
    session.execute(
        update(Assignment)
        .where(Assignment.assignment_id == assignment_id)
        .values(
            envelope=erase_envelope(row.envelope),
            payload=b"",
            result=None,
            reason=row.reason and ERASED,
            sticky_hash=None,
        )
    )
    if row.state in OPEN_STATES and (erased := lock_assignment(session, assignment_id)):
        end_assignment(session, erased, AssignmentState.CANCELLED, reason=ERASED)


def _erase_task(session: Session, task_id: bytes) -> None:
    """Erase an A2A task's messages, artifacts and context id, and cancel it if it has not ended."""
    try:
        writer = lock_task(session, task_id)
    except TaskNotFound:
        return
    if not writer.task.is_terminal:
        writer.set_status(TaskState.CANCELED)
        writer.save()
    context_id = encode_id(Prefix.CONTEXT, task_id)
    session.execute(update(A2AMessage).where(A2AMessage.task_id == task_id).values(is_open=False))
    in_task = A2AEntry.task_id == task_id
    session.execute(delete(A2AEntry).where(in_task, A2AEntry.kind != EntryKind.STATUS.value))
    session.execute(update(A2AEntry).where(in_task).values(body=None))
    session.execute(
        update(A2ATask)
        .where(A2ATask.task_id == task_id)
        .values(context_id=context_id.encode(), context_hash=hash_key(context_id), stored_bytes=0)
    )
