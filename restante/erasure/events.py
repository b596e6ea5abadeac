"""Erase events, with their copies in corrections, questions, reports, assignments and A2A tasks.

Content is deleted before an event is cancelled, so the reports about that cancellation have nothing
to copy. An erased event keeps its row, which lets a repeated publish or ack find it.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

import orjson
from sqlalchemy import case, delete, func, or_, select, update
from sqlalchemy.orm import Session

from restante.a2a.errors import TaskNotFound
from restante.a2a.models import TaskState
from restante.a2a.tasks import EntryKind, lock_task
from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.coordination.assignments import OPEN_STATES
from restante.coordination.rerouting import end_assignment, lock_assignment
from restante.erasure.copies import lock_copies
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events import failures, lapses, lookup, steps, timeline
from restante.inbox.events.failures import Failure
from restante.inbox.events.lookup import LocatedEvent, RowWithPayload, StoredRow
from restante.inbox.events.publication import hash_key
from restante.inbox.events.timeline import TimelineEntry, TimelineKind
from restante.inbox.state import locks, ordering, reports, saved_questions, transitions
from restante.lifecycle import FINAL_STATES, STATUS_BY_STATE, Status, Trigger, effective_state
from restante.models.a2a import A2AEntry, A2AMessage, A2ATask
from restante.models.bulk import BulkJob, BulkJobItem
from restante.models.callbacks import CallbackResponse
from restante.models.coordination import Assignment, AssignmentState
from restante.models.inbox import (
    ArchivedEvent,
    EventContent,
    EventCorrelation,
    EventFailure,
    EventHistory,
    EventRun,
    Inbox,
    InboxEvent,
    InboxOutage,
    KeptPayload,
    ScheduledEvent,
)
from restante.models.members import FormDraft
from restante.models.questions import Answer
from restante.permissions.roles import Permission
from restante.storage.clock import database_now

ERASED = "erased"
"""The reason of a cancellation, in place of the text that a person gave."""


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
    for event_id in erased:
        _erase_event(session, tenant_id, copies.events[event_id], actor)
    for recipient_id in {e.recipient_id for e in (copies.events | copies.notices).values()}:
        statement = update(Inbox).where(Inbox.recipient_id == recipient_id)
        session.execute(statement.values(erasures=Inbox.erasures + 1))
        # The reason of an outage can quote any event of the inbox.
        statement = update(InboxOutage).where(InboxOutage.recipient_id == recipient_id)
        session.execute(statement.values(reason=None))
    return erased


def _erase_event(
    session: Session, tenant_id: bytes, event: LocatedEvent[StoredRow], actor: str
) -> None:
    event_id = event.event_id
    _erase_content(session, event, payload=None)
    saved_questions.erase_question(session, event)
    session.execute(delete(Answer).where(Answer.event_id == event_id))
    if event.state not in FINAL_STATES:
        locked = locks.lock_by_id(session, [event_id])
        transitions.apply_trigger(session, locked, Trigger.ERASE, note=ERASED, actor=actor)
    if event.table == "agent_inbox":
        keys = ordering.lock_keys(session, ordering.key_ids([event.row]))
        transitions.release_keys(session, [event.row], keys)
        # The ordering key keeps its counters, but nothing links it to this event any more.
        unlink = update(InboxEvent).values(payload_bytes=0, key_hash=None)
        session.execute(
            unlink.filter_by(recipient_id=event.recipient_id, sequence_number=event.sequence_number)
        )
    lapses.delete_lapses(session, [event_id])
    session.execute(delete(EventFailure).where(EventFailure.event_id == event_id))
    _erase_amendments(session, tenant_id, event_id)
    if not timeline.is_erased(session, event_id):
        generation = event.row.claim_generation
        entry = TimelineEntry(event_id, TimelineKind.ERASED, generation, actor=actor)
        timeline.add_entries(session, [entry], database_now(session))


def _erase_from_notice(session: Session, notice: LocatedEvent[StoredRow]) -> None:
    """Erase what a delivery report has copied, but still let it reach its recipient."""
    payload = lookup.get_event(session, notice.event_id, RowWithPayload).row.payload
    envelope = orjson.loads(notice.row.envelope)
    # The `unread_escalation` events of older versions are notices too, but have no outcome.
    if payload is not None and envelope["type"] == reports.EVENT_TYPE:
        payload = reports.without_outcome(payload, reason=ERASED)
    if notice.table == "agent_inbox":  # Its handler can still save new steps.
        key = {"recipient_id": notice.recipient_id, "sequence_number": notice.sequence_number}
        session.execute(update(InboxEvent).filter_by(**key).values(steps=0, step_bytes=0))
    _erase_content(session, notice, payload=payload)
    signature = failures.compute_signature(envelope["type"], _ERASED_FAILURE)
    session.execute(
        update(EventFailure)
        .where(EventFailure.event_id == notice.event_id)
        .values(
            code=ERASED, message=_ERASED_FAILURE.message, failure_signature=signature, trace=None
        )
    )


_ERASED_FAILURE = Failure(ERASED, "The error message was erased.")
_QUESTION_ID = case((EventHistory.kind == TimelineKind.ASKED, EventHistory.reason))


def _erase_content(
    session: Session, event: LocatedEvent[StoredRow], *, payload: bytes | None
) -> None:
    """Replace an event's payload, and delete the other text that clients have stored with it."""
    event_id = event.event_id
    values: dict[str, Any] = {"envelope": _erase_envelope(event.row.envelope), "payload": payload}
    if event.table == "scheduled_event":
        values |= {"payload": b"null", "payload_bytes": 0, "key_hash": None}
        statement = update(ScheduledEvent).where(ScheduledEvent.event_id == event_id)
    else:
        values |= dict.fromkeys(("result", "progress"))
        statement = (
            update(ArchivedEvent).where(ArchivedEvent.event_id == event_id)
            if event.table == "archived_event"
            else update(EventContent).where(
                EventContent.recipient_id == event.recipient_id,
                EventContent.sequence_number == event.sequence_number,
            )
        )
    session.execute(statement.values(values))
    steps.erase_steps(session, event_id)
    for model in (KeptPayload, EventRun, CallbackResponse, EventCorrelation):
        session.execute(delete(model).filter_by(event_id=event_id))
    session.execute(
        update(EventHistory)
        .where(EventHistory.event_id == event_id, EventHistory.reason.is_distinct_from(ERASED))
        .values(reason=_QUESTION_ID, consumer=None)
    )
    session.execute(update(EventHistory).filter_by(event_id=event_id).values(reference=None))


