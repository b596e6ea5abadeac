"""Administration of single events."""

from __future__ import annotations

from dataclasses import asdict

from pydantic import Field

from blueprints.admin.blueprint import admin, administrator, having
from blueprints.admin.jobs import TAG
from blueprints.api import schemas
from blueprints.api.call import Affects, Call, Reply
from blueprints.api.endpoint import Endpoint, once
from blueprints.api.fields import Answer, Body, Reason
from restante.errors import IdempotencyInFlight, IdempotencyKeyReused, RepublishRefused
from restante.permissions.roles import Right
from restante.quarantine.republish import republish
from restante.storage.ids import Prefix, decode_id
from restante.storage.transaction import Session


class RepublishBody(Body):
    """Why the event is published again."""

    reason: Reason


class RepublishedEvent(Answer):
    """The new event."""

    event_id: str
    recipient_id: str
    corrects: str = Field(description="The expired event.")


@Endpoint(
    method="POST",
    access=having(Right.EVENTS_REDRIVE),
    tag=TAG,
    summary="Republish an event that expired through retention",
    description="Publishes a new event with the same recipient, type and payload. Its `corrects` names "
    "the expired event, and the caller is its producer. Each event can be republished once. "
    "`expires_at` is kept if it is still in the future. Otherwise, the new event has no deadline.",
    body=RepublishBody,
    examples={"plain": {"reason": "The agent is back after six weeks."}},
    answer=RepublishedEvent,
    answer_examples={
        "republished": {
            "event_id": schemas.OTHER_EVENT_ID,
            "recipient_id": schemas.AGENT_ID,
            "corrects": schemas.EVENT_ID,
        }
    },
    status=201,
    problems=(RepublishRefused, IdempotencyKeyReused, IdempotencyInFlight),
    creates=True,
).route(admin, "/events/<event_id>/republish", changes=Affects.EVENTS)
def republish_event(session: Session, call: Call) -> Reply:
    """Republish an event."""
    event_id = decode_id(Prefix.EVENT, call.path["event_id"])
    return once(
        session,
        call,
        lambda: asdict(republish(session, administrator(call), event_id, reason=call.body.reason)),
        render=lambda made: made,
    )
