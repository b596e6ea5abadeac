"""Run bulk jobs in small batches, so that locks are brief and a crash loses no work.

A worker leases one job at a time. An event is skipped and counted if it has left the quarantine,
has failed again since the job was created, or now needs `force`. A job that cancels events skips those
that are no longer pending or scheduled.

A job with a canary processes one event first, and the rest once that event is completed. The rest
stay in quarantine if the canary fails again, ends in another way, or times out. The timeout starts
when the agent claims the canary, so a job waits for an offline agent for as long as the event does.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from sqlalchemy import delete, select, true, update
from sqlalchemy.orm import Session, undefer

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action, Actor, ActorKind
from restante.bulk.jobs import BulkRequest, build_end_values, preview_job
from restante.bulk.remaining import close_resolved_jobs
from restante.context import context
from restante.errors import NotFound, RestanteError
from restante.ids import Prefix, encode_id, parse_id
from restante.inbox.events import lookup
from restante.inbox.events.batch_size import PAYLOAD_TABLES, fit_events
from restante.inbox.events.lookup import LocatedEvent, StoredRow
from restante.inbox.state import cancel
from restante.inbox.state.append import lock_inboxes
from restante.lifecycle import FINAL_STATES, State
from restante.models.bulk import BulkAction, BulkJob, BulkJobItem, JobState, StopReason
from restante.models.inbox import EventFailure, InboxEvent
from restante.models.types import not_null
from restante.quarantine import amend, redrive
from restante.quarantine.selection import was_quarantined_by
from restante.storage.clock import database_now
from restante.storage.loading import change_rows, count_rows, load_detached
from restante.storage.tenant_status import not_suspended

CANARY_TIMEOUT = timedelta(minutes=10)
"""How long an agent may hold its claim on the canary before the job stops."""
CANARY_POLL_INTERVAL = timedelta(seconds=1)
IDLE_POLL_INTERVAL = timedelta(seconds=10)
"""The pause between checks once the canary has stayed unclaimed for IDLE_AFTER."""
IDLE_AFTER = timedelta(minutes=1)


def start_canary(session: Session, event_id: bytes) -> dict[str, Any]:
    """Return the job's column values for a canary that has just been sent."""
    now = database_now(session)
    return {"canary_id": event_id, "canary_sent_at": now, "due_at": now + CANARY_POLL_INTERVAL}


def check_canary(session: Session, job: BulkJob) -> dict[str, Any]:
    """Check the canary, and return column values that make the job wait, resume or stop."""
    now, sent_at = database_now(session), not_null(job.canary_sent_at)
    try:
        event = lookup.get_event(session, not_null(job.canary_id), StoredRow)
    except NotFound:
        return _stop(job, StopReason.FAILED, now)
    if event.state is State.COMPLETED:
        return {"due_at": now, "resumed_at": now}
    if _has_failed(session, event, since=sent_at):
        return _stop(job, StopReason.FAILED, now)
    if event.state is not State.CLAIMED:
        is_idle = now - sent_at >= IDLE_AFTER
        pause = IDLE_POLL_INTERVAL if is_idle else CANARY_POLL_INTERVAL
        return {"due_at": now + pause}
    if now >= not_null(event.row.claimed_at) + CANARY_TIMEOUT:
        return _stop(job, StopReason.LATE, now)
    return {"due_at": now + CANARY_POLL_INTERVAL}


def _has_failed(session: Session, event: LocatedEvent[StoredRow], *, since: datetime) -> bool:
    """Return whether an event that is not completed has failed again or can never complete."""
    if event.state in FINAL_STATES or event.state is State.QUARANTINED:
        return True
    failed_at = session.scalar(
        select(EventFailure.failed_at).where(EventFailure.event_id == event.event_id)
    )
    if redrive.is_removed(session, event.recipient_id):
        return True
    return failed_at is not None and failed_at > since


def _stop(job: BulkJob, reason: StopReason, now: datetime) -> dict[str, Any]:
    """Return the column values of a stopped job. It keeps its remaining events."""
    return {
        **build_end_values(JobState.CANCELLED, now),
        "stop_reason": reason,
        "needs_attention": job.total > job.done + job.skipped,
    }


JOB_LEASE = timedelta(seconds=30)
"""How long a worker has exclusive use of a job. After a crash, another worker then resumes it."""

JOB_BATCH_SIZE = 20
"""The most events in one transaction. Large payloads make a batch smaller."""


