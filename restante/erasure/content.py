"""Delete the text that clients have stored with events. The caller has locked those events."""

from __future__ import annotations

from collections.abc import Sequence

import orjson
from sqlalchemy import bindparam, case, delete, func, or_, select, update
from sqlalchemy.orm import Session

from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events import rows
from restante.inbox.events.lookup import LocatedEvent, StoredRow
from restante.inbox.events.timeline import TimelineKind
from restante.models import Model
from restante.models.bulk import BulkJob, BulkJobItem
from restante.models.callbacks import CallbackResponse
from restante.models.inbox import (
    ArchivedEvent,
    EventContent,
    EventCorrelation,
    EventHistory,
    EventRun,
    EventStep,
    KeptPayload,
    ScheduledEvent,
)
from restante.models.members import FormDraft
from restante.storage.statements import BulkDelete, BulkUpdate

ERASED = "erased"
"""The reason of a cancellation, in place of the text that a person gave."""


def erase_content(
    session: Session, events: Sequence[LocatedEvent[StoredRow]], *, payload: bytes | None = None
) -> None:
    """Replace the events' payloads, and delete their other text."""
    live, archived, scheduled = [], [], []
    for event in events:
        envelope = erase_envelope(event.row.envelope)
        if event.table == "agent_inbox":
            live.append((rows.primary_key(event.row), (envelope, payload)))
        elif event.table == "archived_event":
            archived.append(((event.event_id,), (envelope, payload)))
        else:
            scheduled.append(((event.event_id,), (envelope, b"null", 0)))
    _ERASE_LIVE.defer(session, live)
    _ERASE_ARCHIVED.defer(session, archived)
    _ERASE_SCHEDULED.defer(session, scheduled)
    ids = [event.event_id for event in events]
    for model in (EventStep, KeptPayload, EventRun, CallbackResponse, EventCorrelation):
        delete_rows(session, model, ids)
    with_history = select(EventHistory.event_id).where(EventHistory.event_id.in_(ids)).distinct()
    for event_id in session.scalars(with_history).all():
        session.execute(_ERASE_REASONS, {"event": event_id})
        session.execute(_ERASE_REFERENCES, {"event": event_id})


def delete_rows(session: Session, model: type[Model], event_ids: Sequence[bytes]) -> None:
    """Delete the events' rows in a table. It goes by their keys, so that it waits for no other row."""
    table = model.__table__
    keys = session.execute(select(*table.primary_key).where(table.c.event_id.in_(event_ids)))
    BulkDelete(table).defer(session, sorted(map(tuple, keys)))


def erase_envelope(stored: bytes) -> bytes:
    """Return an envelope without the values that its producer chose, except for names and ids."""
    envelope = orjson.loads(stored)
    envelope.pop("title", None)
    if decode_id(Prefix.EVENT, envelope["causation_id"] or "") is None:
        envelope["causation_id"] = None
    return orjson.dumps(envelope | dict.fromkeys(("correlation_id", "ordering_key", "traceparent")))


def erase_amendments(session: Session, tenant_id: bytes, event_ids: Sequence[bytes]) -> None:
    """Delete the edited payloads of events from unfinished jobs and console forms."""
    in_job = select(BulkJobItem.job_id).where(
        BulkJobItem.job_id == BulkJob.job_id, BulkJobItem.event_id.in_(event_ids)
    )
    jobs = select(BulkJob.job_id).where(
        BulkJob.tenant_id == tenant_id,
        BulkJob.amended_payload.is_not(None),
        # An amend job has one event. Once that is processed, the job needs no payload.
        or_(in_job.exists(), BulkJob.done + BulkJob.skipped > 0),
    )
    for job_id in session.scalars(jobs).all():
        session.execute(update(BulkJob).filter_by(job_id=job_id).values(amended_payload=None))
    if session.scalar(select(FormDraft.draft_id).limit(1)) is None:
        return
    for event_id in event_ids:
        public_id = encode_id(Prefix.EVENT, event_id)
        drafts = session.scalars(_DRAFTS, {"text": public_id, "bytes": public_id.encode()})
        for draft_id in drafts.all():
            session.execute(delete(FormDraft).where(FormDraft.draft_id == draft_id))


_ERASE_LIVE = BulkUpdate(EventContent, "envelope", "payload", result=None, progress=None)
_ERASE_ARCHIVED = BulkUpdate(ArchivedEvent, "envelope", "payload", result=None, progress=None)
_ERASE_SCHEDULED = BulkUpdate(ScheduledEvent, "envelope", "payload", "payload_bytes", key_hash=None)
_HISTORY = update(EventHistory).where(EventHistory.event_id == bindparam("event"))
_QUESTION_ID = case((EventHistory.kind == TimelineKind.ASKED, EventHistory.reason))
_ERASE_REASONS = _HISTORY.where(EventHistory.reason.is_distinct_from(ERASED)).values(
    reason=_QUESTION_ID, consumer=None
)
_ERASE_REFERENCES = _HISTORY.values(reference=None)
_DRAFTS = select(FormDraft.draft_id).where(
    or_(
        func.instr(FormDraft.action, bindparam("text")) > 0,
        func.instr(FormDraft.fields, bindparam("bytes", type_=FormDraft.fields.type)) > 0,
    )
)
