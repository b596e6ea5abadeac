"""Endpoints that publish events, read their receipts and cancel them.

Two routes publish, and both use `handle_publish`. `POST /api/v1/events` names the recipients in the
body. `POST /api/v1/agents/<agent_id>/events` names one in the path, and any publisher in the tenant
may call it.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Literal

from flask import Blueprint
from pydantic import Field, model_validator
from sqlalchemy.orm import Session

from blueprints.agents.blueprint import agents
from blueprints.api_common import ApiRequest, ApiResponse, BodyLimit, Router, fields, schemas
from blueprints.api_common.auth import PUBLISH_ACCESS, any_of
from blueprints.api_common.endpoint import BYTES_PER_EVENT, grouped
from blueprints.api_common.idempotency import find_request_key
from blueprints.api_common.middleware import find_event_traceparent, record_published
from blueprints.api_common.parsing import rewrite_pointers
from blueprints.api_common.problems import get_problem_type
from blueprints.api_common.responses import NextPageToken, ResponseModel, UtcTimestamp
from blueprints.producers.schemas import (
    MAX_EVENTS,
    MAX_TOTAL_BYTES,
    AgentPublication,
    PublishBody,
    PublishToAgentBody,
    build_publications,
    list_addresses,
    list_messages,
    precheck_types,
)
from restante import errors
from restante.accounts.names import NO_REASON, resolve_agent_id
from restante.ids import Prefix, decode_id, parse_id
from restante.inbox.events.publication import Publication
from restante.inbox.publishing import publish
from restante.inbox.reading.presence import MAX_RECIPIENTS_WITH_PRESENCE
from restante.inbox.reading.receipts import ReceiptQuery, watch_receipt
from restante.inbox.reading.receipts import list_receipts as load_receipts
from restante.inbox.state.awaited_events import NoOutcome
from restante.inbox.state.cancel import cancel
from restante.lifecycle import CANCEL_REQUESTED
from restante.permissions.scopes import ScopeAction, TenantScope
from restante.reporting.inboxes.waits import WAITING_FOR, get_receipt_with_reason
from restante.storage.clock import database_now
from restante.storage.transaction import run_before_commit
from restante_server.extensions import app_state

if TYPE_CHECKING:
    WaitReason = str
else:
    WaitReason = StrEnum("WaitReason", [reason.name for reason in WAITING_FOR])
    WaitReason.__doc__ = "Why a scheduled or pending event waits."

PUBLISH_DESCRIPTION = (
    "The request is atomic: the server stores all of the events or none. It can create up to "
    f"{MAX_EVENTS:,} events with {MAX_TOTAL_BYTES // 2**20} MiB of payloads, counting each "
    "recipient separately.\n\n"
    "Send an `Idempotency-Key` header so that a retry returns the original events instead of "
    "creating duplicates."
)
MESSAGE_EXAMPLE: dict[str, Any] = {
    "payload": schemas.PAYLOAD,
    "ordering_key": "acme/site",
    "correlation_id": "release-2031-05",
}
PUBLISHED_EXAMPLE: dict[str, Any] = {
    "event_id": schemas.EVENT_ID,
    "recipient_id": schemas.AGENT_ID,
    "sequence_number": 1045,
    "status": "pending",
    "presence": {"mode": "away", "last_seen_at": None, "pending": 1},
}
OUTBOX_PROBE_SUFFIX = b',"outbox_probe":true}'
"""The end of a body that an outbox relay has made invalid on purpose, to test the connection."""


def _record_refusal(call: ApiRequest, error: errors.RestanteError) -> None:
    """Remember a refused publish for the console and its alerts. This runs no statement."""
    if (
        isinstance(error, errors.Unauthenticated | errors.IdempotencyInFlight)
        or get_problem_type(type(error)).status >= 500
        or call.raw_body.endswith(OUTBOX_PROBE_SUFFIX)
    ):
        return
    header = call.http_request.headers.get("Idempotency-Key", "")
    key = getattr(call.body, "idempotency_key", None) or header
    app_state().presence.record_refused_publish(
        call.principal.id, key, str(error), is_rate_limit=isinstance(error, errors.RateLimited)
    )


PUBLISH_OPTIONS: dict[str, Any] = {
    "access": PUBLISH_ACCESS,
    "response_examples": {"basic": {"events": [PUBLISHED_EXAMPLE]}},
    "status": 201,
    "problems": (errors.RecipientRefused, errors.InboxFull, errors.PayloadTooLarge),
    "on_error": _record_refusal,
    "idempotent": True,
    "traced": True,
    "body_limit": BodyLimit.BATCH,
    "grouped": True,
}
"""The parts of the declaration that both publish endpoints share."""

blueprint = Blueprint("events", __name__, url_prefix="/api/v1/events")
router = Router(blueprint, tag="Publishing")
agent_router = Router(agents, tag="Publishing")


class Presence(ResponseModel):
    """The recipient's current connection."""

    mode: Literal["stream", "poll", "callback", "away", "people"] = Field(
        description="How the recipient gets events: from a notification stream (`stream`), by "
        "polling (`poll`) or by webhook (`callback`). `away` means that it is offline. "
        "`people` means that members answer its events in the console."
    )
    last_seen_at: UtcTimestamp | None