def _erase_envelope(stored: bytes) -> bytes:
    """Return an envelope without the values that its producer chose, except for names and ids."""
    envelope = orjson.loads(stored)
    envelope.pop("title", None)
    if decode_id(Prefix.EVENT, envelope["causation_id"] or "") is None:
        envelope["causation_id"] = None
    return orjson.dumps(envelope | dict.fromkeys(("correlation_id", "ordering_key", "traceparent")))


def _erase_amendments(session: Session, tenant_id: bytes, event_id: bytes) -> None:
    """Delete the edited payloads of an event from unfinished jobs and console forms."""
    in_job = select(BulkJobItem.job_id).where(
        BulkJobItem.job_id == BulkJob.job_id, BulkJobItem.event_id == event_id
    )
    jobs = select(BulkJob.job_id).where(
        BulkJob.tenant_id == tenant_id,
        BulkJob.amended_payload.is_not(None),
        # An amend job has one event. Once that is processed, the job needs no payload.
        or_(in_job.exists(), BulkJob.done + BulkJob.skipped > 0),
    )
    for job_id in session.scalars(jobs).all():
        session.execute(update(BulkJob).filter_by(job_id=job_id).values(amended_payload=None))
    public_id = encode_id(Prefix.EVENT, event_id)
    drafts = select(FormDraft.draft_id).where(
        or_(
            func.instr(FormDraft.action, public_id) > 0,
            func.instr(FormDraft.fields, public_id.encode()) > 0,
        )
    )
    for draft_id in session.scalars(drafts).all():
        session.execute(delete(FormDraft).where(FormDraft.draft_id == draft_id))


def _erase_assignment(session: Session, assignment_id: bytes) -> None:
    """Erase an assignment's work and outcome, and cancel it if it could still be routed."""
    row = lock_assignment(session, assignment_id)
    if row is None:
        return
    session.execute(
        update(Assignment)
        .where(Assignment.assignment_id == assignment_id)
        .values(
            envelope=_erase_envelope(row.envelope),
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
