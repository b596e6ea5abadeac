"""Endpoints to claim events, list live claims and release all claims of a consumer.

A claim gives an agent a lease (visibility timeout) on each event that it returns. The agent must
settle the event or renew the lease before it expires; see `blueprints.agents.settle`.

This module only translates HTTP. The logic is in `restante.inbox.leasing`.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from time import monotonic
from typing import Annotated, Any, Literal
from uuid import uuid4

from orjson import Fragment
from pydantic import Field, model_validator
from sqlalchemy.orm import Session

from blueprints.agents.blueprint import agents, resolve_projects
from blueprints.agents.settle import SettleRequest, SettleResult, parse_failure, run_exchange
from blueprints.api_common import ApiRequest, ApiResponse, BodyLimit, Router, fields, schemas
from blueprints.api_common.auth import own_agent
from blueprints.api_common.parsing import traceparent
from blueprints.api_common.responses import NextPageToken, ResponseModel, UtcTimestamp
from blueprints.model_text import notes
from blueprints.model_text.events import describe_events, parse_event, render_description
from blueprints.model_text.untrusted import WARNING
from restante.errors import CursorGone, ValidationFailed
from restante.ids import Prefix, decode_id
from restante.inbox.leasing.claim import ClaimOptions, ClaimResult
from restante.inbox.leasing.live_claims import list_live_claims
from restante.inbox.leasing.resume import ClaimRuns, claim_answered, resume_claim, resume_event
from restante.inbox.leasing.schemas import AttemptError
from restante.inbox.leasing.settle import release_consumer
from restante.inbox.reading.summary import COUNT_CAP
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import format_timestamp
from restante_server.extensions import app_state

router = Router(agents, tag="Claims", delivery=True, access=own_agent(ScopeAction.CLAIM))


_MAX_EVENTS = 1_000
_LOCKED_RECHECK_SECONDS = 1.0
"""When a long poll tries locked or held-back events again. No notification says that they are free."""
_SETTLEMENT_FIELDS = frozenset(SettleRequest.model_fields)
_DESCRIBE = (
    "Add text for a language model: a `description` of each event, with its age, last error and "
    "earlier questions, and the response's `warning` and `advice`."
)


class HeldEvent(fields.RequestModel):
    """An event that a worker still holds."""

    event_id: fields.IdText = Field(description="The ID of the event.")
    claim_generation: fields.Generation


class FailedRun(fields.RequestModel):
    """A run that failed, and whose lease could not be resumed."""

    event_id: fields.IdText = Field(description="The ID of the event.")
    error: AttemptError = Field(description="The error, as in a release.")


class Resumption(fields.RequestModel):
    """An earlier claim whose leases may have expired while its worker was asleep or offline."""

    claim_id: fields.ClaimId | None = Field(
        default=None,
        description="The `claim_id` of the earlier claim. Without it, only one lease is resumed, "
        "which `events` names.",
    )
    events: list[HeldEvent] = Field(
        default=[],
        max_length=_MAX_EVENTS,
        description="All events of that claim that the worker still holds. The claim's other "
        "expired leases get their attempt back, and their events become claimable.",
    )
    running: list[fields.IdText] = Field(
        default=[],
        max_length=_MAX_EVENTS,
        description="The IDs of the events whose handlers may still fail. If one gets no new lease, "
        "its attempt stays used. Resume the claim again when its handler has ended.",
    )
    failed: list[FailedRun] = Field(
        default=[],
        max_length=_MAX_EVENTS,
        description="The runs that have failed. Each uses its attempt, and gets no new lease.",
    )

    @model_validator(mode="after")
    def _require_claim_or_event(self) -> Resumption:
        if self.claim_id is None and (len(self.events) != 1 or self.running or self.failed):
            problem = "is required, unless `resume` has only `events`, with exactly one event."
            raise ValidationFailed.at("/resume/claim_id", problem)
        return self


class ClaimRequest(SettleRequest):
    """A request to claim events, optionally after settling earlier ones."""

    limit: fields.Limit = 10
    prefetch: int = Field(
        default=0,
        ge=0,
        le=_MAX_EVENTS,
        description="How many events the server may add to the `limit` events that the worker "
        "starts at once, up to 1,000 in total. It stops before the first event that is being "
        "retried, is on its last attempt, is an assignment or belongs to an A2A task. It adds none "
        "if the agent has `max_claims_per_hour`, or if one of the first `limit` events is being "
        "retried or is on its last attempt.",
    )
    probe: bool = Field(
        default=False,
        description="Of the first and the last 100 claimable events, return those first that were "
        "never claimed, and then those that were claimed longest ago. Use it with a `limit` of 1 "
        "during an outage, to try a different event each time.",
    )
    lease_seconds: fields.LeaseSeconds | None = Field(
        default=None,
        description="The length of the lease, in seconds. The default is 60, unless the server "
        "is configured otherwise.",
    )
    consumer: fields.Consumer | None = Field(
        default=None,
        description="A name for the process that holds the leases. Use it to list or release "
        "that process's claims.",
    )
    claim_id: fields.ClaimId | None = Field(
        default=None,
        description="An idempotency key. Use a new value for each claim, and reuse it only to "
        "retry that claim.",
    )
    resumable: bool = Field(
        default=False,
        description="Set this if the worker sends `resume` after a lease has expired. If an expired "
        "lease quarantines an event, the server then waits up to a day to tell the sender.",
    )
    resume: Resumption | None = Field(
        default=None,
        description="Resume an earlier claim of the same `consumer` instead of claiming new events. "
        "The server returns the attempt of each expired lease, and grants a new lease with a new "
        "generation unless the event has ended or was claimed again. The response lists the "
        "claim's live leases. Stop working on any other event.",
    )
    answer_to: fields.IdText | None = Field(
        default=None,
        description="The ID of a question. Claim only the event that has waited for it, if the "
        "question has ended and the event was not claimed since. The request does not wait.",
    )
    describe: bool = Field(default=False, description=_DESCRIBE)
    projects: Annotated[list[fields.Slug], Field(min_length=1, max_length=50)] | None = Field(
        default=None,
        description="The projects to claim from. Defaults to all projects that the token covers.",
    )
    wait_seconds: fields.WaitSeconds = 0
    after_cursor: fields.Cursor | None = Field(
        default=None,
        description="The agent's saved cursor. It does not filter events. The server returns 410 "
        "if the cursor has expired.",
    )
    epoch: fields.Epoch = None

    @model_validator(mode="after")
    def _exclude_resume(self) -> ClaimRequest:
        if self.resume and self.answer_to:
            raise ValidationFailed.at("/answer_to", "cannot be combined with resume. Send one.")
        return self


class ClaimedEvents(ResponseModel):
    """Events that the caller holds."""

    events: list[schemas.ClaimedEvent]
    warning: str | None = Field(
        default=None,
        description="Present with `describe`, if there are events. It says that the text between "
        "the markers is untrusted. Show it before the descriptions.",
    )
    advice: str | None = Field(
        default=None, description="Present with `warning`. It says what to do with the events."
    )


class ClaimResponse(ClaimedEvents):
    """The claimed events, and when to poll again."""

    results: list[SettleResult] | None = Field(
        default=None,
        description="Present if the request had `ack`, `release`, `reject` or `renew`. It has one "
        "result per event, in that order.",
    )
    claim_id: str = Field(description="The idempotency key of this claim.")
    claimable: int = Field(
        description="The number of events that are still claimable, up to 100. If the request "
        "settled events, they are counted only up to 1."
    )
    next_poll_ms: int = Field(description="How long to wait before the next poll, in milliseconds.")
    reason: Literal["paused", "throttled", "in_flight"] | None = Field(
        default=None,
        description="Present if the agent is paused (`paused`), has reached its "
        "`max_claims_per_hour` (`throttled`) or holds its maximum number of events (`in_flight`).",
    )
    throttled_until: UtcTimestamp | None = Field(
        default=None, description="Present if `reason` is `throttled`. The time when the hour ends."
    )
    spent: bool = Field(
        default=False,
        description="True if this `claim_id` was repeated or resumed, and has no live lease. "
        "Claim again with a new `claim_id`.",
    )


class ClaimListQuery(fields.QueryModel):
    """The query parameters that select a page of live claims."""

    consumer: fields.Consumer | None = Field(
        default=None, description="Return only this consumer's claims."
    )
    describe: bool = Field(default=False, description=_DESCRIBE)
    limit: fields.QueryLimit = 1000
    page_token: fields.PageToken | None = None


class ClaimList(ClaimedEvents):
    """A page of the events that the agent currently holds, with their payloads."""

    next_page_token: NextPageToken


class ReleaseClaimsRequest(fields.RequestModel):
    """The consumer whose claims to release."""

    consumer: fields.Consumer = Field(
        description="The `consumer` name that was sent with the claims."
    )


class ReleaseClaimsResponse(ResponseModel):
    """The number of claims that were released."""

    released: int


@router.post(
    "/inbox/claim",
    summary="Claim events",
    description="Claims the next available events and leases them to the caller. Other consumers "
    "cannot claim an event until its lease (visibility timeout) expires. Acknowledge, release or "
    "reject each event before then, or renew the lease.\n\n"
    "Events are returned by highest priority, then by lowest sequence number. Set `wait_seconds` "
    "to long-poll. A request that repeats a `claim_id` with the same `consumer` claims nothing "
    "new, and returns the events that the original claim still holds.\n\n"
    "To save a request, include `ack`, `release`, `reject` or `renew` as you would to settle "
    "events in a batch. The server applies them first and commits them before a long poll waits. "
    "They stand even if nothing can be claimed, and a 410 response includes their `results`.",
    examples={
        "basic": {"limit": 10, "lease_seconds": 60},
        "with an idempotency key": {
            "limit": 1,
            "consumer": "laptop-a",
            "claim_id": schemas.CLAIM_ID,
            "wait_seconds": 20,
        },
        "with prefetching": {"limit": 1, "prefetch": 20},
        "after a sleep": {
            "consumer": "laptop-a",
            "resume": {
                "claim_id": schemas.CLAIM_ID,
                "events": [{"event_id": schemas.EVENT_ID, "claim_generation": 1}],
            },
        },
        "after an ack": {
            "ack": [{"event_id": schemas.OTHER_EVENT_ID, "claim_generation": 1}],
            "limit": 1,
        },
    },
    response_examples={
        "claimed": {
            "events": [schemas.CLAIMED_EVENT],
            "claim_id": schemas.CLAIM_ID,
            "claimable": 2,
            "next_poll_ms": 1043,
        },
        "no events": {
            "events": [],
            "claim_id": schemas.CLAIM_ID,
            "claimable": 0,
            "next_poll_ms": 9120,
        },
    },
    problems=(CursorGone,),
    traced=True,
    body_limit=BodyLimit.BATCH,
    grouped=True,
)
def claim_events(call: ApiRequest, body: ClaimRequest) -> ApiResponse[ClaimResponse]:
    """Settle the events that the body lists, then claim events from the caller's inbox.

    A response marked `empty` makes a long poll wait and run this view again, without the
    settlements. A response with a `reason` or a spent `claim_id` is sent at once.
    """
    items = body.settlements()
    options = ClaimOptions(
        projects=resolve_projects(call.principal, ScopeAction.CLAIM, body.projects),
        limit=body.limit,
        prefetch=min(body.prefetch, _MAX_EVENTS - body.limit),
        probe=body.probe,
        lease_seconds=body.lease_seconds or app_state().settings.lease_seconds,
        consumer=body.consumer,
        claim_id=body.resume.claim_id if body.resume else body.claim_id,
        resumable=body.resumable,
        after_cursor=body.after_cursor,
        epoch=body.epoch,
        traceparent=traceparent(call.http_request),
        count_cap=1 if items else COUNT_CAP,
    )
    started_at = monotonic()
    is_abandoned = body.wait_seconds > 0 and call.is_client_gone()
    takes_back = bool(body.resume or body.answer_to)
    claim = None if is_abandoned or takes_back else options
    (settled_at, results), result = run_exchange(call, body, claim)
    if takes_back:
        result = _take_back(call, body, options)
    if body.renew and settled_at < started_at:
        results = _subtract_wait(results, monotonic() - settled_at)
    if result is not None and result.error is not None:
        if items:
            result.error.members["results"] = results
        raise result.error
    if result is None:  # The client has disconnected.
        result = ClaimResult(claim_id=body.claim_id or uuid4().hex, next_poll_ms=1_000)
    content = _serialize_claim(result)
    if not _SETTLEMENT_FIELDS.isdisjoint(body.model_fields_set):
        content["results"] = results
    if body.describe and result.events:
        describe = partial(_describe, agent=call.principal, events=result.events)
        content |= app_state().database.run(describe)
    empty = not (result.events or result.spent or result.reason or is_abandoned or takes_back)
    recheck_seconds = _LOCKED_RECHECK_SECONDS if result.claimable else None
    return ApiResponse(
        content, empty=empty, recheck_seconds=recheck_seconds, is_held_back=result.is_held_back
    )


def _take_back(call: ApiRequest, body: ClaimRequest, options: ClaimOptions) -> ClaimResult:
    """Serve `resume` or `answer_to` in a transaction of its own, because it waits for locks."""

    def decode(text: str | None) -> bytes:
        return decode_id(Prefix.EVENT, text or "") or b""  # A malformed ID matches no event.

    if (resumption := body.resume) is None:
        operation = partial(claim_answered, question_id=decode(body.answer_to))
    elif resumption.claim_id is None:
        (held,) = resumption.events
        event_id, generation = decode(held.event_id), held.claim_generation
        operation = partial(resume_event, event_id=event_id, generation=generation)
    else:
        runs = ClaimRuns(
            {decode(item.event_id): item.claim_generation for item in resumption.events},
            set(map(decode, resumption.running)),
            {decode(item.event_id): parse_failure(item.error) for item in resumption.failed},
        )
        operation = partial(resume_claim, runs=runs)
    run = partial(operation, agent=call.principal, request=options)
    return app_state().database.run(run, delivery=True)


def _describe(session: Session, agent: Principal, events: Sequence[bytes]) -> dict[str, Any]:
    """Return the fields of `ClaimedEvents`, with a description in each event."""
    parsed = [parse_event(Fragment(event)) for event in events]
    descriptions = describe_events(session, agent, parsed)
    return {
        "events": [
            event | {"description": render_description(description)}
            for event, description in zip(parsed, descriptions, strict=True)
        ],
        "warning": WARNING,
        "advice": notes.advise(descriptions),
    }


def _serialize_claim(result: ClaimResult) -> dict[str, Any]:
    # The events are already JSON. Fragment embeds them without parsing them again.
    content = {
        "events": [Fragment(event) for event in result.events],
        "claim_id": result.claim_id,
        "claimable": result.claimable,
        "next_poll_ms": result.next_poll_ms,
    }
    if result.reason is not None:
        content["reason"] = result.reason
    if result.throttled_until is not None:
        content["throttled_until"] = format_timestamp(result.throttled_until)
    if result.spent:
        content["spent"] = True
    return content


def _subtract_wait(results: list[dict[str, Any]], seconds: float) -> list[dict[str, Any]]:
    """Return the results with the time that a long poll has waited taken off each renewed lease."""
    name = "lease_remaining_ms"
    return [
        item | {name: max(0, item[name] - int(seconds * 1000))} if name in item else item
        for item in results
    ]


@router.get(
    "/inbox/claims",
    summary="List active claims",
    description="Returns the events that the agent currently holds, with their payloads. Use it "
    "to resume work after a restart.",
    response_examples={"basic": {"events": [schemas.CLAIMED_EVENT], "next_page_token": None}},
    housekeeping=True,
)
def list_claims(
    session: Session, call: ApiRequest, query: ClaimListQuery
) -> ApiResponse[ClaimList]:
    """Return a page of the events on which the caller holds a live lease."""
    events, next_page_token = list_live_claims(
        session, call.principal, consumer=query.consumer, limit=query.limit, token=query.page_token
    )
    content = {"events": [Fragment(event) for event in events], "next_page_token": next_page_token}
    if query.describe and events:
        content |= _describe(session, call.principal, events)
    return ApiResponse(content)


@router.post(
    "/inbox/release",
    summary="Release all claims of a consumer",
    description="Immediately returns all of a consumer's claimed events to the inbox, without "
    "counting a failed attempt. Use it when a process shuts down.",
    examples={"consumer": {"consumer": "laptop-a"}},
    response_examples={"basic": {"released": 3}},
    housekeeping=True,
)
def release_claims(
    session: Session, call: ApiRequest, body: ReleaseClaimsRequest
) -> ReleaseClaimsResponse:
    """Release every live claim of one consumer, for example when it shuts down."""
    return ReleaseClaimsResponse(released=release_consumer(session, call.principal, body.consumer))
