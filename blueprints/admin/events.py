"""Endpoints that republish, cancel and erase events, and that erase a removed agent's data."""

from __future__ import annotations

from dataclasses import asdict
from typing import Literal

from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.admin import jobs
from blueprints.admin.blueprint import admin, any_permission
from blueprints.admin.event_filters import declare_filters, read_filter
from blueprints.api_common import ApiRequest, ApiResponse, Router, schemas
from blueprints.api_common.endpoint import run_as_caller
from blueprints.api_common.fields import Reason, RequestModel
from blueprints.api_common.idempotency import run_once
from blueprints.api_common.responses import ResponseModel
from restante.accounts.names import NO_REASON
from restante.bulk.jobs import BulkRequest, read_job
from restante.bulk.waiting_events import select_waiting
from restante.erasure import agents, events
from restante.errors import RepublishRefused
from restante.ids import Prefix, decode_id
from restante.inbox.reading.event_filter import CANCEL_FILTERS
from restante.models.bulk import BulkAction
from restante.permissions.roles import Permission
from restante.quarantine.republish import republish
from restante_server.extensions import app_state, run_transaction

router = Router(admin, tag="Publishing")
_ERASE_EXAMPLE = {"reason": "Erasure request 4711."}


class RepublishRequest(RequestModel):
    """The reason for publishing the event again."""

    reason: Reason = Field(description="Why you are republishing the event.")


class RepublishResponse(ResponseModel):
    """The new event."""

    event_id: str
    recipient_id: str
    corrects: str = Field(description="The ID of the expired event.")


@router.post(
    "/events/<event_id>/republish",
    access=any_permission(Permission.EVENTS_REDRIVE),
    summary="Republish an expired event",
    description="Publishes a copy of an event that was still pending when the retention period "
    "ended. The copy has the same recipient, type and payload. You are its sender, and its "
    "`corrects` field is the ID of the expired event. It keeps `expires_at` only if that time is "
    "still in the future. Each event can be republished once.",
    examples={"basic": {"reason": "The agent is back after six weeks."}},
    response_examples={
        "republished": {
            "event_id": schemas.OTHER_EVENT_ID,
            "recipient_id": schemas.AGENT_ID,
            "corrects": schemas.EVENT_ID,
        }
    },
    status=201,
    problems=(RepublishRefused,),
    idempotent=True,
)
def republish_event(
    session: Session, call: ApiRequest, event_id: str, body: RepublishRequest
) -> RepublishResponse:
    """Republish an event."""
    raw_id = decode_id(Prefix.EVENT, event_id)
    fields = run_once(
        session, call, lambda: asdict(republish(session, call.admin, raw_id, reason=body.reason))
    )
    return RepublishResponse(**fields)


class CancelFilter(declare_filters(CANCEL_FILTERS), RequestModel):  # type: ignore[misc]  # generated base
    """The events to cancel. Give at least one field. An event must match all that are given."""


class BulkCancelRequest(RequestModel):
    """The events to cancel, and the reason."""

    filter: CancelFilter = Field(description="Selects the events. It must not be empty.")
    reason: Reason | None = Field(
        None, description="The reason, which senders see in their receipts."
    )
    dry_run: bool = Field(False, description="Count the events without changing anything.")


_CANCEL_REASON = "A faulty release published these."
_CANCEL_FIELDS = {
    "action": "cancel",
    "reason": _CANCEL_REASON,
    "removed": None,
    "later_settled": 0,
    "total": jobs.JOB_EXAMPLE["matched"],
}


@router.post(
    "/events/cancel",
    access=any_permission(Permission.EVENTS_CANCEL),
    summary="Cancel events in bulk",
    description="Starts a job that cancels the pending and scheduled events that match the filter "
    "now. Claimed and quarantined events are not affected, and neither are events that are "
    "published later. Set `dry_run` to count the events first.",
    examples={
        "by sender": {"filter": {"sender": "build-server"}, "reason": _CANCEL_REASON},
        "dry_run": {"filter": {"project": "main", "type": "build.finished"}, "dry_run": True},
    },
    response_examples={
        "started": {**jobs.JOB_EXAMPLE, **_CANCEL_FIELDS},
        "dry_run": {**jobs.DRY_RUN_EXAMPLE, **_CANCEL_FIELDS},
    },
    status=202,
    other_statuses={200: (jobs.DRY_RUN_DESCRIPTION, "dry_run")},
    idempotent=True,
)
def cancel_events(call: ApiRequest, body: BulkCancelRequest) -> ApiResponse[jobs.BulkJob]:
    """Start a job that cancels pending and scheduled events."""
    filters = run_transaction(
        lambda session: read_filter(session, call.admin.tenant_id, CANCEL_FILTERS, body.filter)
    )
    chosen = select_waiting(app_state().database, call.admin, filters)
    request = BulkRequest(action=BulkAction.CANCEL, chosen=chosen, reason=body.reason or NO_REASON)
    return run_as_caller(
        call,
        lambda session: jobs.start_or_preview_job(session, call, request, dry_run=body.dry_run),
    )


class EraseRequest(RequestModel):
    """The reason for erasing."""

    reason: Reason = Field(
        NO_REASON,
        description="The reason, which stays in the audit log. Do not include the data to erase.",
    )


class ErasedEvent(ResponseModel):
    """An event whose content was erased."""

    event_id: str
    status: Literal["completed", "cancelled", "expired"]
    copies: list[str] = Field(
        description="The IDs of the other events that were erased because they held the same data."
    )


@router.post(
    "/events/<event_id>/erase",
    access=any_permission(Permission.DATA_ERASE),
    summary="Erase an event",
    description="Permanently deletes an event's payload, result, progress, steps, error texts, "
    "correlation ID and ordering key, with their copies in corrections, questions, delivery reports, "
    "assignments and A2A tasks. An event that is not final is cancelled, even if it is claimed. "
    "IDs, names and audit entries stay. You can safely repeat the request.",
    examples={"basic": _ERASE_EXAMPLE},
    response_examples={
        "erased": {"event_id": schemas.EVENT_ID, "status": "cancelled", "copies": []}
    },
)
def erase_event(
    session: Session, call: ApiRequest, event_id: str, body: EraseRequest
) -> ErasedEvent:
    """Erase an event."""
    raw_id = decode_id(Prefix.EVENT, event_id)
    return ErasedEvent.of(events.erase_event(session, call.admin, raw_id, body.reason))


@router.post(
    "/agents/<agent_id>/erase",
    access=any_permission(Permission.DATA_ERASE),
    tag="Agents",
    summary="Erase a removed agent",
    description="Starts a job that erases every event that the agent received or published, and "
    "deletes its memory, room posts, schedules and description. If that job is already running, "
    "it is returned. An agent that has not been removed returns 422.",
    examples={"basic": _ERASE_EXAMPLE},
    response_examples={
        "started": {
            **jobs.JOB_EXAMPLE,
            **_ERASE_EXAMPLE,
            "action": "erase",
            "agent_id": schemas.AGENT_ID,
            "later_settled": 0,
            "total": jobs.JOB_EXAMPLE["matched"],
            "done": 0,
        }
    },
    status=202,
    idempotent=True,
)
def erase_agent(
    session: Session, call: ApiRequest, agent_id: str, body: EraseRequest
) -> jobs.BulkJob:
    """Start a job that erases a removed agent's data."""

    def start() -> str:
        return agents.start_agent_erasure(session, call.admin, agent_id, body.reason).hex()

    job_id = bytes.fromhex(run_once(session, call, start))
    return jobs.describe_job(read_job(session, call.admin, job_id))
