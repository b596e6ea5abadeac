"""Response schemas that several endpoints share, and example values for the OpenAPI document."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import ConfigDict, Field

from blueprints.api.fields import ResponseModel

Status = Literal[
    "scheduled", "pending", "claimed", "completed", "quarantined", "cancelled", "expired"
]
TimestampText = Annotated[
    str,
    Field(
        pattern=r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z$",
        description="RFC 3339, UTC, six decimals.",
    ),
]
LastProgress = Annotated[
    dict[str, Any] | None,
    Field(description="The last `progress` sent with a renewal, in any attempt; null if none."),
]

StoredResult = Annotated[
    Any, Field(description="The JSON value that the ack carried, or null if it had none.")
]


class Producer(ResponseModel):
    """The publisher of an event, as recorded by the server."""

    kind: Literal["agent", "service", "server", "operator"]
    id: str
    name: str
    signed: bool


class Event(ResponseModel):
    """An immutable message in one inbox, with its current status."""

    event_id: str
    sequence_number: int | None = Field(
        description="Its place in the inbox; null while it is scheduled."
    )
    status: Status
    attempts: int
    max_attempts: int
    ordering_sequence: int | None
    available_at: TimestampText
    not_before: TimestampText | None
    expires_at: TimestampText | None
    redriven: bool
    project: str
    type: str
    priority: int
    correlation_id: str | None
    causation_id: str | None
    reply_to: str | None
    ordering_key: str | None
    producer: Producer
    created_at: TimestampText
    corrects: str | None
    traceparent: str | None
    payload: dict[str, Any] | None = Field(
        description="As it was received, byte for byte; null once the event is completed, and in pages of "
        "quarantined ones."
    )


class LastError(ResponseModel):
    """The last failed attempt."""

    code: str
    message: str
    outcome: Literal["none", "unknown", "failed"]
    at: TimestampText
    attempt: int
    quarantine_reason: str | None


class ClaimedEvent(Event):
    """An event that the caller has claimed, with its lease."""

    claim_generation: int = Field(description="To be named by ack, release, reject and renew.")
    fence: int | None = Field(description="Grows with every claim in the event's ordering key.")
    claim_expires_at: TimestampText
    lease_remaining_ms: int
    progress: LastProgress


class Problem(ResponseModel):
    """An error in the format of RFC 9457. `type` is the path of a page that explains it."""

    model_config = ConfigDict(extra="allow")

    type: str
    title: str
    status: int
    detail: str


# Fictitious values that the examples in the OpenAPI document share.

AGENT_ID = "agt_0198c5a1f3de7c51a0b2c4d6e8f01234"
WORKER_ID = "agt_0198c5a1f3e17b02b1c3d5e7f9012345"
SERVICE_ID = "svc_0198c5a1f3e47a1392a4b6c8dae1f356"
KEY_ID = "key_0198c5a1f3ea7d35a5b7c9dbed01f468"
CALLBACK_ID = "cb_0198c5a1f3f67d4082a4b6c8dae1f359"
EVENT_ID = "evt_0198c5b27c3d7e408f1a2b3c4d5e6f70"
OTHER_EVENT_ID = "evt_0198c5b27c417d518e0b1c2d3e4f5061"
EPOCH = "0198c5a1f3e87c2493b5d7f9012a4c6e"
CLAIM_ID = "laptop-a-7f3c1d52e9"
CREATED_AT = "2031-05-01T09:30:00.125000Z"
LATER = "2031-05-01T09:31:00.125000Z"

PAYLOAD: dict[str, Any] = {"type": "build.finished", "repository": "acme/site", "passed": True}

EVENT: dict[str, Any] = {
    "event_id": EVENT_ID,
    "sequence_number": 1045,
    "status": "pending",
    "attempts": 0,
    "max_attempts": 5,
    "ordering_sequence": 12,
    "available_at": CREATED_AT,
    "not_before": None,
    "expires_at": None,
    "redriven": False,
    "project": "main",
    "type": "build.finished",
    "priority": 0,
    "correlation_id": "release-2031-05",
    "causation_id": None,
    "reply_to": WORKER_ID,
    "ordering_key": "acme/site",
    "producer": {"kind": "service", "id": SERVICE_ID, "name": "ci", "signed": False},
    "created_at": CREATED_AT,
    "corrects": None,
    "traceparent": "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
    "payload": PAYLOAD,
}
CLAIMED_EVENT: dict[str, Any] = {
    **EVENT,
    "status": "claimed",
    "attempts": 1,
    "claim_generation": 1,
    "fence": 31,
    "claim_expires_at": LATER,
    "lease_remaining_ms": 60000,
    "progress": None,
}
STALE_PROBLEM: dict[str, Any] = {
    "type": "/problems/stale-claim",
    "title": "The claim is not the current one",
    "status": 409,
    "detail": "The claim_generation is outdated, or the lease has ended. Nothing was changed.",
    "reason": "reclaimed",
    "current_generation": 2,
}
