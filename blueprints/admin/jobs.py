"""Endpoints to read and cancel bulk jobs.

The endpoints that start these jobs are in `quarantine`, `events` and `erasure`.
"""

from __future__ import annotations

from typing import Any, Literal

from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.admin.blueprint import admin, any_permission
from blueprints.api_common import ApiRequest, ApiResponse, Router, schemas
from blueprints.api_common.idempotency import run_once
from blueprints.api_common.responses import ResponseModel, UtcTimestamp
from restante.bulk import jobs
from restante.ids import Prefix, decode_id
from restante.models.bulk import BulkJob as BulkJobModel
from restante.permissions.roles import Permission

router = Router(admin, tag="Bulk jobs")


DRY_RUN_DESCRIPTION = "The counts from a dry run. Nothing was changed."


class BulkJobActor(ResponseModel):
    """The actor that started the job."""

    kind: str
    id: str | None


class BulkJob(ResponseModel):
    """A bulk action on events, or the result of a dry run."""

    job_id: str | None = Field(description="The job's ID. Null for a dry run.")
    action: Literal["redrive", "discard", "amend", "cancel", "erase"]
    agent_id: str | None = Field(description="The agent that an `erase` job erases.")
    state: Literal["dry_run", "running", "completed", "cancelled"]
    reason: str | None
    matched: int = Field(
        description="The number of selected events. A redrive filter never selects events that "
        "have `superseded_by` set."
    )
    later_settled: int = Field(
        description="The number of matched events that would run out of order, because later "
        "events with the same ordering key are already settled. Redriving them requires `force`."
    )
    beyond_dedup_horizon: int = Field(
        description="The number of matched events that are followed by more than 10,000 newer "
        "events. The agent may no longer recognize them as duplicates, so redriving them "
        "requires `force`."
    )
    removed: int | None = Field(
        description="The number of matched events whose agents were removed. These events can "
        "only be discarded, and the other counts omit them. Set only in a dry run of a redrive "
        "or an amendment."
    )
    capped: bool = Field(
        description="Whether more events match than one job can process. Start another job for "
        "the rest."
    )
    total: int = Field(
        description="The number of events that the job will process. For `erase`, it grows as the "
        "job finds events that the agent published."
    )
    done: int = Field(description="The number of events processed so far.")
    skipped: int = Field(
        description="The number of events that the job skipped. An event is skipped if it has "
        "left quarantine, was superseded, requires `force` or belongs to a removed agent. "
        "A `cancel` job skips events that are no longer pending or scheduled."
    )
    canary: bool = Field(
        description="Whether the job waits for one test event to complete before it continues."
    )
    canary_event_id: str | None = Field(description="The ID of the test event.")
    stopped_because: Literal["canary_failed", "canary_late"] | None = Field(
        description="Why the job stopped early: the test event failed again, was cancelled, expired "
        "or lost its agent (`canary_failed`), or it was not completed within 10 minutes of being "
        "claimed (`canary_late`)."
    )
    actor: BulkJobActor | None
    created_at: UtcTimestamp | None
    finished_at: UtcTimestamp | None


JOB_EXAMPLE: dict[str, Any] = {
    "job_id": "job_0198c5b27c3d7e408f1a2b3c4d5e6f71",
    "action": "redrive",
    "agent_id": None,
    "state": "running",
    "reason": "The consumer now handles a missing currency.",
    "matched": 4783,
    "later_settled": 12,
    "beyond_dedup_horizon": 0,
    "removed": None,
    "capped": False,
    "total": 4771,
    "done": 1200,
    "skipped": 0,
    "canary": False,
    "canary_event_id": None,
    "stopped_because": None,
    "actor": {"kind": "service", "id": schemas.SERVICE_ID},
    "created_at": schemas.CREATED_AT,
    "finished_at": None,
}
_DRY_RUN: dict[str, Any] = {
    **dict.fromkeys(("job_id", "agent_id", "actor", "created_at", "finished_at")),
    **dict.fromkeys(("canary_event_id", "stopped_because")),
    "state": "dry_run",
    "done": 0,
    "skipped": 0,
    "canary": False,
}
DRY_RUN_EXAMPLE = {**JOB_EXAMPLE, **_DRY_RUN, "removed": 0}


def describe_job(job: BulkJobModel) -> BulkJob:
    """Build the response for a job."""
    return BulkJob.of(
        job,
        job_id=job.public_id,
        agent_id=job.agent_public_id,
        removed=None,
        reason=job.reason or None,
        stopped_because=job.stop_reason,
        actor=BulkJobActor(kind=job.actor_kind, id=job.actor_id),
    )


def start_or_preview_job(
    session: Session, call: ApiRequest, job_request: jobs.BulkRequest, *, dry_run: bool
) -> ApiResponse[BulkJob]:
    """Start the job, or only count for a dry run. A retry with the same key returns the same job."""
    if dry_run:
        preview = jobs.preview_job(session, call.admin, job_request)
        action, reason = job_request.action, job_request.reason or None
        return ApiResponse(BulkJob.of(preview, action=action, reason=reason, **_DRY_RUN).to_dict())
    job_id = run_once(session, call, lambda: jobs.start_job(session, call.admin, job_request).hex())
    job = jobs.read_job(session, call.admin, bytes.fromhex(job_id))
    return ApiResponse(describe_job(job).to_dict(), 202)


@router.get(
    "/jobs/<job_id>",
    access=any_permission(Permission.QUARANTINE_READ, *jobs.REQUIRED_PERMISSIONS.values()),
    summary="Get a job",
    description="Returns the progress of a job. You need `tenant:quarantine:read`, or the scope "
    "that starts such a job. Jobs are kept for 30 days after they finish.",
    response_examples={"running": JOB_EXAMPLE},
)
def get_job(session: Session, call: ApiRequest, job_id: str) -> BulkJob:
    """Return a job's progress."""
    return describe_job(jobs.read_job(session, call.admin, decode_id(Prefix.JOB, job_id)))


@router.post(
    "/jobs/<job_id>/cancel",
    access=any_permission(*jobs.REQUIRED_PERMISSIONS.values()),
    summary="Cancel a job",
    description="Stops a running job. Processed events are not rolled back, and the remaining "
    "events stay as they are. You need the scope that starts such a job. The request has no effect "
    "on a finished job.",
    empty_body=True,
    examples={"basic": {}},
    response_examples={
        "cancelled": {**JOB_EXAMPLE, "state": "cancelled", "finished_at": schemas.LATER},
    },
)
def cancel_job(session: Session, call: ApiRequest, job_id: str) -> BulkJob:
    """Stop a job. Events that it has already processed stay as they are."""
    return describe_job(jobs.cancel_job(session, call.admin, decode_id(Prefix.JOB, job_id)))
