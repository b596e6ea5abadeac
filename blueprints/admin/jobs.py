"""Endpoints to read and cancel bulk jobs on quarantined events.

The endpoints that start these jobs are in `blueprints.admin.quarantine`.
"""

from __future__ import annotations

from dataclasses import asdict
from typing import Any, Literal

from pydantic import Field

from blueprints.admin.blueprint import admin, any_permission, current_admin
from blueprints.api import schemas
from blueprints.api.call import Affects, ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint
from blueprints.api.fields import EmptyRequest, ResponseModel
from blueprints.api.schemas import TimestampText
from restante.inbox.envelope import format_timestamp
from restante.permissions.roles import Permission
from restante.quarantine import jobs
from restante.quarantine.amend import PatchPreview
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.transaction import Session

TAG = "Quarantine"


class JobActor(ResponseModel):
    """The actor that started the job."""

    kind: str
    id: str | None


class MergePatchPreview(ResponseModel):
    """A preview of a merge patch's effect on the first payloads."""

    looked_at: int
    fits: int
    no_object: int = Field(description="They are no JSON objects.")
    unchanged: int = Field(description="It would leave them as they are.")
    too_large: int = Field(description="It would make them larger than a payload may be.")
    first_event_id: str | None = Field(description="One that it fits.")


class Job(ResponseModel):
    """A bulk job, or a dry run, which has no ID. All counts are numbers of events."""

    job_id: str | None
    action: Literal["redrive", "discard", "amend"]
    state: Literal["dry_run", "running", "completed", "cancelled"]
    reason: str | None
    matched: int = Field(
        description="How many were meant. A filter of a redrive means none whose work went on in another "
        "event (`superseded_by`)."
    )
    later_settled: int = Field(
        description="Of these: later events of their ordering key are settled; needs `force`."
    )
    beyond_dedup_horizon: int = Field(
        description="Of these: more than 10,000 events came after them, so that their agent may have "
        "forgotten that it worked them; needs `force`."
    )
    assigned: int | None = Field(
        description="Of these, of a dry run that amends: they belong to assignments, and are left out; "
        "redrive them or reassign the assignments."
    )
    removed: int | None = Field(
        description="Of those matched, of a dry run but for discards: their agents are removed, so nobody "
        "would claim them; they are left out, of the counts before too. Discard them."
    )
    capped: bool = Field(description="There are more; ask again for those.")
    total: int = Field(description="How many go.")
    done: int
    skipped: int = Field(
        description="By then they had left quarantine, had gone on in another event, needed `force` or had "
        "lost their agent; or are `unpatched`."
    )
    unpatched: int = Field(
        description="Of these: a merge patch did not fit them, or would have left them as they were."
    )
    patch_fit: MergePatchPreview | None = Field(description="Of a dry run with `merge_patch`.")
    canary: bool = Field(description="One goes first, the rest once that one is completed.")
    canary_event_id: str | None = Field(description="Which one went first.")
    stopped_because: Literal["canary_failed", "canary_late"] | None = Field(
        description="Why the rest stayed in quarantine: the first one failed once more, or was not "
        "completed within ten minutes."
    )
    actor: JobActor | None
    created_at: TimestampText | None
    finished_at: TimestampText | None


JOB_EXAMPLE: dict[str, Any] = {
    "job_id": "job_0198c5b27c3d7e408f1a2b3c4d5e6f71",
    "action": "redrive",
    "state": "running",
    "reason": "The schema has the currency now.",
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


def _serialize_patch_fit(fit: PatchPreview) -> dict[str, Any]:
    fields = asdict(fit)
    first_event_id = fields.pop("first")
    del fields["left_out"]
    return {**fields, "first_event_id": first_event_id and encode_id(Prefix.EVENT, first_event_id)}


@Endpoint(
    method="GET",
    access=any_permission(
        Permission.QUARANTINE_READ, Permission.EVENTS_REDRIVE, Permission.EVENTS_DISCARD
    ),
    tag=TAG,
    summary="Read a job",
    description="How far it is. It is kept for 30 days after its end.",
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
    access=any_permission(Permission.EVENTS_REDRIVE, Permission.EVENTS_DISCARD),
    tag=TAG,
    summary="Cancel a job",
    description="No further event of it goes; what is done stays. Of a job that has ended nothing changes.",
    body=EmptyRequest,
    body_optional=True,
    examples={"plain": {}},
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