SKIPPED_ERRORS = (
    NotFound,
    redrive.NotQuarantined,
    redrive.Superseded,
    redrive.RecipientGone,
    redrive.LaterSettled,
    redrive.BeyondDedupHorizon,
    amend.AssignmentNotAmendable,
)


def tenants_with_due_jobs(session: Session) -> list[bytes]:
    """Return the ids of the tenants that have a job that is due."""
    due = select(BulkJob.tenant_id).where(BulkJob.due_at <= database_now(session))
    return list(set(session.scalars(due)))


def lease_job(session: Session, tenant_id: bytes | None = None) -> bytes | None:
    """Lease a due job of one tenant or of any, and return its id, or None if no job is available."""
    now = database_now(session)
    job_id: bytes | None = session.scalar(
        select(BulkJob.job_id)
        .where(BulkJob.due_at <= now, not_suspended(BulkJob))
        .where(true() if tenant_id is None else BulkJob.tenant_id == tenant_id)
        .order_by(BulkJob.due_at)
        .limit(1)
        .with_for_update(skip_locked=True)
    )
    if job_id is not None:
        session.execute(update(BulkJob).filter_by(job_id=job_id).values(due_at=now + JOB_LEASE))
    return job_id


class ScanProgress(NamedTuple):
    """The result of one batch of a job that searches for its work.

    Attributes:
        position: Where the next batch starts, or None if the job is complete.
        done: The number of events that the batch processed.
        found: How many of them were not in the job's total yet.
    """

    position: str | None
    done: int
    found: int


Scan = Callable[[Session, BulkJob, int], ScanProgress]
"""A function that takes a job's row and a batch size, and continues from the row's `position`."""


def run_batch(
    session: Session, job_id: bytes, *, limit: int = JOB_BATCH_SIZE, erase: Scan | None = None
) -> int:
    """Process the job's next events if they are due.

    `erase` runs a job that erases an agent. The caller supplies it, because it is in a higher layer.

    Returns:
        The number of events processed or skipped. Zero means that the job has ended or must wait.

    Raises:
        BatchConflict: Another worker processed the same events, or the job was cancelled.
    """
    query = select(BulkJob).options(undefer(BulkJob.amended_payload))
    job = next(iter(load_detached(session, query.where(BulkJob.job_id == job_id))), None)
    if job is None or job.state != JobState.RUNNING:
        return 0
    if job.action == BulkAction.ERASE:
        return _run_scan(session, job, not_null(erase), limit)
    if job.action == BulkAction.CANCEL and job.agent_id is not None:
        return _run_scan(session, job, _cancel_for_removal, limit)
    if job.canary_id is not None and job.resumed_at is None:
        changes = check_canary(session, job)
        # A member may have chosen to continue in the meantime.
        _update_job(session, job_id, BulkJob.resumed_at.is_(None), **changes)
        return run_batch(session, job_id, limit=limit) if "resumed_at" in changes else 0
    is_canary = job.canary and not job.done
    items = session.execute(
        select(BulkJobItem.ordinal, BulkJobItem.event_id)
        .where(BulkJobItem.job_id == job_id)
        .order_by(BulkJobItem.ordinal)
        .limit(1 if is_canary else limit)
    ).all()
    if not items:
        ended = build_end_values(JobState.COMPLETED, database_now(session))
        _update_job(session, job_id, **ended, amended_payload=None)
        close_resolved_jobs(session, job.tenant_id)
        return 0
    event_ids = fit_events(session, [item.event_id for item in items], *PAYLOAD_TABLES)
    items = items[: len(event_ids)]
    processed = _apply_to_all(session, job, _lock_eligible(session, job, event_ids))
    counts = {
        "done": BulkJob.done + len(processed),
        "skipped": BulkJob.skipped + len(items) - len(processed),
    }
    canary_values = start_canary(session, processed[0]) if is_canary and processed else {}
    in_batch = BulkJobItem.ordinal.between(items[0].ordinal, items[-1].ordinal)
    deleted = change_rows(session, delete(BulkJobItem).filter_by(job_id=job_id).where(in_batch))
    if deleted != len(items) or not _update_job(session, job_id, **counts, **canary_values):
        raise BatchConflict
    return len(items)


def _cancel_for_removal(session: Session, job: BulkJob, limit: int) -> ScanProgress:
    """Cancel the next events or A2A tasks of a removed agent. The position counts the batches."""
    found, agent_id = 0, not_null(job.agent_id)
    if job.position is None:
        for query in cancel.select_unsettled(agent_id, database_now(session)):
            found += count_rows(session, query)
    actor = job.actor_id or job.actor_kind
    done = cancel.cancel_for_removal(session, agent_id, actor=actor, limit=limit)
    end_tasks = context(session).on_removal
    if done is None and end_tasks and end_tasks(session, job.tenant_id, agent_id, limit):
        done = 0  # The job continues, but it counts only events.
    return ScanProgress(None if done is None else str(int(job.position or 0) + 1), done or 0, found)


