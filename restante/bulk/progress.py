"""Report which quarantined events the running bulk jobs have yet to process, by cause."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import desc, func, literal, select, union_all
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.bulk.jobs import QUARANTINE_ACTIONS
from restante.inbox.reading.event_filter import EventFilter
from restante.models.bulk import BulkJob, BulkJobItem
from restante.models.inbox import EventFailure
from restante.models.types import AnySelect
from restante.permissions.roles import Permission
from restante.quarantine.causes import CauseCount
from restante.quarantine.selection import (
    EVENT_TYPE,
    build_failure_conditions,
    was_quarantined_by,
)
from restante.storage.clock import database_now

MAX_JOBS = 20
"""The maximum number of jobs to report."""
SCAN_LIMIT = 2_000
"""The maximum number of remaining events to scan for each job."""


@dataclass(frozen=True, slots=True)
class JobProgress:
    """A running job and its remaining events.

    Attributes:
        remaining: The matching events by cause, largest count first.
        truncated: The job has more than SCAN_LIMIT events left.
    """

    job: BulkJob
    remaining: tuple[CauseCount, ...]
    truncated: bool

    @property
    def remaining_count(self) -> int:
        """The number of remaining events of all causes."""
        return sum(item.count for item in self.remaining)

    def count_for_cause(self, failure_signature: str) -> int:
        """Return the number of remaining events of one cause."""
        return sum(
            item.count for item in self.remaining if item.failure_signature == failure_signature
        )


def list_job_progress(
    session: Session,
    admin: AdminCaller,
    target: EventFilter | Sequence[bytes | None] | None = None,
    *,
    job_id: bytes | None = None,
) -> list[JobProgress]:
    """Return the progress of the tenant's running jobs, newest first.

    Events that left the quarantine after the job was created are not counted, even if they have
    failed again, because the job will skip them.

    `target` is a filter or event ids that restrict which events are counted. Pass `job_id` to
    report only this job.
    """
    admin.require(Permission.QUARANTINE_READ)
    query = select(BulkJob).where(BulkJob.tenant_id == admin.tenant_id, BulkJob.due_at.is_not(None))
    if job_id is not None:
        query = query.where(BulkJob.job_id == job_id)
    query = query.where(BulkJob.action.in_(sorted(QUARANTINE_ACTIONS)))
    jobs = list(session.scalars(query.order_by(BulkJob.job_id.desc()).limit(MAX_JOBS)))
    causes: dict[int, list[CauseCount]] = {index: [] for index in range(len(jobs))}
    if jobs:
        now = database_now(session)
        counts = union_all(
            *(
                _select_causes(now, job, target).add_columns(literal(index).label("job"))
                for index, job in enumerate(jobs)
            )
        )
        for row in session.execute(counts.order_by(desc("count"), "failure_signature")):
            fields = row._asdict()
            causes[fields.pop("job")].append(CauseCount(**fields))
    return [
        JobProgress(job, tuple(causes[index]), job.remaining > SCAN_LIMIT)
        for index, job in enumerate(jobs)
    ]


def _select_causes(
    now: datetime, job: BulkJob, target: EventFilter | Sequence[bytes | None] | None
) -> AnySelect:
    next_items = (
        select(BulkJobItem.event_id)
        .where(BulkJobItem.job_id == job.job_id)
        .order_by(BulkJobItem.ordinal)
        .limit(SCAN_LIMIT)
        .subquery()
    )
    query = (
        select(
            EventFailure.failure_signature.label("failure_signature"),
            func.max(EVENT_TYPE).label("type"),
            func.max(EventFailure.code).label("code"),
            func.max(EventFailure.message).label("message"),
            func.count().label("count"),
            (func.count(EventFailure.message.distinct()) > 1).label("has_variants"),
        )
        .join(next_items, next_items.c.event_id == EventFailure.event_id)
        .where(was_quarantined_by(job.created_at, now))
        .group_by(EventFailure.failure_signature)
    )
    if isinstance(target, EventFilter):
        query = query.where(*build_failure_conditions(target))
    elif target is not None:
        query = query.where(EventFailure.event_id.in_([item for item in target if item]))
    return query