class RecipientPresence(Presence):
    """The recipient's current connection and backlog."""

    pending: int = Field(
        description="The number of pending events in the recipient's inbox, up to 10,000. It can "
        "be one second out of date."
    )
    capped: bool | None = Field(
        default=None, description="Present if more than 10,000 events are pending."
    )


class PublishedEvent(ResponseModel):
    """The event for one recipient."""

    event_id: str
    recipient_id: str
    sequence_number: int | None = Field(
        description="The event's position in the inbox. Null while the event is scheduled."
    )
    status: schemas.Status = Field(
        description="`quarantined` for a new event means that it is beyond the project's `max_hops`."
    )
    existing: bool | None = Field(
        default=None,
        description="Present if you had already published this event with the same "
        "`idempotency_key`.",
    )
    presence: RecipientPresence | None = Field(
        default=None,
        description="The recipient's connection and backlog. Included if the request has at most "
        "10 recipients.",
    )


class PublishResponse(ResponseModel):
    """The published events, one per recipient, in request order."""

    events: list[PublishedEvent]


def handle_publish(
    call: ApiRequest, body: PublishBody | PublishToAgentBody, *, path_agent_id: str | None = None
) -> ApiResponse[PublishResponse]:
    """Publish the events in the body. `path_agent_id` is the recipient, if the path names one."""
    messages = list_messages(body)
    request = publish.PublishRequest(
        producer=call.principal,
        addresses=list_addresses(messages, path_agent_id),
        slugs={call.principal.resolve_project(message.project) for message in messages},
        build=partial(
            build_publications,
            body,
            app_state().settings,
            resolve_project=call.principal.resolve_project,
            path_agent_id=path_agent_id,
            traceparent=find_event_traceparent(call.http_request),
            types_checked=precheck_types(messages),
        ),
        key=find_request_key(call),
    )
    try:
        events, call.replayed = _publish(call, request, sum(map(_estimate_size, messages)))
    except errors.ValidationFailed as error:
        if not isinstance(body, AgentPublication):
            raise
        # The engine reports a single publication as the first of a batch.
        raise rewrite_pointers(error, lambda pointer: pointer.removeprefix("/events/0")) from None
    if not call.replayed:
        record_published(call.http_request, events)
    return ApiResponse({"events": events}, 201)


def _estimate_size(message: AgentPublication) -> int:
    """Return a message's size in a group commit: its events, and the copies of its payload."""
    copies = len(message.named_recipients()) or 1
    # `grouped` counts the request's own bytes.
    return copies + (copies - 1) * len(message.payload.text) // BYTES_PER_EVENT


@grouped
def _publish(
    session: Session, group: Sequence[publish.PublishRequest]
) -> list[publish.PublishOutcome]:
    """Publish a group of requests, and add each recipient's presence to their events."""
    outcomes = publish.publish_requests(session, group)
    events = [
        event
        for outcome in outcomes
        if isinstance(outcome, publish.PublishResult)
        and len({e["recipient_id"] for e in outcome.events}) <= MAX_RECIPIENTS_WITH_PRESENCE
        for event in outcome.events
    ]
    heads: dict[str, int] = {}
    for event in events:
        public_id = event["recipient_id"]
        heads[public_id] = max(heads.get(public_id, 0), event["sequence_number"] or 0)
    raw_ids = {public_id: decode_id(Prefix.AGENT, public_id) or b"" for public_id in heads}
    run_before_commit(session)  # The notifications then share the next query's round trip.
    presence = app_state().presence_cache.get(session, {raw_ids[p]: heads[p] for p in heads})
    for event in events:
        event["presence"] = presence[raw_ids[event["recipient_id"]]]
    return outcomes


def find_last_available_at(
    session: Session, publications: Sequence[Publication]
) -> datetime | None:
    """Return when the last publication becomes available, or None if none is scheduled."""
    if all(p.available_at is None and not p.delay_seconds for p in publications):
        return None
    now = database_now(session)
    times = (p.available_at or now + timedelta(seconds=p.delay_seconds or 0) for p in publications)
    return max(now, *times)


