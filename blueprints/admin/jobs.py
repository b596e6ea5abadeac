"""Endpoints to read and cancel bulk jobs.

The endpoints that start these jobs are in `quarantine`, `events` and `erasure`.
"""

from __future__ import annotations

from dataclasses import asdict
from typing import Any, Literal

from pydantic import Field

from blueprints.admin.blueprint import admin, any_permission, current_admin
from blueprints.api import schemas
from blueprints.api.call import Affects, ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint, idempotent
from blueprints.api.fields import EmptyRequest, ResponseModel
from blueprints.api.schemas import TimestampText
from restante.permissions.roles import Permission
from restante.quarantine import jobs
from restante.quarantine.amend import PatchPreview
from restante.storage.clock import format_timestamp
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.transaction import Session

TAG = "Jobs"
DRY_RUN_DESCRIPTION = "The counts from a dry run. Nothing was changed."


class JobActor(ResponseModel):
    """The actor that started the job."""

    kind: str
    id: str | None


class MergePatchPreview(ResponseModel):
    """The effect of a merge patch on a sample of the selected events."""

    looked_at: int = Field(description="The number of events in the sample.")
    fits: int = Field(description="The number of payloads that the patch would change.")
    no_object: int = Field(description="The number of payloads that are not JSON objects.")
    unchanged: int = Field(description="The number of payloads that the patch would not change.")
    too_large: int = Field(description="The number of payloads that would exceed the size limit.")
    first_event_id: str | None = Field(
        description="The ID of the first event that the patch would change."
    )


class Job(ResponseModel):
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
    assigned: int | None = Field(
        description="The number of matched events that cannot be amended because they belong to "
        "assignments. Redrive them unchanged, or reassign the assignments. Set only in a dry run "
        "that amends events."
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
        "left quarantine, was superseded, requires `force`, belongs to a removed agent or could "
        "not be patched. A `cancel` job skips events that are no longer pending or scheduled."
    )
    unpatched: int = Field(
        description="The number of events that were skipped because the merge patch could not be "
        "applied or changed nothing."
    )
    patch_fit: MergePatchPreview | None = Field(
        description="The preview of the patch. Set only in a dry run with `merge_patch`."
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
    actor: JobActor | None
    created_at: TimestampText | None
    finished_at: TimestampText | None


JOB_EXAMPLE: dict[str, Any] = {
    "job_id": "job_0198c5b27c3d7e408f1a2b3c4d5e6f71",
    "action": "redrive",
    "agent_id": None,
    "state": "running",
    "reason": "The consumer now handles a missing currency.",
    "matched": 4783,
    "later_settled": 12,
    "beyond_dedup_horizon": 0,
    "assigned": None,
    "removed": None,
    "capped": False,
    "total": 4771,
    "done": 1200,
    "skipped": 0,
    "unpatched": 0,
    "patch_fit": None,
    "canary": False,
    "canary_event_id": None,
    "stopped_because": None,
    "actor": {"kind": "service", "id": schemas.SERVICE_ID},
    "created_at": schemas.CREATED_AT,
    "finished_at": None,
}
DRY_RUN_EXAMPLE = {
    **JOB_EXAMPLE,
    "job_id": None,
    "state": "dry_run",
    "removed": 0,
    "done": 0,
    "actor": None,
    "created_at": None,
}
PATCH_DRY_RUN_EXAMPLE = {
    **DRY_RUN_EXAMPLE,
    "action": "amend",
    "assigned": 0,
    "patch_fit": {
        "looked_at": 100,
        "fits": 97,
        "no_object": 0,
        "unchanged": 3,
        "too_large": 0,
        "first_event_id": schemas.EVENT_ID,
    },
}


def serialize_job(job: jobs.TriageJob) -> dict[str, Any]:
    """Serialize a job or a dry run."""
    return {
        "job_id": None if job.job_id is None else encode_id(Prefix.JOB, job.job_id),
        "action": job.action,
        "agent_id": job.agent_public_id,
        "state": job.state or "dry_run",
        "reason": job.reason or None,
        "matched": job.matched,
        "later_settled": job.later_settled,
        "beyond_dedup_horizon": job.beyond_dedup_horizon,
        "assigned": job.assigned,
        "removed": job.removed,
        "capped": job.capped,
        "total": job.total,
        "done": job.done,
        "skipped": job.skipped,
        "unpatched": job.unpatched,
        "patch_fit": None if job.fit is None else _serialize_patch_fit(job.fit),
        "canary": job.canary,
        "canary_event_id": job.canary_event_id,
        "stopped_because": job.stop_reason,
        "actor": job.actor_kind and {"kind": job.actor_kind, "id": job.actor_id},
        "created_at": format_timestamp(job.created_at),
        "finished_at": format_timestamp(job.finished_at),
    }


def start_or_preview_job(
    session: Session, call: ApiRequest, job_request: jobs.TriageRequest
) -> ApiResponse:
    """Start the job, or only count for a dry run. A retry with the same key returns the same job."""
    caller = current_admin(call)
    if call.body.dry_run:
        return ApiResponse(serialize_job(jobs.preview_job(session, caller, job_request)))
    return idempotent(
        session,
        call,
        lambda: jobs.start_job(session, caller, job_request).hex(),
        render=lambda job_id: serialize_job(jobs.read_job(session, caller, bytes.fromhex(job_id))),
        status=202,
    )


def _serialize_patch_fit(fit: PatchPreview) -> dict[str, Any]:
    fields = asdict(fit)
    first_event_id = fields.pop("first")
    del fields["left_out"]
    return {**fields, "first_event_id": first_event_id and encode_id(Prefix.EVENT, first_event_id)}


@Endpoint(
    method="GET",
    access=any_permission(Permission.QUARANTINE_READ, *jobs.REQUIRED_PERMISSIONS.values()),
    tag=TAG,
    summary="Get a job",
    description="Returns the progress of a job. You need `tenant:quarantine:read`, or the scope "
    "that starts such a job. Jobs are kept for 30 days after they finish.",
    response=Job,
    response_examples={"running": JOB_EXAMPLE},
).route(admin, "/jobs/<job_id>")
def get_job(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a job's progress."""
    return ApiResponse(
        serialize_job(jobs.read_job(session, current_admin(call), _parse_job_id(call)))
    )


@Endpoint(
    method="POST",
    access=any_permission(*jobs.REQUIRED_PERMISSIONS.values()),
    tag=TAG,
    summary="Cancel a job",
    description="Stops a running job. Processed events are not rolled back, and the remaining "
    "events stay as they are. You need the scope that starts such a job. The request has no effect "
    "on a finished job.",
    body=EmptyRequest,
    body_optional=True,
    examples={"basic": {}},
    response=Job,
    response_examples={
        "cancelled": {**JOB_EXAMPLE, "state": "cancelled", "finished_at": schemas.LATER},
    },
).route(admin, "/jobs/<job_id>/cancel", changes=Affects.QUARANTINE)
def cancel_job(session: Session, call: ApiRequest) -> ApiResponse:
    """Stop a job. Events that it has already processed stay as they are."""
    return ApiResponse(
        serialize_job(jobs.cancel_job(session, current_admin(call), _parse_job_id(call)))
    )


def _parse_job_id(call: ApiRequest) -> bytes | None:
    return decode_id(Prefix.JOB, call.path["job_id"])
