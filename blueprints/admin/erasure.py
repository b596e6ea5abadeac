"""Endpoints that permanently erase an event's content or a removed agent's data."""

from __future__ import annotations

from typing import Literal

from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.admin.blueprint import admin, any_permission
from blueprints.admin.jobs import JOB_EXAMPLE, BulkJob, describe_job
from blueprints.api_common import schemas
from blueprints.api_common.call import ApiRequest
from blueprints.api_common.endpoint import Router
from blueprints.api_common.fields import Reason, RequestModel
from blueprints.api_common.idempotency import run_once
from blueprints.api_common.responses import ResponseModel
from restante.bulk.jobs import read_job
from restante.erasure import agents, events
from restante.ids import Prefix, decode_id
from restante.permissions.roles import Permission

router = Router(admin, tag="Publishing", access=any_permission(Permission.DATA_ERASE))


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


@router.post(
    "/events/<event_id>/erase",
    summary="Erase an event",
    description="Permanently deletes an event's payload, result, progress, error texts, "
    "correlation ID and ordering key, with their copies in corrections, questions, delivery reports, "
    "assignments and A2A tasks. An event that is not final is cancelled, even if it is claimed. "
    "IDs, names and audit entries stay. You can safely repeat the request.",
    examples={"basic": _EXAMPLE},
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
    tag="Agents",
    summary="Erase a removed agent",
    description="Starts a job that erases every event that the agent received or published, and "
    "deletes its memory, room posts, schedules and description. If that job is already running, "
    "it is returned. An agent that has not been removed returns 422.",
    examples={"basic": _EXAMPLE},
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
    idempotent=True,
)
def erase_agent(session: Session, call: ApiRequest, agent_id: str, body: EraseRequest) -> BulkJob:
    """Start a job that erases a removed agent's data."""

    def start() -> str:
        return agents.start_agent_erasure(session, call.admin, agent_id, body.reason).hex()

    job_id = bytes.fromhex(run_once(session, call, start))
    return describe_job(read_job(session, call.admin, job_id))
