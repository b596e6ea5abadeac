"""The bodies of publish requests, their size limits, and their conversion to `Publication`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, ClassVar, Literal, TypeVar

from pydantic import (
    Field,
    RootModel,
    model_validator,
)
from pydantic_core import PydanticCustomError

from blueprints.api_common import fields
from blueprints.api_common.raw_json import RawJson
from restante.accounts.names import NO_CONTROLS_MESSAGE, has_no_controls
from restante.errors import PayloadTooLarge, ValidationFailed
from restante.ids import Prefix, decode_id
from restante.inbox.events.publication import DEFAULT_TYPE, Publication, choose_type
from restante.inbox.events.titles import MAX_TITLE_LENGTH, TITLE_PATTERN
from restante.inbox.publishing.provenance import find_server_type, may_have_server_type
from restante_server.config import Settings
from restante_server.extensions import app_state
from restante_server.fairness.scheduler import pace

# Limits on one publish request. A payload counts once for each of its recipients.

MAX_EVENTS = 1000
MAX_TOTAL_BYTES = 32 * 1024 * 1024

_NO_REPORT: frozenset[str] = frozenset()
ReportedOutcome = Literal["completed", "quarantined", "expired", "cancelled"]
ShortText = Annotated[fields.PrintableText, Field(min_length=1, max_length=200)]
Title = Annotated[str, Field(max_length=MAX_TITLE_LENGTH, pattern=TITLE_PATTERN)]
CausationId = Annotated[
    ShortText | None,
    Field(
        description="The ID of the event or request that caused this one. If it names an event in "
        "your own inbox, the new event has one more hop than that event. Beyond the project's "
        "`max_hops`, the new event is stored in quarantine with the reason `loop`."
    ),
]


def _check_size(
    payloads: Sequence[RawJson],
    recipient_lists: Sequence[Sequence[str]],
    max_payload_bytes: int,
    *,
    is_batch: bool,
) -> None:
    """Check the size of each payload, and the total events and bytes of a request.

    Args:
        payloads: The payload of each message.
        recipient_lists: The recipients of each message, in the same order.
        max_payload_bytes: The limit for one payload.
        is_batch: Whether the body has an `events` list. This determines the error's pointer.

    Raises:
        PayloadTooLarge: One payload, or the total, has too many bytes.
        ValidationFailed: The request would create too many events.
    """
    for index, payload in enumerate(payloads):
        if len(payload.text) > max_payload_bytes:
            pointer = f"/events/{index}/payload" if is_batch else "/payload"
            raise PayloadTooLarge.for_payload(len(payload.text), max_payload_bytes, pointer)
    count = sum(map(len, recipient_lists))
    if count > MAX_EVENTS:
        raise ValidationFailed.at(
            "",
            f"The request would create {count} events, and the limit is {MAX_EVENTS}. Split it "
            "into smaller requests.",
        )
    total_bytes = sum(
        len(names) * len(raw.text) for names, raw in zip(recipient_lists, payloads, strict=True)
    )
    if total_bytes > MAX_TOTAL_BYTES:
        raise PayloadTooLarge(
            f"The payloads total {total_bytes} bytes, counted once per recipient, and the limit "
            f"is {MAX_TOTAL_BYTES}. Split the request into smaller ones.",
            limit_bytes=MAX_TOTAL_BYTES,
        )


class AgentPublication(fields.RequestModel):
    """An event to publish, without its recipients."""

    default_type: ClassVar[str] = DEFAULT_TYPE

    project: fields.OptionalProject = None
    type: Annotated[fields.PrintableText, Field(min_length=1, max_length=128)] | None = Field(
        default=None,
        description="The event type, such as `build.finished`. Defaults to the payload's `type` "
        "if that is a string, or else to `message` (`request` for a question).",
    )
    title: Title | None = Field(None, description="One line that names the event for people.")
    payload: fields.Payload = Field(
        description="A JSON object, which is delivered byte for byte. The default size limit is "
        "256 KiB."
    )
    priority: Annotated[int, Field(ge=-100, le=100), fields.JSON_INT] = Field(
        default=0, description="Higher priorities are claimed first."
    )
    correlation_id: ShortText | None = Field(
        None, description="Your ID for a group of related events. You can list receipts by this ID."
    )
    causation_id: CausationId = None
    reply_to: fields.AgentAddress | None = Field(
        None,
        description="The name or ID of the agent that should receive replies. The server does "
        "not send replies automatically.",
    )
    ordering_key: ShortText | None = Field(
        None,
        description="Events with the same key in one inbox and project are processed one at a "
        "time, in order. A scheduled event takes its place in that order when it becomes due.",
    )
    available_at: fields.Timestamp | None = Field(
        None,
        description="Schedules the event for this time (RFC 3339). The default limit is 366 days "
        "ahead. Cannot be combined with `delay_seconds`.",
    )
    delay_seconds: fields.Seconds | None = Field(
        None,
        description="Schedules the event for this many seconds from now. The default limit is "
        "366 days. Cannot be combined with `available_at`.",
    )
    expires_at: fields.Timestamp | None = Field(
        None,
        description="When the event expires if it is still waiting (RFC 3339). Cannot be "
        "combined with `expires_in_seconds`.",
    )
    expires_in_seconds: fields.PositiveSeconds | None = Field(
        None,
        description="The event expires if it is still waiting this many seconds after it becomes "
        "available. Cannot be combined with `expires_at`.",
    )
    max_attempts: Annotated[int, Field(ge=1, le=100), fields.JSON_INT] | None = Field(
        None,
        description="The number of failed attempts after which the event moves to quarantine. "
        "The default is 5, unless the project or the server is configured otherwise.",
    )
    backoff: fields.Backoff | None = Field(
        None,
        description="The delay between retries, to which the server applies random jitter. By "
        "default, the project's `backoff` applies. Without one, the delays after a release with an "
        "error are about 5 seconds, 50 seconds, 8 minutes and then 1 hour.",
    )
    corrects: Annotated[fields.IdText, Field(pattern="^evt_[0-9a-f]{32}$")] | None = Field(
        default=None, description="The ID of an earlier event that this event corrects."
    )
    idempotency_key: fields.Key | None = Field(
        None,
        description="Prevents duplicates of this event. If you already sent a recipient an event "
        "with this key, the server returns that event with its current status. A repeat may have "
        "a different `causation_id`.",
    )
    supersedes_key: ShortText | None = Field(
        None,
        description="Cancels your earlier events that have the same key, recipient and project, "
        "with the reason `superseded`. A claimed event may finish, but is cancelled instead of "
        "being retried. Quarantined events stay.",
    )
    report: Annotated[list[ReportedOutcome], Field(max_length=4)] | None = Field(
        None,
        description="The outcomes for which you want a `delivery_report` event in your own "
        "inbox. The report for `completed` contains the `result`. Only agents can receive "
        "reports, because services have no inbox.",
    )

    @model_validator(mode="after")
    def _check_exclusive_fields(self) -> AgentPublication:
        if self.available_at is not None and self.delay_seconds is not None:
            raise PydanticCustomError(
                "twice", "Provide either available_at or delay_seconds, but not both."
            )
        if self.expires_at is not None and self.expires_in_seconds is not None:
            raise PydanticCustomError(
                "twice", "Provide either expires_at or expires_in_seconds, but not both."
            )
        return self

    def named_recipients(self) -> Sequence[str]:
        """Return no recipients, because the path names the recipient."""
        return ()


class AddressedPublication(AgentPublication):
    """An event to publish to each of its recipients."""

    recipients: Annotated[list[fields.AgentAddress], Field(min_length=1, max_length=MAX_EVENTS)] = (
        Field(
            description="The names or IDs of the agents to publish to. Each agent gets its own event."
        )
    )

    def named_recipients(self) -> Sequence[str]:
        """Return the recipients' names or ids as they were sent."""
        return self.recipients


