"""Continue or dismiss the remaining events of a redrive that waits or has stopped.

A redrive that stops keeps the list of events that it did not reach. A job never runs again once it
has ended, so continuing moves that list to a new job.
"""

from __future__ import annotations

from collections import Counter
from datetime import timedelta
from typing import Any

from sqlalchemy import Select, delete, func, insert, literal, select, true, update
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.bulk import jobs
from restante.ids import Prefix, encode_id
from restante.inbox.events.failures import OVERALL_OUTCOME
from restante.models.bulk import BulkAction, BulkJob, BulkJobItem, JobState
from restante.models.inbox import EventFailure
from restante.models.types import Id
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.loading import change_rows
from restante.storage.prune import prune_by_id
from restante.storage.tenant_status import not_suspended

JOB_RETENTION = timedelta(days=30)
"""How long a job is kept after it has ended."""
PRUNE_BATCH_SIZE = 10
"""The number of jobs to delete per transaction. Each can have 10,000 remaining events."""


def skip_canary(session: Session, admin: AdminCaller, job_id: bytes | None) -> None:
    """Let a job process its remaining events without waiting for its first event.

    A job that is not waiting is left unchanged.

    Raises:
        NotFound: The tenant has no such job.
    """
    admin.require(Permission.EVENTS_REDRIVE)
    job, now = jobs.get_job(session, admin.tenant_id, job_id), database_now(session)
    resumed = change_rows(
        session,
        update(BulkJob)
        .where(
            BulkJob.job_id == job.job_id,
            BulkJob.state == JobState.RUNNING,
            BulkJob.resumed_at.is_(None),
        )
        .where(BulkJob.canary_id.is_not(None))
        .values(resumed_at=now, due_at=now),
    )
    if resumed:
        admin.record(
            session, Action.JOB_CONTINUE, job.public_id, reason="Did not wait for the first event"
        )


def continue_job(
    session: Session, admin: AdminCaller, job_id: bytes | None, *, canary: bool = False
) -> bytes | None:
    """Start a job for the events that a stopped job did not reach.

    Pass `canary` to try another event first.

    Returns:
        The id of the new job, also if an earlier call started it. None if the job has not stopped
        or has no remaining events.

    Raises:
        NotFound: The tenant has no such job.
    """
    admin.require(Permission.EVENTS_REDRIVE)
    job = jobs.get_job(session, admin.tenant_id, job_id)
    if job.state != JobState.CANCELLED:
        return None
    # Lock order: the job's items, then the job. The first item serves as the lock of the list.
    is_remaining = BulkJobItem.job_id == job.job_id
    first = session.scalar(
        select(BulkJobItem.ordinal)
        .where(is_remaining)
        .order_by(BulkJobItem.ordinal)
        .limit(1)
        .with_for_update()
    )
    if first is None:
        return jobs.get_job(session, job.tenant_id, job_id).continued_as
    total = session.execute(select(func.count()).where(is_remaining)).scalar_one()
    new_id = jobs.insert_job(
        session,
        admin,
        job.action,
        job.reason,
        forced=job.forced,
        canary=canary,
        matched=total,
        total=total,
    )
    items = select(literal(new_id, Id), BulkJobItem.ordinal - first, BulkJobItem.event_id)
    session.execute(
        insert(BulkJobItem).from_select(list(BulkJobItem.__table__.c), items.where(is_remaining))
    )
    _drop_remaining(session, job.job_id, continued_as=new_id)
    reason = f"Remaining events: {total}. New job: {encode_id(Prefix.JOB, new_id)}"
    admin.record(session, Action.JOB_CONTINUE, job.public_id, reason=reason)
    return new_id


