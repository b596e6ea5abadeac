"""Publish, and what became of what one has published (contract 6.1)."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Annotated, Any, Literal

from flask import Blueprint
from pydantic import Field, model_validator

from blueprints.agents.blueprint import agents
from blueprints.api import schemas
from blueprints.api.auth import any_of
from blueprints.api.body_limits import BodyLimit
from blueprints.api.call import Affects, Call, Reply
from blueprints.api.cloud_events import AddressedCloudEvent, PublishedCloudEvent, taking
from blueprints.api.endpoint import Endpoint, once
from blueprints.api.fields import Answer, Body, IdText, PageToken, Query, QueryLimit, Reason
from blueprints.api.middleware import note_published, publishers_traceparent
from blueprints.api.schemas import (
    LastError,
    LastProgress,
    Producer,
    Status,
    StoredResult,
    WireInstant,
)
from blueprints.producers.schemas import (
    AddressedMessage,
    Message,
    PublishBody,
    PublishHereBody,
    publications_of,
)
from restante.errors import (
    EventFinal,
    IdempotencyInFlight,
    IdempotencyKeyReused,
    InboxFull,
    PageTokenInvalid,
    PayloadTooLarge,
    RecipientRefused,
    ValidationFailed,
)
from restante.inbox.cancel import CANCEL_REQUESTED, cancel
from restante.inbox.publishing.publication import Publication, Published
from restante.inbox.publishing.publish import publish, write
from restante.inbox.publishing.reachability import MOST_RECIPIENTS
from restante.inbox.publishing.receipts import ReceiptQuery, list_receipts, receipt
from restante.lifecycle import STATUS_OF
from restante.permissions.scopes import TenantScope, Verb
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.mysql.group_commit import LARGE, Kind, Sharing
from restante.storage.transaction import Session
from restante_server.extensions import house

# MERGED blueprints/publishing
# Publish for the two addresses that do: everybody's, and that of the agent who is written to.

PROBLEMS = (RecipientRefused, IdempotencyKeyReused, IdempotencyInFlight, InboxFull, PayloadTooLarge)
DESCRIPTION = (
    "All events of a call are written, or none. Recipients are rung once they are committed. With an "
    "`Idempotency-Key` a repeat is answered with the first run's events. A CloudEvent is one publication: "
    "it is the payload, and its `source` and `id` are its idempotency key."
)
MESSAGE: dict[str, Any] = {
    "project": "main",
    "payload": schemas.PAYLOAD,
    "ordering_key": "acme/site",
    "correlation_id": "release-2031-05",
}
MADE: dict[str, Any] = {
    "event_id": schemas.EVENT_ID,
    "recipient_id": schemas.AGENT_ID,
    "sequence_number": 1045,
    "status": "pending",
    "reachability": {"mode": "away", "last_seen_at": None, "pending": 1},
}


class Reachable(Answer):
    """How a recipient can be reached just now: it has a stream open, it polls, or it is away."""

    mode: Literal["stream", "poll", "callback", "away"]
    last_seen_at: WireInstant | None
    pending: int = Field(
        description="What waits for it, perhaps with what was taken in the last second; at most "
        "10,000, then `capped`."
    )
    capped: bool | None = None


class PublishedEvent(Answer):
    """An event for one recipient; `existing`: this producer had published it before under its key."""

    event_id: str
    recipient_id: str
    sequence_number: int | None
    status: Status
    existing: bool | None = None
    reachability: Reachable | None = Field(
        default=None, description="Told for calls to up to ten recipients."
    )


class PublishAnswer(Answer):
    """In the order listed: publication by publication, recipient by recipient."""

    events: list[PublishedEvent]


def shares(call: Call) -> Sharing | None:
    """Publications for one inbox may be written with others': inbox rows are locked in order."""
    body = call.body
    messages: Sequence[Message] = [body] if isinstance(body, Message) else body.events
    events = sum(1 + len(message.payload.more) for message in messages)
    if events > LARGE:
        return None
    here = call.path.get("agent_id")
    named = {here} if here else {n for message in messages for n in message.named_recipients()}
    if len(named) > 1 or any(message.idempotency_key for message in messages):
        return None
    (inbox,) = named
    return Sharing(kind=Kind.PUBLISH, order=inbox.encode(), events=events)


def named_projects(call: Call) -> set[str]:
    """Return the slugs of the projects that a publish request names."""
    body = call.body
    return {message.project for message in ([body] if isinstance(body, Message) else body.events)}


def publish_call(session: Session, call: Call, *, here: str | None = None) -> Reply:
    """Publish what the body says; `here`: the agent of the address."""
    publications = publications_of(
        call.body, house().settings, here=here, traceparent=publishers_traceparent(call.request)
    )

    def create() -> list[dict[str, Any]]:
        try:
            published = publish(session, call.principal, publications)
        except ValidationFailed as error:
            raise error if hasattr(call.body, "events") else _of_the_body(error) from None
        write(session)
        made = told_of(published)
        note_published(call.request, made)
        return made

    return once(
        session,
        call,
        create,
        render=lambda made: {"events": _with_reachability(session, made)},
        latest_at=lambda: latest(session, publications),
    )