class Receipt(ResponseModel):
    """The delivery status and result of a published event."""

    event_id: str
    recipient_id: str
    sequence_number: int | None = Field(
        description="The event's position in the inbox. Null while the event is scheduled."
    )
    project: str
    type: str
    correlation_id: str | None
    hops: schemas.Hops
    producer: schemas.Producer
    status: schemas.Status
    stage: Literal[
        "accepted",
        "available",
        "claimed",
        "completed",
        "quarantined",
        "cancelled",
        "expired",
    ] = Field(
        description="How far the event has progressed. `accepted` means that it is scheduled, "
        "and `available` means that the recipient has not claimed it yet."
    )
    waiting_for: WaitReason | None = Field(
        None, description="Why a scheduled or pending event waits. Lists do not have this field."
    )
    attempts: int
    accepted_at: UtcTimestamp = Field(description="When the event was published.")
    available_at: UtcTimestamp = Field(
        description="When the event first became available, or when it is scheduled to."
    )
    claimed_at: UtcTimestamp | None
    completed_at: UtcTimestamp | None
    cancelled_at: UtcTimestamp | None
    cancel_reason: str | None = Field(
        description="The reason that was given when the event was cancelled or discarded, or "
        "`superseded`."
    )
    expired_at: UtcTimestamp | None
    expiry_reason: Literal["expires_at", "retention"] | None = Field(
        description="Why the event expired: its deadline passed (`expires_at`), or it was still "
        "pending when the retention period ended (`retention`)."
    )
    quarantined_at: UtcTimestamp | None
    resumable: Literal[True] | None = Field(
        default=None,
        description="Present if the event is quarantined because its last lease expired, and its "
        "worker may only be asleep. Keep waiting for the result.",
    )
    result: schemas.StoredResult
    answered_by: schemas.StoredAnsweredBy
    progress: schemas.LastProgress
    last_error: schemas.LastError | None


class ReceiptsQuery(fields.QueryModel):
    """The filter and page of a list of receipts."""

    correlation_id: Annotated[str, Field(min_length=1, max_length=200)] | None = Field(
        default=None,
        description="Return the events with this correlation ID. Provide either this or "
        "`recipient`.",
    )
    recipient: fields.AgentAddress | None = Field(
        default=None,
        description="Return the events for the agent with this name or ID. Provide either this or "
        "`correlation_id`.",
    )
    limit: fields.QueryLimit = Field(
        default=10, description="The maximum number of receipts to return."
    )
    page_token: fields.PageToken | None = None

    @model_validator(mode="after")
    def _require_one_filter(self) -> ReceiptsQuery:
        if (self.correlation_id is None) == (self.recipient is None):
            raise errors.ValidationFailed.at(
                "", "Provide either correlation_id or recipient, but not both."
            )
        return self


class ReceiptList(ResponseModel):
    """A page of receipts."""

    events: list[Receipt]
    next_page_token: NextPageToken


class CancelEventRequest(fields.RequestModel):
    """A request to cancel an event."""

    reason: fields.Reason = Field(NO_REASON, description="The reason for the cancellation.")


class CancelEventResponse(ResponseModel):
    """The event's status after the cancellation."""

    event_id: str
    status: Literal["cancelled", "cancel_requested"]


RECEIPT_EXAMPLE: dict[str, Any] = {
    "event_id": schemas.EVENT_ID,
    "recipient_id": schemas.AGENT_ID,
    "sequence_number": 1045,
    "project": "main",
    "type": "build.finished",
    "correlation_id": "release-2031-05",
    "producer": schemas.EVENT["producer"],
    "status": "completed",
    "stage": "completed",
    "attempts": 1,
    "hops": 0,
    "accepted_at": schemas.CREATED_AT,
    "available_at": schemas.CREATED_AT,
    "claimed_at": schemas.CREATED_AT,
    "completed_at": schemas.LATER,
    "cancelled_at": None,
    "cancel_reason": None,
    "expired_at": None,
    "expiry_reason": None,
    "quarantined_at": None,
    "result": {"pull_request": 17},
    "answered_by": None,
    "progress": {"pages": 3},
    "last_error": None,
}
READ_ACCESS = any_of(
    ScopeAction.READ, ScopeAction.PUBLISH, TenantScope.EVENTS_READ, TenantScope.EVENTS_PUBLISH
)


