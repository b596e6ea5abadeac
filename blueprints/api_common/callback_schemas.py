"""Responses for callbacks and their delivery attempts, in the agent and admin APIs."""

from __future__ import annotations

from typing import Any, Literal

from pydantic import AliasPath, Field

from blueprints.api_common import responses, schemas
from blueprints.api_common.auth import Access
from blueprints.api_common.endpoint import Endpoint, Router

ListedStatus = Literal["challenge_failed", "pending_approval", "active", "suspended", "rejected"]


class Callback(responses.ResponseModel):
    """A callback. Its secret and the values of its headers are never returned."""

    callback_id: responses.PublicId
    agent_id: responses.AgentId
    url: str = Field(description="The URL that the server posts to, in normalized form.")
    mode: Literal["notify", "deliver"] = Field(
        description="`notify` sends notifications only. `deliver` sends the events."
    )
    projects: list[str] | None = Field(
        description="The projects that the callback covers. Null means all projects in which the "
        "agent has the `callback` grant."
    )
    max_in_flight: int = Field(description="The maximum number of deliveries in progress at once.")
    timeout_seconds: int = Field(description="How long the endpoint may work on one delivery.")
    header_names: list[str] = Field(description="The names of the headers for the gateway.")
    status: ListedStatus = Field(description="Only an `active` callback receives deliveries.")
    status_reason: str | None = Field(
        description="The reason that an administrator or the server gave for the status."
    )
    challenge_reason: Literal["unreachable", "status", "body", "signature"] | None = Field(
        description="Why the last challenge failed: no connection, or a wrong status, body or "
        "signature. Null if it passed or has not finished."
    )
    challenged_at: responses.UtcTimestamp | None = Field(
        description="When the callback last passed a challenge."
    )
    approved_at: responses.UtcTimestamp | None
    failures: int = Field(
        description="How often in a row the callback has had to wait, because of an outage, "
        "a rate limit or a failed challenge."
    )
    failing_since: responses.UtcTimestamp | None = Field(
        description="When the current series of failures began."
    )
    circuit: Literal["closed", "open", "half_open"] = Field(
        description="The state of the circuit breaker. `closed`: deliveries are sent normally. "
        "`open`: deliveries are paused until the endpoint passes a challenge. `half_open`: it has "
        "passed, and has not answered a delivery yet."
    )
    next_try_at: responses.UtcTimestamp | None = Field(
        description="When the callback's wait after a failure ends."
    )
    suspended_at: responses.UtcTimestamp | None
    delivered_at: responses.UtcTimestamp | None = Field(
        description="When the last successful delivery was made."
    )
    created_at: responses.UtcTimestamp


class ChallengeDetails(responses.ResponseModel):
    """Details of the connection on which the last challenge succeeded."""

    address: Literal["public_ipv4", "public_ipv6", "allowed"] = Field(
        description="The class of IP address that the server connected to. `allowed` means that "
        "RESTANTE_EGRESS_ALLOW permits the address."
    )
    certificate_names: list[str] = Field(description="The host names in the TLS certificate.")
    certificate_expires_at: responses.UtcTimestamp | None
    latency_ms: int = Field(ge=0, description="The response time, in milliseconds.")


class TenantCallback(Callback):
    """A callback, with its agent's name and the details of its last successful challenge."""

    agent_name: str = Field(validation_alias=AliasPath("agent", "name"))
    seen: ChallengeDetails | None = Field(
        description="The details of the last successful challenge, or null.",
        validation_alias="endpoint",
    )


CALLBACK_EXAMPLE: dict[str, Any] = {
    "callback_id": schemas.CALLBACK_ID,
    "agent_id": schemas.AGENT_ID,
    "url": "https://hooks.example.com/restante",
    "mode": "deliver",
    "projects": ["main"],
    "max_in_flight": 10,
    "timeout_seconds": 60,
    "header_names": [],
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


class CallbackAttempt(responses.ResponseModel):
    """A delivery attempt."""

    at: responses.UtcTimestamp
    event_id: str | None = Field(
        description="The ID of the delivered event. Null for a notification."
    )
    outcome: Literal["delivered", "accepted", "released", "gone", "refused", "failed"] = Field(
        description="`delivered`: the delivery succeeded. `accepted`: the receiver returned 202 "
        "and will settle the event itself. `released`: it returned the event without an error. "
        "`gone`: it returned 410. `refused`: the request failed or timed out, and used one of the "
        "event's attempts. `failed`: the endpoint was unavailable, which used no attempt."
    )
    status: int | None = Field(
        description="The HTTP status of the response, or null if there was no response."
    )
    duration_ms: int | None = Field(
        description="The duration in milliseconds. Null after a network error."
    )
    attempt: int = Field(description="The event's attempt number.")
    next_try_at: responses.UtcTimestamp | None = Field(
        description="When the server retries the callback, or null if no retry was scheduled.",
        validation_alias="next_at",
    )


class CallbackAttemptList(responses.ResponseModel):
    """A page of delivery attempts, newest first."""

    attempts: responses.PageItems[CallbackAttempt]
    next_page_token: responses.NextPageToken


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


def attempts_endpoint(router: Router, access: Access, summary: str) -> Endpoint:
    """Declare an endpoint that lists a callback's delivery attempts."""
    return router.get(
        "/callbacks/<callback_id>/attempts",
        access=access,
        summary=summary,
        description="Returns a callback's delivery attempts, newest first. Attempts are kept for the event "
        "retention period. Response bodies are not included, and a network error has no "
        "status and no duration.",
        response_examples={"basic": ATTEMPTS_EXAMPLE},
    )