def told_of(published: Sequence[Published]) -> list[dict[str, Any]]:
    """What is told of published events, without how their recipients can be reached."""
    names = {r: encode_id(Prefix.AGENT, r) for r in {event.recipient_id for event in published}}
    made: list[dict[str, Any]] = []
    for event in published:
        members = {
            "event_id": encode_id(Prefix.EVENT, event.event_id),
            "recipient_id": names[event.recipient_id],
            "sequence_number": event.sequence_number,
            "status": STATUS_OF[event.state],
        }
        if event.existing:
            members["existing"] = True
        made.append(members)
    return made


def _with_reachability(session: Session, made: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The same, with how each recipient can be reached, where there are few."""
    heads = {event["recipient_id"]: 0 for event in made}
    if len(heads) > MOST_RECIPIENTS:
        return made
    for event in made:
        if (event["sequence_number"] or 0) > heads[event["recipient_id"]]:
            heads[event["recipient_id"]] = event["sequence_number"]
    raw = {told: decode_id(Prefix.AGENT, told) or b"" for told in heads}
    known = house().reachability.of(session, {raw[told]: head for told, head in heads.items()})
    return [{**event, "reachability": known[raw[event["recipient_id"]]]} for event in made]


def latest(session: Session, publications: Sequence[Publication]) -> datetime | None:
    """When the last of them is available, where that is later than now."""
    if all(p.available_at is None and not p.delay_seconds for p in publications):
        return None
    now = database_now(session)
    times = (p.available_at or now + timedelta(seconds=p.delay_seconds or 0) for p in publications)
    return max(now, *times)


def _of_the_body(error: ValidationFailed) -> ValidationFailed:
    """The engine's pointers go into a list; a single publication is the body itself."""
    return ValidationFailed(
        errors=[
            {**fault, "pointer": fault["pointer"].removeprefix("/events/0")}
            for fault in error.members["errors"]
        ]
    )


# MERGED blueprints/events

blueprint = Blueprint("events", __name__, url_prefix="/api/v1/events")


class Receipt(Answer):
    """How far an event has come, as its producer sees it."""

    event_id: str
    recipient_id: str
    sequence_number: int | None
    project: str
    type: str
    correlation_id: str | None
    producer: Producer
    status: Status
    stage: Literal[
        "accepted",
        "available",
        "read",
        "claimed",
        "completed",
        "quarantined",
        "cancelled",
        "expired",
    ]
    attempts: int
    accepted_at: WireInstant
    available_at: WireInstant
    read_at: WireInstant | None = Field(
        description="When a page of the inbox first showed the event to its agent, or the agent's "
        "cursor in that project passed it. It can be up to ten seconds late and never changes."
    )
    claimed_at: WireInstant | None
    completed_at: WireInstant | None
    cancelled_at: WireInstant | None
    expired_at: WireInstant | None
    expiry_reason: Literal["expires_at", "retention"] | None = Field(
        description="Why the event expired: its own deadline, or it was still pending when the "
        "retention period ended."
    )
    quarantined_at: WireInstant | None
    result: StoredResult
    progress: LastProgress
    last_error: LastError | None


class ReceiptsQuery(Query):
    """Which receipts."""

    correlation_id: Annotated[str, Field(min_length=1, max_length=200)] | None = None
    recipient: IdText | None = None
    limit: QueryLimit = 10
    page_token: PageToken | None = None

    @model_validator(mode="after")
    def _one_list(self) -> ReceiptsQuery:
        if (self.correlation_id is None) == (self.recipient is None):
            raise ValidationFailed.at(
                "", "give one of correlation_id and recipient: it names the list"
            )
        return self


class Receipts(Answer):
    """A page of receipts."""

    events: list[Receipt]
    next_page_token: str | None


class CancelBody(Body):
    """Why."""

    reason: Reason


class Cancelled(Answer):
    """What the cancel came to."""

    event_id: str
    status: Literal["cancelled", "cancel_requested"]


RECEIPT: dict[str, Any] = {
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
    "accepted_at": schemas.CREATED_AT,
    "available_at": schemas.CREATED_AT,
    "read_at": None,
    "claimed_at": schemas.CREATED_AT,
    "completed_at": schemas.LATER,
    "cancelled_at": None,
    "expired_at": None,
    "expiry_reason": None,
    "quarantined_at": None,
    "result": {"pull_request": 17},
    "progress": {"step": 3},
    "last_error": None,
}
READERS = any_of(Verb.READ, Verb.PUBLISH, TenantScope.EVENTS_READ, TenantScope.EVENTS_PUBLISH)


@Endpoint(
    method="POST",
    access=any_of(Verb.PUBLISH, TenantScope.EVENTS_PUBLISH),
    tag="Publishing",
    summary="Publish",
    description=DESCRIPTION,
    body=PublishBody,
    examples={
        "one": {"recipients": [schemas.AGENT_ID], **MESSAGE},
        "many": {
            "events": [
                {"recipients": [schemas.AGENT_ID, schemas.WORKER_ID], **MESSAGE},
                {"recipients": [schemas.AGENT_ID], **MESSAGE, "delay_seconds": 60},
            ]
        },
    },
    also=taking(AddressedMessage, AddressedCloudEvent, restanterecipients=schemas.AGENT_ID),
    answer=PublishAnswer,
    answer_examples={"one": {"events": [MADE]}},
    status=201,
    problems=PROBLEMS,
    creates=True,
    traced=True,
    projects=named_projects,
    shares=shares,
    body_limit=BodyLimit.BATCH,
).route(blueprint, "", changes=Affects.EVENTS)
def publish_events(session: Session, call: Call) -> Reply:
    """Publish."""
    return publish_call(session, call)


@Endpoint(
    method="GET",
    access=READERS,
    tag="Publishing",
    summary="List receipts",
    description="What this principal has published of one correlation or to one recipient, oldest first; "
    "with `tenant:events:read` what anybody of the tenant has. Events that are archived are in the list of "
    "their correlation only.",
    query=ReceiptsQuery,
    answer=Receipts,
    answer_examples={"one": {"events": [RECEIPT], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(blueprint, "")
def list_events(session: Session, call: Call) -> Reply:
    """Receipts."""
    asked: ReceiptsQuery = call.query
    recipient_id = None
    if asked.recipient is not None:
        recipient_id = decode_id(Prefix.AGENT, asked.recipient)
        if recipient_id is None:  # it is nobody's id, so there is nothing for it
            return Reply({"events": [], "next_page_token": None})
    receipts, token = list_receipts(
        session,
        call.principal,
        ReceiptQuery(
            correlation_id=asked.correlation_id,
            recipient_id=recipient_id,
            limit=asked.limit,
            page_token=asked.page_token,
        ),
    )
    return Reply({"events": receipts, "next_page_token": token})


@Endpoint(
    method="GET",
    access=READERS,
    tag="Publishing",
    summary="Read a receipt",
    description="How far an event of one's own has come, and its result.",
    answer=Receipt,
    answer_examples={"completed": RECEIPT},
).route(blueprint, "/<event_id>")
def read_receipt(session: Session, call: Call) -> Reply:
    """One receipt."""
    return Reply(receipt(session, call.principal, call.event_id()))


@Endpoint(
    method="POST",
    access=any_of(Verb.PUBLISH, TenantScope.EVENTS_CANCEL, TenantScope.EVENTS_PUBLISH),
    tag="Publishing",
    summary="Cancel an event",
    description="One that waits is cancelled: 200. Of one that somebody holds, its holder is asked to "
    "stop: 202; any end but its ack cancels it.",
    body=CancelBody,
    examples={"plain": {"reason": "Replaced by a newer build."}},
    answer=Cancelled,
    answer_examples={
        "cancelled": {"event_id": schemas.EVENT_ID, "status": "cancelled"},
        "requested": {"event_id": schemas.EVENT_ID, "status": "cancel_requested"},
    },
    other_statuses={202: ("Its holder is asked to stop.", "requested")},
    problems=(EventFinal,),
).route(blueprint, "/<event_id>/cancel", changes=Affects.EVENTS)
def cancel_event(session: Session, call: Call) -> Reply:
    """Cancel."""
    status = cancel(session, call.principal, call.event_id(), call.body.reason)
    content = {"event_id": call.path["event_id"], "status": status}
    return Reply(content, 202 if status == CANCEL_REQUESTED else 200)


# MERGED blueprints/agents/events
# Publish to the agent of the address (contract 6.1): what anybody of the tenant may call.


@Endpoint(
    method="POST",
    access=any_of(Verb.PUBLISH, TenantScope.EVENTS_PUBLISH),
    tag="Publishing",
    summary="Publish to this agent",
    description=DESCRIPTION,
    body=PublishHereBody,
    examples={"one": MESSAGE, "many": {"events": [MESSAGE]}},
    also=taking(Message, PublishedCloudEvent),
    answer=PublishAnswer,
    answer_examples={"one": {"events": [MADE]}},
    status=201,
    problems=PROBLEMS,
    creates=True,
    traced=True,
    projects=named_projects,
    shares=shares,
    body_limit=BodyLimit.BATCH,
).route(agents, "/events", changes=Affects.EVENTS)
def publish_here(session: Session, call: Call) -> Reply:
    """Publish."""
    return publish_call(session, call, here=call.path["agent_id"])