@router.post(
    "",
    summary="Publish events",
    description="Publishes one event or a batch to the inboxes of one or more agents. "
    f"{PUBLISH_DESCRIPTION}",
    examples={
        "basic": {"recipients": [schemas.AGENT_ID], **MESSAGE_EXAMPLE},
        "batch": {
            "events": [
                {"recipients": [schemas.AGENT_ID, schemas.WORKER_ID], **MESSAGE_EXAMPLE},
                {"recipients": [schemas.AGENT_ID], **MESSAGE_EXAMPLE, "delay_seconds": 60},
            ]
        },
    },
    **PUBLISH_OPTIONS,
)
def publish_events(call: ApiRequest, body: PublishBody) -> ApiResponse[PublishResponse]:
    """Publish to the recipients that the body names."""
    return handle_publish(call, body)


@router.get(
    "",
    access=READ_ACCESS,
    tag="Receipts",
    summary="List receipts",
    description="Returns the receipts of the events that you published, oldest first. Filter by "
    "either `correlation_id` or `recipient`. With the `tenant:events:read` scope, the list "
    "includes the events of all senders. Scheduled and archived events are included.",
    response_examples={"basic": {"events": [RECEIPT_EXAMPLE], "next_page_token": None}},
)
def list_receipts(
    session: Session, call: ApiRequest, query: ReceiptsQuery
) -> ApiResponse[ReceiptList]:
    """List receipts by correlation id or by recipient."""
    recipient_id = None
    if query.recipient is not None:
        recipient_id = resolve_agent_id(session, call.principal.tenant_id, query.recipient)
    filters = ReceiptQuery(recipient_id=recipient_id, **query.model_dump(exclude={"recipient"}))
    receipts, token = load_receipts(session, call.principal, filters)
    return ApiResponse({"events": receipts, "next_page_token": token})


@router.get(
    "/<event_id>",
    access=READ_ACCESS,
    tag="Receipts",
    summary="Get a receipt",
    description="Returns the status and result of an event that you published.\n\n"
    "With `wait_seconds`, the server responds as soon as the event is completed, quarantined, "
    "cancelled or expired. Otherwise it returns the current receipt when the time is up, or when "
    "it shuts down. Check `status`, and repeat the request to keep waiting.",
    awaited_id=lambda call: decode_id(Prefix.EVENT, call.path["event_id"]),
    response_examples={"completed": RECEIPT_EXAMPLE},
)
def get_receipt(
    session: Session, call: ApiRequest, event_id: str, query: fields.OutcomeQuery
) -> ApiResponse[Receipt]:
    """Return the receipt of one event, or keep waiting if the event has no outcome yet."""
    load = watch_receipt if call.may_wait else get_receipt_with_reason
    receipt = load(session, call.principal, parse_id(Prefix.EVENT, event_id))
    if isinstance(receipt, NoOutcome):
        return ApiResponse.no_outcome(receipt.recheck_seconds)
    return ApiResponse({"waiting_for": None} | receipt)


@router.post(
    "/<event_id>/cancel",
    access=any_of(ScopeAction.PUBLISH, TenantScope.EVENTS_CANCEL, TenantScope.EVENTS_PUBLISH),
    summary="Cancel an event",
    description="Cancels a waiting event immediately and returns 200. If the event is claimed, "
    "the server asks the consumer to stop and returns 202. The event is then cancelled unless "
    "the consumer acknowledges it.",
    examples={"basic": {"reason": "Replaced by a newer build."}},
    response_examples={
        "cancelled": {"event_id": schemas.EVENT_ID, "status": "cancelled"},
        "requested": {"event_id": schemas.EVENT_ID, "status": "cancel_requested"},
    },
    other_statuses={202: ("The event is claimed, so the consumer was asked to stop.", "requested")},
    problems=(errors.EventFinal,),
)
def cancel_event(
    session: Session, call: ApiRequest, event_id: str, body: CancelEventRequest
) -> ApiResponse[CancelEventResponse]:
    """Cancel an event, or request its cancellation if it is claimed."""
    status = cancel(session, call.principal, parse_id(Prefix.EVENT, event_id), body.reason)
    content = {"event_id": event_id, "status": status}
    return ApiResponse(content, 202 if status == CANCEL_REQUESTED else 200)


@agent_router.post(
    "/events",
    summary="Publish events to one agent",
    description=f"Publishes one event or a batch to the agent in the URL. {PUBLISH_DESCRIPTION}",
    examples={"basic": MESSAGE_EXAMPLE, "batch": {"events": [MESSAGE_EXAMPLE]}},
    **PUBLISH_OPTIONS,
)
def publish_to_agent(
    call: ApiRequest, agent_id: str, body: PublishToAgentBody
) -> ApiResponse[PublishResponse]:
    """Publish to the agent that the path names."""
    return handle_publish(call, body, path_agent_id=agent_id)