T = TypeVar("T")
Batch = Annotated[list[T], Field(min_length=1, max_length=MAX_EVENTS)]


class AgentPublicationBatch(fields.RequestModel):
    """A batch of events for the agent in the URL."""

    events: Batch[AgentPublication] = Field(description="The events to publish, in order.")


class AddressedPublicationBatch(fields.RequestModel):
    """A batch of events, each with its own recipients."""

    events: Batch[AddressedPublication] = Field(description="The events to publish, in order.")


class PublishRequest(RootModel[AddressedPublication | AddressedPublicationBatch]):
    """One event with its recipients, or a batch in `events`."""

    @staticmethod
    def variant(value: dict[str, Any]) -> type[fields.RequestModel]:
        """Return the model that validates this body."""
        return AddressedPublicationBatch if "events" in value else AddressedPublication


class PublishToAgentRequest(RootModel[AgentPublication | AgentPublicationBatch]):
    """One event for the agent in the URL, or a batch in `events`."""

    @staticmethod
    def variant(value: dict[str, Any]) -> type[fields.RequestModel]:
        """Return the model that validates this body."""
        return AgentPublicationBatch if "events" in value else AgentPublication


PublishBody = Annotated[AddressedPublication | AddressedPublicationBatch, PublishRequest]
PublishToAgentBody = Annotated[AgentPublication | AgentPublicationBatch, PublishToAgentRequest]


