"""The endpoint that republishes an expired event."""

from __future__ import annotations

from dataclasses import asdict

from pydantic import Field

from blueprints.admin.blueprint import admin, any_permission, current_admin
from blueprints.api import schemas
from blueprints.api.call import Affects, ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint, idempotent
from blueprints.api.fields import Reason, RequestModel, ResponseModel
from restante.errors import IdempotencyInFlight, IdempotencyKeyReused, RepublishRefused
from restante.permissions.roles import Permission
from restante.quarantine.republish import republish
from restante.storage.ids import Prefix, decode_id
from restante.storage.transaction import Session


class RepublishRequest(RequestModel):
    """The reason for publishing the event again."""

    reason: Reason = Field(description="Why you are republishing the event.")


class RepublishResponse(ResponseModel):
    """The new event."""

    event_id: str
    recipient_id: str
    corrects: str = Field(description="The ID of the expired event.")


@Endpoint(
    method="POST",
    access=any_permission(Permission.EVENTS_REDRIVE),
    tag="Publishing",
    summary="Republish an expired event",
    description="Publishes a copy of an event that was still pending when the retention period "
    "ended. The copy has the same recipient, type and payload. You are its producer, and its "
    "`corrects` field is the ID of the expired event. It keeps `expires_at` only if that time is "
    "still in the future. Each event can be republished once.",
    body=RepublishRequest,
    examples={"basic": {"reason": "The agent is back after six weeks."}},
    response=RepublishResponse,
    response_examples={
        "republished": {
            "event_id": schemas.OTHER_EVENT_ID,
            "recipient_id": schemas.AGENT_ID,
            "corrects": schemas.EVENT_ID,
        }
    },
    status=201,
    problems=(RepublishRefused, IdempotencyKeyReused, IdempotencyInFlight),
    idempotent=True,
).route(admin, "/events/<event_id>/republish", changes=Affects.EVENTS)
def republish_event(session: Session, call: ApiRequest) -> ApiResponse:
    """Republish an event."""
    event_id = decode_id(Prefix.EVENT, call.path["event_id"])
    return idempotent(
        session,
        call,
        lambda: asdict(republish(session, current_admin(call), event_id, reason=call.body.reason)),
        render=lambda content: content,
    )
