"""Schemas and serializers for callbacks and their delivery attempts, in the agent and admin APIs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, Literal

from pydantic import Field

from blueprints.api import schemas
from blueprints.api.auth import Access
from blueprints.api.endpoint import Endpoint
from blueprints.api.fields import ListQuery, ResponseModel
from blueprints.api.schemas import TimestampText
from restante.errors import PageTokenInvalid
from restante.inbox.envelope import format_timestamp
from restante.storage.ids import Prefix, encode_id
from restante.webhooks.attempts import DeliveryAttempt
from restante.webhooks.callbacks import Callback

TAG = "Callbacks"
CallbackStatus = Literal["challenge_failed", "pending_approval", "active", "suspended", "rejected"]


class Webhook(ResponseModel):
    """A callback, without its secrets."""

    callback_id: str
    agent_id: str
    url: str = Field(description="In the one spelling that is called.")
    mode: Literal["notify", "deliver"]
    projects: list[str] | None = Field(
        description="null: all for which the agent is granted `callback`."
    )
    max_in_flight: int
    status: CallbackStatus
    status_reason: str | None = Field(
        description="What an administrator said, or why the server suspended it."
    )
    challenge_reason: Literal["unreachable", "status", "body", "signature"] | None = Field(
        description="Why the last challenge failed; null: it did not, or none has been judged."
    )
    challenged_at: TimestampText | None = Field(
        description="When a challenge was last answered rightly."
    )
    approved_at: TimestampText | None
    failures: int = Field(description="Transport failures in a row.")
    failing_since: TimestampText | None
    circuit: Literal["closed", "open", "half_open"] = Field(
        description="`closed`: deliveries flow; `open`: one has failed, and nothing goes out before "
        "`next_try_at`; `half_open`: one goes out to see."
    )
    next_try_at: TimestampText | None
    suspended_at: TimestampText | None
    delivered_at: TimestampText | None = Field(description="When the receiver last took something.")
    created_at: TimestampText


class ChallengeDetails(ResponseModel):
    """Details of the connection on which the last challenge succeeded."""

    address: Literal["public_ipv4", "public_ipv6", "allowed"]
    certificate_names: list[str]
    certificate_expires_at: TimestampText | None
    latency_ms: Annotated[int, Field(ge=0)]


class TenantWebhook(Webhook):
    """A callback, with its agent's name and the details of its last successful challenge."""

    agent_name: str
    seen: ChallengeDetails | None


CALLBACK_EXAMPLE: dict[str, Any] = {
    "callback_id": schemas.CALLBACK_ID,
    "agent_id": schemas.AGENT_ID,
    "url": "https://hooks.example.com/restante",
    "mode": "deliver",
    "projects": ["main"],
    "max_in_flight": 10,
    "status": "pending_approval",
    "status_reason": None,
    "challenge_reason": None,
    "challenged_at": schemas.CREATED_AT,
    "approved_at": None,
    "failures": 0,
    "failing_since": None,
    "circuit": "closed",
    "next_try_at": None,
    "suspended_at": None,
    "delivered_at": None,
    "created_at": schemas.CREATED_AT,
}
ADMIN_CALLBACK_EXAMPLE: dict[str, Any] = {
    **CALLBACK_EXAMPLE,
    "agent_name": "builder",
    "seen": {
        "address": "public_ipv4",
        "certificate_names": ["hooks.example.com"],
        "certificate_expires_at": schemas.LATER,
        "latency_ms": 118,
    },
}


def serialize_callback(callback: Callback) -> dict[str, Any]:
    """Serialize a callback for its agent."""
    return {
        "callback_id": callback.public_id,
        "agent_id": encode_id(Prefix.AGENT, callback.agent_id),
        "url": callback.url,
        "mode": callback.mode,
        "projects": callback.projects,
        "max_in_flight": callback.max_in_flight,
        "status": callback.status,
        "status_reason": callback.status_reason,
        "challenge_reason": callback.challenge_reason,
        "challenged_at": format_timestamp(callback.challenged_at),
        "approved_at": format_timestamp(callback.approved_at),
        "failures": callback.failures,
        "failing_since": format_timestamp(callback.failing_since),
        "circuit": callback.circuit,
        "next_try_at": format_timestamp(callback.next_try_at),
        "suspended_at": format_timestamp(callback.suspended_at),
        "delivered_at": format_timestamp(callback.delivered_at),
        "created_at": format_timestamp(callback.created_at),
    }


def serialize_admin_callback(callback: Callback) -> dict[str, Any]:
    """Serialize a callback for an administrator."""
    challenge = callback.endpoint
    challenge_fields = None
    if challenge is not None:
        challenge_fields = {
            "address": challenge.address,
            "certificate_names": challenge.certificate_names,
            "certificate_expires_at": format_timestamp(challenge.certificate_expires_at),
            "latency_ms": challenge.latency_ms,
        }
    return {
        **serialize_callback(callback),
        "agent_name": callback.agent_name,
        "seen": challenge_fields,
    }


ATTEMPTS_DESCRIPTION = (
    "Newest first, as long as events are kept. What the receiver answered is told by its status alone; what "
    "the network did is `failed`, without a time, whatever it was."
)


class WebhookAttempt(ResponseModel):
    """A delivery attempt."""

    at: TimestampText
    event_id: str | None = Field(description="null: it said only that something is there.")
    outcome: Literal["delivered", "accepted", "gone", "refused", "failed"] = Field(
        description="`accepted`: 202, the receiver settles itself; `gone`: 410; `refused`: 400, 409, "
        "413 or 422, a failed attempt of the event; `failed`: any other status or no response, which "
        "counts against the callback only."
    )
    status: int | None = Field(description="Of HTTP; null: there was no answer.")
    duration_ms: int | None
    attempt: int = Field(description="Of the event.")
    next_try_at: TimestampText | None = Field(
        description="When the callback is tried again; null: nothing had to wait."
    )


class WebhookAttemptList(ResponseModel):
    """A page of attempts, newest first."""

    attempts: list[WebhookAttempt]
    next_page_token: str | None


ATTEMPTS_EXAMPLE: dict[str, Any] = {
    "attempts": [
        {
            "at": schemas.CREATED_AT,
            "event_id": schemas.EVENT_ID,
            "outcome": "failed",
            "status": 503,
            "duration_ms": 212,
            "attempt": 1,
            "next_try_at": schemas.LATER,
        }
    ],
    "next_page_token": None,
}


def attempts_endpoint(access: Access, tag: str) -> Endpoint:
    """Declare an endpoint that lists a callback's delivery attempts."""
    return Endpoint(
        method="GET",
        access=access,
        tag=tag,
        summary="List a callback's attempts",
        description=ATTEMPTS_DESCRIPTION,
        query=ListQuery,
        response=WebhookAttemptList,
        response_examples={"one": ATTEMPTS_EXAMPLE},
        problems=(PageTokenInvalid,),
    )


def serialize_attempts(page: tuple[Sequence[DeliveryAttempt], str | None]) -> dict[str, Any]:
    """Serialize a page of delivery attempts, given as (attempts, next page token)."""
    attempts, token = page
    return {"attempts": list(map(_serialize_attempt, attempts)), "next_page_token": token}


def _serialize_attempt(attempt: DeliveryAttempt) -> dict[str, Any]:
    return {
        "at": format_timestamp(attempt.at),
        "event_id": attempt.event_id,
        "outcome": attempt.outcome,
        "status": attempt.status,
        "duration_ms": attempt.duration_ms,
        "attempt": attempt.attempt,
        "next_try_at": format_timestamp(attempt.next_at),
    }