def list_messages(body: PublishBody | PublishToAgentBody) -> Sequence[AgentPublication]:
    """Return the messages of a batch, or the only message of any other body."""
    return [body] if isinstance(body, AgentPublication) else body.events


def precheck_types(messages: Sequence[AgentPublication]) -> bool:
    """Return whether no payload has a reserved type, so that the transaction need not parse them."""
    for message in messages:
        if may_have_server_type(text := message.payload.text):
            pace()
            # A payload over the limit may be invalid JSON.
            if len(text) > app_state().settings.payload_limit_bytes or find_server_type(text):
                return False
    return True


def build_publications(
    body: PublishBody | PublishToAgentBody,
    settings: Settings,
    agent_ids: Mapping[str, bytes],
    *,
    resolve_project: Callable[[str | None], str],
    path_agent_id: str | None = None,
    traceparent: str | None = None,
    types_checked: bool = False,
) -> list[Publication]:
    """Convert a request body to the engine's publications.

    `agent_ids` resolves everything that `list_addresses` returns. `resolve_project` gives the slug
    for a message's optional project. `path_agent_id` is the recipient, if the path names one.
    `types_checked` is the result of `precheck_types`. Raises PayloadTooLarge and ValidationFailed.
    """
    is_batch = not isinstance(body, AgentPublication)
    messages = list_messages(body)
    recipient_lists = [
        [path_agent_id] if path_agent_id is not None else message.named_recipients()
        for message in messages
    ]
    payloads = [message.payload for message in messages]
    _check_size(payloads, recipient_lists, settings.payload_limit_bytes, is_batch=is_batch)
    publications: list[Publication] = []
    for index, (message, names) in enumerate(zip(messages, recipient_lists, strict=True)):
        pointer = f"/events/{index}" if is_batch else ""
        recipients = tuple([agent_ids[text] for text in names])
        if len(set(recipients)) < len(recipients):
            raise ValidationFailed.at(
                f"{pointer}/recipients",
                "The list contains the same agent twice. List each recipient once.",
            )
        project = resolve_project(message.project)
        publication = _build_publication(
            message,
            recipients,
            agent_ids,
            project=project,
            event_type=message.type or _read_payload_type(message, pointer),
            traceparent=traceparent,
        )
        publication.payload_type_checked = types_checked
        publications.append(publication)
    return publications


def list_addresses(messages: Sequence[AgentPublication], path_agent_id: str | None) -> set[str]:
    """Return the agent names and ids that a request uses as recipients or as `reply_to`."""
    addresses = {path_agent_id}
    for message in messages:
        addresses.update(message.named_recipients(), [message.reply_to])
    return {text for text in addresses if text is not None}


def _read_payload_type(message: AgentPublication, pointer: str) -> str:
    event_type = choose_type(message.payload.value, message.default_type)
    if not 1 <= len(event_type) <= 128:
        raise ValidationFailed.at(
            f"{pointer}/type",
            "is required if the payload's `type` does not have 1 to 128 characters",
        )
    if not has_no_controls(event_type):
        raise ValidationFailed.at(f"{pointer}/payload/type", NO_CONTROLS_MESSAGE)
    return event_type


def _build_publication(
    message: AgentPublication,
    recipients: tuple[bytes, ...],
    agent_ids: Mapping[str, bytes],
    *,
    project: str,
    event_type: str,
    traceparent: str | None,
) -> Publication:
    corrects = None if message.corrects is None else decode_id(Prefix.EVENT, message.corrects)
    backoff = message.backoff
    return Publication(
        recipients=recipients,
        project=project,
        type=event_type,
        payload=message.payload.text,
        title=message.title,
        priority=message.priority,
        correlation_id=message.correlation_id,
        causation_id=message.causation_id,
        reply_to=None if message.reply_to is None else agent_ids[message.reply_to],
        ordering_key=message.ordering_key,
        available_at=message.available_at,
        delay_seconds=message.delay_seconds,
        expires_at=message.expires_at,
        expires_in_seconds=message.expires_in_seconds,
        max_attempts=message.max_attempts,
        backoff=None if backoff is None else (backoff.base_seconds, backoff.max_seconds),
        corrects=corrects,
        idempotency_key=message.idempotency_key,
        supersedes_key=message.supersedes_key,
        report=_NO_REPORT if message.report is None else frozenset(message.report),
        traceparent=traceparent,
    )
