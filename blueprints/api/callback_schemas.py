"""A callback as it is shown, to its agent and to administrators."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, Literal

from pydantic import Field

from blueprints.api import schemas
from blueprints.api.auth import Access
from blueprints.api.endpoint import Endpoint
from blueprints.api.fields import Answer, ListQuery
from blueprints.api.schemas import WireInstant
from restante.errors import PageTokenInvalid
from restante.inbox.envelope import instant
from restante.storage.ids import Prefix, encode_id
from restante.webhooks.attempts import Attempt
from restante.webhooks.callbacks import Callback

# MERGED blueprints/callbacks

TAG = "Callbacks"
CallbackStatus = Literal["challenge_failed", "pending_approval", "active", "suspended", "rejected"]


class OneCallback(Answer):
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
    challenged_at: WireInstant | None = Field(
        description="When a challenge was last answered rightly."
    )
    approved_at: WireInstant | None
    failures: int = Field(description="Transport failures in a row.")
    failing_since: WireInstant | None
    circuit: Literal["closed", "open", "half_open"] = Field(
        description="`closed`: deliveries flow; `open`: one has failed, and nothing goes out before "
        "`next_try_at`; `half_open`: one goes out to see."
    )
    next_try_at: WireInstant | None
    suspended_at: WireInstant | None
    delivered_at: WireInstant | None = Field(description="When the receiver last took something.")
    created_at: WireInstant


class SeenByChallenge(Answer):
    """What the last right answer came from."""

    address: Literal["public_ipv4", "public_ipv6", "allowed"]
    certificate_names: list[str]
    certificate_expires_at: WireInstant | None
    latency_ms: Annotated[int, Field(ge=0)]


class AdministeredCallback(OneCallback):
    """A callback, with what its challenge saw."""

    agent_name: str
    seen: SeenByChallenge | None


CALLBACK: dict[str, Any] = {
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
ADMINISTERED: dict[str, Any] = {
    **CALLBACK,
    "agent_name": "builder",
    "seen": {
        "address": "public_ipv4",
        "certificate_names": ["hooks.example.com"],
        "certificate_expires_at": schemas.LATER,
        "latency_ms": 118,
    },
}


def shown(found: Callback) -> dict[str, Any]:
    """As its agent sees it."""
    return {
        "callback_id": found.public_id,
        "agent_id": encode_id(Prefix.AGENT, found.agent_id),
        "url": found.url,
        "mode": found.mode,
        "projects": found.projects,
        "max_in_flight": found.max_in_flight,
        "status": found.status,
        "status_reason": found.status_reason,
        "challenge_reason": found.challenge_reason,
        "challenged_at": instant(found.challenged_at),
        "approved_at": instant(found.approved_at),
        "failures": found.failures,
        "failing_since": instant(found.failing_since),
        "circuit": found.circuit,
        "next_try_at": instant(found.next_try_at),
        "suspended_at": instant(found.suspended_at),
        "delivered_at": instant(found.delivered_at),
        "created_at": instant(found.created_at),
    }


def administered(found: Callback) -> dict[str, Any]:
    """As administrators see it."""
    seen = found.seen
    told = None
    if seen is not None:
        told = {
            "address": seen.address,
            "certificate_names": seen.certificate_names,
            "certificate_expires_at": instant(seen.certificate_expires_at),
            "latency_ms": seen.latency_ms,
        }
    return {**shown(found), "agent_name": found.agent_name, "seen": told}


# MERGED blueprints/callback_attempts
# What was tried to deliver through a callback, as its agent and administrators see it.

DESCRIPTION = (
    "Newest first, as long as events are kept. What the receiver answered is told by its status alone; what "
    "the network did is `failed`, without a time, whatever it was."
)


class OneAttempt(Answer):
    """A delivery that was tried."""

    at: WireInstant
    event_id: str | None = Field(description="null: it said only that something is there.")
    outcome: Literal["delivered", "accepted", "gone", "refused", "failed"] = Field(
        description="`accepted`: 202, the receiver settles itself; `gone`: 410; `refused`: 400, 409, "
        "413 or 422, a failed attempt of the event; `failed`: any other status or no response, which "
        "counts against the callback only."
    )
    status: int | None = Field(description="Of HTTP; null: there was no answer.")
    duration_ms: int | None
    attempt: int = Field(description="Of the event.")
    next_try_at: WireInstant | None = Field(
        description="When the callback is tried again; null: nothing had to wait."
    )


class Attempts(Answer):
    """A page of attempts, newest first."""

    attempts: list[OneAttempt]
    next_page_token: str | None


EXAMPLE: dict[str, Any] = {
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
    """The endpoint that lists them, for whoever may."""
    return Endpoint(
        method="GET",
        access=access,
        tag=tag,
        summary="List a callback's attempts",
        description=DESCRIPTION,
        query=ListQuery,
        answer=Attempts,
        answer_examples={"one": EXAMPLE},
        problems=(PageTokenInvalid,),
    )


def shown_page(page: tuple[Sequence[Attempt], str | None]) -> dict[str, Any]:
    """As JSON has it."""
    attempts, token = page
    return {"attempts": list(map(_shown, attempts)), "next_page_token": token}


def _shown(one: Attempt) -> dict[str, Any]:
    return {
        "at": instant(one.at),
        "event_id": one.event_id,
        "outcome": one.outcome,
        "status": one.status,
        "duration_ms": one.duration_ms,
        "attempt": one.attempt,
        "next_try_at": instant(one.next_at),
    }
