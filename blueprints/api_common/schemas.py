"""Response schemas that several endpoints share, and example values for the OpenAPI document."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import ConfigDict, Field

from blueprints.api_common.responses import ResponseModel, UtcTimestamp

Status = Literal[
    "scheduled", "pending", "claimed", "completed", "quarantined", "cancelled", "expired"
]
LastProgress = Annotated[
    dict[str, Any] | None,
    Field(description="The latest `progress` from a lease renewal in any attempt, or null."),
]

Hops = Annotated[
    int,
    Field(
        description="The length of the chain of events that led to this one: 0 without a parent, "
        "and otherwise one more than the highest parent. A redrive resets it to 0."
    ),
]

StoredResult = Annotated[
    Any, Field(description="The `result` that was sent with the ack, or null.")
]


class AnsweredBy(ResponseModel):
    """The member who answered a question in the console."""

    id: str
    email: str


StoredAnsweredBy = Annotated[
    AnsweredBy | None,
    Field(
        description="The person who answered, or null if no person did. Only the server sets this "
        "field. Check it before you trust an approval, because any agent can write any `result`."
    ),
]


class Producer(ResponseModel):
    """The publisher of an event, as recorded by the server."""

    kind: Literal["agent", "service", "source", "server", "member"] = Field(
        description="The kind of publisher. `server` marks events that Restante creates, such as "
        "delivery reports. `source` marks webhooks from providers."
    )
    id: str
    name: str
    signed: bool = Field(
        description="Whether the publish request had a valid HTTP message signature or, for a "
        "source, the provider's signature."
    )


class ScheduleOccurrence(ResponseModel):
    """The schedule that published an event."""

    schedule_id: str
    occurrence_at: UtcTimestamp = Field(
        description="The time that the cron expression gave. If the event stands for several "
        "missed occurrences, this is the earliest."
    )


class Event(ResponseModel):
    """An immutable message in one inbox, with its current status."""

    event_id: str
    sequence_number: int | None = Field(
        description="The event's position in the inbox, starting at 1. Null while the event is "
        "scheduled."
    )
    status: Status
    attempts: int = Field(
        description="The number of attempts so far. A new step, an answer and a redrive restart the count."
    )
    max_attempts: int = Field(
        description="The number of failed attempts after which the event moves to quarantine. It "
        "falls as the event approaches 100 failed attempts in all."
    )
    ordering_sequence: int | None = Field(
        description="The event's position among the events with its ordering key, or null."
    )
    available_at: UtcTimestamp = Field(
        description="When the event first became available, or when it is scheduled to."
    )
    not_before: UtcTimestamp | None = Field(
        description="When the current retry delay ends, or null if there is none."
    )
    expires_at: UtcTimestamp | None = Field(
        description="When the event expires if it is still waiting, or null."
    )
    redriven: bool = Field(description="Whether the event was redriven from quarantine.")
    question_id: str | None = Field(
        default=None, description="Present while the event waits for the answer to this question."
    )
    project: str
    type: str
    title: str | None = Field(default=None, description="Present if the sender gave a title.")
    priority: int = Field(description="From -100 to 100. Higher priorities are claimed first.")
    correlation_id: str | None = Field(description="The sender's ID for a group of related events.")
    causation_id: str | None = Field(
        description="The ID of the event or request that caused this event."
    )
    hops: Hops
    reply_to: str | None = Field(description="The ID of the agent that should receive replies.")
    ordering_key: str | None = Field(
        description="Events with the same key are processed one at a time, in order."
    )
    producer: Producer
    created_at: UtcTimestamp
    corrects: str | None = Field(
        description="The ID of the earlier event that this event corrects."
    )
    traceparent: str | None = Field(description="The W3C `traceparent` of the publish request.")
    schedule: ScheduleOccurrence | None = Field(
        default=None, description="Present if a schedule published the event."
    )
    payload: dict[str, Any] | None = Field(
        description="The JSON object exactly as it was published. Null for a completed event, "
        "and for a quarantined event when its agent reads it."
    )


class LastError(ResponseModel):
    """The last failed attempt."""

    code: str
    message: str
    outcome: Literal["none", "unknown", "failed"] = Field(
        description="The consumer's report of the attempt's side effects."
    )
    at: UtcTimestamp
    attempt: int = Field(
        description="The number of the attempt that failed, starting at 1. It is 0 for `loop`."
    )
    quarantine_reason: str | None = Field(
        description="`attempts_exhausted`, `release_loop`, `rejected` or `loop`. Null if the "
        "failure did not quarantine the event."
    )


class Answer(ResponseModel):
    """How one of an event's questions has ended."""

    event_id: str = Field(description="The ID of the question.")
    type: str = Field(description="Its event type.")
    status: Literal["completed", "quarantined", "cancelled", "expired"]
    result: Any = Field(description="The question's result, or null.")
    answered_by: AnsweredBy | None = Field(description="The person who answered, if one did.")
    question: dict[str, Any] | None = Field(description="Its payload. Null if it was erased.")
    redriven: bool = Field(description="Whether the event was redriven after this answer.")
    quarantine_reason: str | None = Field(
        default=None, description="Present if the question is quarantined, as in `last_error`."
    )