def _run_scan(session: Session, job: BulkJob, scan: Scan, limit: int) -> int:
    """Run one batch and save its position. A batch counts as full, because searching is work too."""
    position, done, found = scan(session, job, limit)
    done += job.done
    total = done if position is None else max(job.total + found, done)
    values = {"position": position, "done": done, "total": total, "matched": total}
    if position is None:
        values |= build_end_values(JobState.COMPLETED, database_now(session))
    is_unchanged = BulkJob.position.is_not_distinct_from(job.position)
    if not _update_job(session, job.job_id, is_unchanged, **values):
        raise BatchConflict
    return 0 if position is None else limit


def amend_now(session: Session, admin: AdminCaller, request: BulkRequest) -> str:
    """Apply a request to amend one event without a job, and return the public id of the new event.

    Raises:
        RestanteError: An error of `start_job`, or one of `SKIPPED_ERRORS`.
    """
    # The dry run checks the permissions and the payload. `amend` checks whether it needs force.
    original = not_null(preview_job(session, admin, replace(request, force=True)).first_event_id)
    copy_id = amend.amend(
        session,
        admin.tenant_id,
        parse_id(Prefix.EVENT, original),
        not_null(request.amended_payload),
        by=admin.audit.actor,
        reason=request.reason,
        force=request.force,
    )
    close_resolved_jobs(session, admin.tenant_id)
    admin.record(session, Action.EVENT_AMEND, original, reason=request.reason)
    return encode_id(Prefix.EVENT, copy_id)


def release_job(session: Session, job_id: bytes) -> None:
    """Release an unfinished job, so that any worker can resume it immediately."""
    _update_job(session, job_id, due_at=database_now(session))


class BatchConflict(RestanteError):
    """Another worker processed these events, or the job was cancelled. Nothing was changed."""


def _lock_eligible(session: Session, job: BulkJob, event_ids: Sequence[bytes]) -> list[bytes]:
    """Lock the inboxes, and return the events that are still candidates for the job's action."""
    recipient_query = select(InboxEvent.recipient_id).where(InboxEvent.event_id.in_(event_ids))
    # Lock all inbox rows in ascending order before the first event. This also prevents a concurrent
    # redrive.
    if recipients := set(session.scalars(recipient_query)):
        lock_inboxes(session, recipients)
    if job.action == BulkAction.CANCEL:
        return list(event_ids)
    query = select(EventFailure.event_id).where(
        EventFailure.event_id.in_(event_ids),
        was_quarantined_by(job.created_at, database_now(session)),
    )
    quarantined = set(session.scalars(query))
    return [event_id for event_id in event_ids if event_id in quarantined]


def _apply_to_all(session: Session, job: BulkJob, event_ids: Sequence[bytes]) -> list[bytes]:
    """Apply the job's action, and return the ids of the events that were not skipped."""
    if job.action == BulkAction.CANCEL:
        actor = job.actor_id or job.actor_kind
        return cancel.cancel_waiting(session, event_ids, actor=actor, reason=job.reason)
    processed: list[bytes] = []
    for event_id in event_ids:
        with suppress(*SKIPPED_ERRORS):
            _apply_action(session, job, event_id)
            processed.append(event_id)
    return processed


def _apply_action(session: Session, job: BulkJob, event_id: bytes) -> None:
    by = Actor(ActorKind(job.actor_kind), job.actor_id)
    event = session, job.tenant_id, event_id
    match job.action:
        case BulkAction.REDRIVE:
            redrive.redrive(*event, actor=by.label, reason=job.reason, force=job.forced)
        case BulkAction.DISCARD:
            redrive.discard(*event, actor=by.label, reason=job.reason)
        case BulkAction.AMEND:
            payload = not_null(job.amended_payload)
            amend.amend(*event, payload, by=by, reason=job.reason, force=job.forced)


def _update_job(session: Session, job_id: bytes, *conditions: Any, **values: Any) -> bool:
    """Update the job if it is still running, and return whether it was."""
    running = update(BulkJob).filter_by(job_id=job_id, state=JobState.RUNNING)
    return bool(change_rows(session, running.where(*conditions).values(values)))
