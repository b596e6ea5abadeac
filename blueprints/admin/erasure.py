"""Endpoints that permanently erase an event's content or a removed agent's data."""

from __future__ import annotations

from dataclasses import asdict
from typing import Literal

from pydantic import Field

from blueprints.admin.blueprint import admin, any_permission, current_admin
from blueprints.admin.jobs import JOB_EXAMPLE, Job, serialize_job
from blueprints.api import schemas
from blueprints.api.call import Affects, ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint, idempotent
from blueprints.api.fields import Reason, RequestModel, ResponseModel
from restante.erasure import agents, events
from restante.errors import IdempotencyInFlight, IdempotencyKeyReused
from restante.permissions.roles import Permission
from restante.quarantine.jobs import read_job
from restante.storage.ids import Prefix, decode_id
from restante.storage.transaction import Session

_EXAMPLE = {"reason": "Erasure request 4711."}


class EraseRequest(RequestModel):
    """The reason for erasing."""

    reason: Reason = Field(
        description="The reason, which stays in the audit log. Do not include the data to erase."
    )


class ErasedEvent(ResponseModel):
    """An event whose content was erased."""

    event_id: str
    status: Literal["completed", "cancelled", "expired"]
    copies: list[str] = Field(
        description="The IDs of the other events that were erased because they held the same data."
    )


@Endpoint(
    method="POST",
    access=any_permission(Permission.DATA_ERASE),
    tag="Publishing",
    summary="Erase an event",
    description="Permanently deletes an event's payload, result, progress, error texts, "
    "correlation ID and ordering key, with their copies in corrections, delivery reports, "
    "assignments and A2A tasks. An event that is not final is cancelled, even if it is claimed. "
    "IDs, names and audit entries stay. You can safely repeat the request.",
    body=EraseRequest,
    examples={"basic": _EXAMPLE},
    response=ErasedEvent,
    response_examples={
        "erased": {"event_id": schemas.EVENT_ID, "status": "cancelled", "copies": []}
    },
).route(admin, "/events/<event_id>/erase", changes=Affects.ERASURE)
def erase_event(session: Session, call: ApiRequest) -> ApiResponse:
    """Erase an event."""
    event_id = decode_id(Prefix.EVENT, call.path["event_id"])
    erased = events.erase_event(session, current_admin(call), event_id, call.body.reason)
    return ApiResponse(asdict(erased))


@Endpoint(
    method="POST",
    access=any_permission(Permission.DATA_ERASE),
    tag="Agents",
    summary="Erase a removed agent",
    description="Starts a job that erases every event that the agent received or published, and "
    "deletes its memory, room posts, schedules and description. If that job is already running, "
    "it is returned. An agent that has not been removed returns 422.",
    body=EraseRequest,
    examples={"basic": _EXAMPLE},
    response=Job,
    response_examples={
        "started": {
            **JOB_EXAMPLE,
            **_EXAMPLE,
            "action": "erase",
            "agent_id": schemas.AGENT_ID,
            "later_settled": 0,
            "total": JOB_EXAMPLE["matched"],
            "done": 0,
        }
    },
    status=202,
    problems=(IdempotencyKeyReused, IdempotencyInFlight),
    idempotent=True,
).route(admin, "/agents/<agent_id>/erase", changes=Affects.ERASURE)
def erase_agent(session: Session, call: ApiRequest) -> ApiResponse:
    """Start a job that erases a removed agent's data."""
    caller, agent_id = current_admin(call), call.path["agent_id"]
    return idempotent(
        session,
        call,
        lambda: agents.start_agent_erasure(session, caller, agent_id, call.body.reason).hex(),
        render=lambda job_id: serialize_job(read_job(session, caller, bytes.fromhex(job_id))),
        status=202,
    )