class NamedAnswer(Answer):
    """How a question with a name has ended."""

    redriven: bool = Field(
        description="Whether the event was redriven after this answer, and has saved no later step "
        "or question."
    )
    to: str = Field(description="The recipient's name or ID, as the question gave it.")
    step: str | None = Field(default=None, description="Present if the question named a step.")
    enclosing_steps: list[str] | None = Field(
        default=None, description="Present if the question named the steps around it."
    )


class ClaimedEvent(Event):
    """An event that the caller has claimed, with its lease."""

    claim_generation: int = Field(
        description="The number of this claim. Send it when you acknowledge, release, reject or "
        "renew the event."
    )
    fence: int | None = Field(
        description="A fencing token that increases with every claim in the event's ordering "
        "key. Null if the event has no ordering key."
    )
    claim_expires_at: UtcTimestamp = Field(description="When the lease expires.")
    lease_remaining_ms: int = Field(description="The time left on the lease, in milliseconds.")
    progress: LastProgress
    steps: dict[str, Any] | None = Field(
        default=None,
        description="The results of the steps that renewals have saved, by name. Present if there "
        "are any.",
    )
    answers: dict[str, NamedAnswer] | None = Field(
        default=None,
        description="The answers to the questions that had a `name`. Present if there are any.",
    )
    answer: Answer | None = Field(
        default=None, description="The latest answer. Present if the event has asked."
    )
    saved_generation: int | None = Field(
        default=None,
        description="The claim that last saved a step or asked a question. Present if one did.",
    )
    ordering_gap: int | None = Field(
        default=None,
        description="The number of events just before this one in its ordering key that were "
        "quarantined, cancelled or expired. Present if there are any.",
    )
    description: str | None = Field(
        default=None,
        description="Present with `describe`. The event as text for a language model. What others "
        "wrote is escaped, and is between two markers.",
    )


class Problem(ResponseModel):
    """An error in the format of RFC 9457. `type` is the path of a page that explains it."""

    # Errors have further fields, which a generated Go client rejects unless the schema allows them.
    model_config = ConfigDict(json_schema_extra={"additionalProperties": True})

    type: str = Field(description="The error's stable identifier, such as `/problems/stale-claim`.")
    title: str = Field(description="A short summary of the error type.")
    status: int = Field(description="The HTTP status code.")
    detail: str = Field(description="An explanation for people. The wording may change.")


# Fictitious values that the examples in the OpenAPI document share.

AGENT_ID = "agt_0198c5a1f3de7c51a0b2c4d6e8f01234"
WORKER_ID = "agt_0198c5a1f3e17b02b1c3d5e7f9012345"
SERVICE_ID = "svc_0198c5a1f3e47a1392a4b6c8dae1f356"
KEY_ID = "key_0198c5a1f3ea7d35a5b7c9dbed01f468"
SOURCE_ID = "src_0198c5a1f3e97b2483c5d7e9f0a1b2c3"
CALLBACK_ID = "cb_0198c5a1f3f67d4082a4b6c8dae1f359"
EVENT_ID = "evt_0198c5b27c3d7e408f1a2b3c4d5e6f70"
OTHER_EVENT_ID = "evt_0198c5b27c417d518e0b1c2d3e4f5061"
EPOCH = "0198c5a1f3e87c2493b5d7f9012a4c6e"
CLAIM_ID = "laptop-a-7f3c1d52e9"
CREATED_AT = "2031-05-01T09:30:00.125000Z"
LATER = "2031-05-01T09:31:00.125000Z"
CLIENT_SECRET = "rst_h3Zk8Wm1Qx5vT9bN2cR7yLp4Ds6Ff0Gj-aEiOuKqVMs"
JWK = {"kty": "OKP", "crv": "Ed25519", "x": "oVr7WXWFMGYqOGAIQsD4XbBIp3nNtbCRY3LzLcBYY9Q"}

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
    "hops": 0,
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
COMPLETED = {"event_id": EVENT_ID, "status": "completed", "completed_at": LATER}
STALE_PROBLEM: dict[str, Any] = {
    "type": "/problems/stale-claim",
    "title": "Stale claim",
    "status": 409,
    "detail": (
        "The request has claim_generation 1, but the event was claimed again and is now at "
        "generation 2. Stop working on the event."
    ),
    "reason": "reclaimed",
    "current_generation": 2,
}