def dismiss_job(session: Session, admin: AdminCaller, job_id: bytes | None) -> None:
    """Remove a stopped job from the alerts. Its remaining events can still be redriven.

    Raises:
        NotFound: The tenant has no such job.
    """
    admin.require(Permission.EVENTS_REDRIVE)
    job = jobs.get_job(session, admin.tenant_id, job_id)
    dismissed = change_rows(
        session,
        update(BulkJob)
        .where(BulkJob.job_id == job.job_id, BulkJob.needs_attention == true())
        .values(needs_attention=False),
    )
    if dismissed:
        admin.record(session, Action.JOB_DISMISS, job.public_id)


def list_stopped_jobs(session: Session, admin: AdminCaller, *, limit: int) -> list[BulkJob]:
    """Return the jobs that their first event stopped and that need a decision, newest first."""
    admin.require(Permission.QUARANTINE_READ)
    query = select(BulkJob).where(*_needs_attention(admin.tenant_id))
    return list(session.scalars(query.order_by(BulkJob.job_id.desc()).limit(limit)))


def has_remaining(session: Session, job_id: bytes | None) -> bool:
    """Return whether a job still has a list of events that it has not reached."""
    query = select(BulkJobItem.ordinal).where(BulkJobItem.job_id == job_id).limit(1)
    return session.scalar(query) is not None


def count_left_in_quarantine(session: Session, job: BulkJob) -> int:
    """Count a stopped job's events that are in quarantine: its first event, and those it did not reach.

    Only a redrive keeps the list of its events. For another job, all remaining ones are counted.
    """
    if job.action != BulkAction.REDRIVE:
        return job.remaining
    first = select(func.count()).where(
        EventFailure.event_id == job.canary_id, EventFailure.quarantined_at.is_not(None)
    )
    others = _select_quarantined(job.job_id).with_only_columns(func.count())
    return sum(session.execute(query).scalar_one() for query in (first, others))


def count_outcomes(session: Session, job_id: bytes | None) -> list[tuple[str, int]]:
    """Count a job's next 2,000 events by their `OVERALL_OUTCOME`."""
    outcome = select(OVERALL_OUTCOME).where(EventFailure.event_id == BulkJobItem.event_id)
    query = select(outcome.scalar_subquery()).where(BulkJobItem.job_id == job_id)
    outcomes = session.scalars(query.order_by(BulkJobItem.ordinal).limit(2000))
    return Counter(filter(None, outcomes)).most_common()


def close_resolved_jobs(session: Session, tenant_id: bytes) -> None:
    """Close the stopped jobs whose remaining events have all left the quarantine in other ways."""
    stopped = select(BulkJob.job_id).where(*_needs_attention(tenant_id))
    for job_id in session.scalars(stopped.order_by(BulkJob.job_id)).all():
        if session.scalar(_select_quarantined(job_id).limit(1)) is None:
            _drop_remaining(session, job_id)


def prune_jobs(session: Session) -> int:
    """Delete a batch of jobs that are past JOB_RETENTION, and return how many there were."""
    is_old = BulkJob.finished_at < database_now(session) - JOB_RETENTION
    ids = select(BulkJob.job_id).where(is_old, not_suspended(BulkJob))
    batch = ids.order_by(BulkJob.finished_at).limit(PRUNE_BATCH_SIZE)
    return prune_by_id(session, batch, BulkJobItem, BulkJob)


def _select_quarantined(job_id: bytes) -> Select[int]:
    return (
        select(BulkJobItem.ordinal)
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .join_from(BulkJobItem, EventFailure, EventFailure.event_id == BulkJobItem.event_id)
        .where(BulkJobItem.job_id == job_id, EventFailure.quarantined_at.is_not(None))
    )


def _needs_attention(tenant_id: bytes) -> tuple[Any, ...]:
    return BulkJob.tenant_id == tenant_id, BulkJob.needs_attention == true()


def _drop_remaining(session: Session, job_id: bytes, **values: Any) -> None:
    session.execute(delete(BulkJobItem).where(BulkJobItem.job_id == job_id))
    session.execute(
        update(BulkJob).where(BulkJob.job_id == job_id).values(needs_attention=False, **values)
    )
