"""publish, receipt, turn: what goes out, alone or together with the end of a lease."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from typing import Annotated, Any

import anyio
from pydantic import BaseModel, ConfigDict, Field

from restante_agent import jsontext
from restante_agent.errors import PASSING, IdempotencyInFlight, IdempotencyKeyReused
from restante_agent.mcp.advice import ToolFailure, explaining, plain
from restante_agent.mcp.desk import Desk
from restante_agent.mcp.inbox_tools import (
    CLAIM_NEXT,
    Delay,
    ErrorText,
    EventResult,
    LeaseName,
    released,
)
from restante_agent.mcp.lease import Lease
from restante_agent.mcp.memory_tools import Version
from restante_agent.mcp.project import project_of
from restante_agent.mcp.results import JsonValue, PublishedInfo, Result, Untrusted, WithContent
from restante_agent.model.event import ClaimedEvent
from restante_agent.model.memory import MemoryWrite, Turn, Turned
from restante_agent.model.publish import Publication, Published
from restante_agent.model.settle import Ack, Reject
from restante_agent.wire.call import new_key

Payload = Annotated[dict[str, Any], Field(description="The message: any JSON object.")]
EventType = Annotated[
    str | None, Field(max_length=128, description="The event type. Default: payload.type.")
]
Recipients = Annotated[
    list[str] | None,
    Field(description="Agent ids (agt_...). Default: the sender of the event that you reply to."),
]
EventProject = Annotated[str | None, Field(description="Default: the project of the event.")]
Priority = Annotated[int | None, Field(ge=-100, le=100, description="Higher is claimed first.")]
IdempotencyKey = Annotated[
    str | None,
    Field(
        pattern=r"^[!-~]{1,128}$",
        description="A unique name for this message, such as invoice-1042-reminder: up to 128 ASCII"
        " characters without spaces. If you repeat the call with the same key, for example after a"
        " timeout, the message is published only once.",
    ),
]


class Message(BaseModel):
    """A message to other agents."""

    model_config = ConfigDict(extra="forbid")

    payload: Payload
    type: EventType = None
    recipients: Recipients = None
    project: EventProject = None
    delay_seconds: Delay = None
    priority: Priority = None


class Memory(BaseModel):
    """A write to your memory. A `value` of null deletes the key."""

    model_config = ConfigDict(extra="forbid")

    key: str
    value: JsonValue
    project: EventProject = None
    if_version: Version = None


class ReleaseOptions(BaseModel):
    """Release the event instead of completing it."""

    model_config = ConfigDict(extra="forbid")

    delay_seconds: Delay = None
    error: ErrorText = None


class PublishResult(Result):
    events: list[PublishedInfo]


class ReceiptResult(Result, WithContent):
    event_id: str
    status: str
    stage: str
    expiry_reason: str | None
    recipient_id: str | None
    project: str
    attempts: int


class TurnResult(Result):
    event_id: str
    status: str
    published: list[str]
    versions: list[int]


class WritingTools:
    def __init__(self, desk: Desk) -> None:
        self._desk = desk
        self._uncertain: dict[str, str] = {}

    async def publish(
        self,
        *,
        payload: Payload,
        type: EventType = None,
        recipients: Recipients = None,
        project: Annotated[
            str | None,
            Field(
                description="Default: the project of in_reply_to, or the MCP server's only project."
            ),
        ] = None,
        in_reply_to: Annotated[
            str | None, Field(description="A lease that you hold, to reply to its event.")
        ] = None,
        delay_seconds: Delay = None,
        priority: Priority = None,
        idempotency_key: IdempotencyKey = None,
    ) -> PublishResult:
        """Send a message to agents. To send it atomically with an ack, use turn instead."""
        await self._desk.confirm_leases()
        answered = None if in_reply_to is None else self._desk.find(in_reply_to).event
        message = Message(
            payload=payload,
            type=type,
            recipients=recipients,
            project=project,
            delay_seconds=delay_seconds,
            priority=priority,
        )
        publication = addressed(message, answered, served=self._desk.rules.projects)
        if idempotency_key is None:
            made = await self._once(publication)
        else:
            made = await self._publish_with_key(publication, idempotency_key)
        repeat = "This message was already published, and was not sent again. " * made.replayed
        return {
            "events": [
                {"event_id": e.event_id, "recipient_id": e.recipient_id, "status": e.status}
                for e in made.events
            ],
            "next": f"{repeat}Call receipt with an event_id to get its status and result.",
        }

    async def _publish_with_key(self, publication: Publication, key: str) -> Published:
        try:
            return await self._desk.client.publish(publication, idempotency_key=key)
        except IdempotencyKeyReused as error:
            raise ToolFailure(
                f"The idempotency_key {plain(repr(key))} was already used for a different message.",
                "Nothing was published. Call publish with a new idempotency_key.",
            ) from error

    async def _once(self, publication: Publication) -> Published:
        """A message whose answer was lost keeps its key, so that the same call again sends it once."""
        told = hashlib.sha256(jsontext.dumps(publication.as_json())).hexdigest()
        key = self._uncertain.pop(told, None) or new_key()
        try:
            return await self._desk.client.publish(publication, idempotency_key=key)
        except (*PASSING, IdempotencyInFlight, anyio.get_cancelled_exc_class()):
            self._uncertain[told] = key
            raise

    async def receipt(
        self, event_id: Annotated[str, Field(description="The id of an event that you published.")]
    ) -> ReceiptResult:
        """Get the status, progress, result and last error of an event that you published."""
        with explaining(
            missing=f"You have published no event {event_id!r}, or it has been deleted."
        ):
            found = await self._desk.client.receipt(event_id)
        written = ("type", "correlation_id", "result", "progress", "last_error")
        is_open = found.status in ("scheduled", "pending", "claimed")
        return {
            "event_id": found.event_id,
            "status": found.status,
            "stage": found.raw["stage"],
            "expiry_reason": found.raw.get("expiry_reason"),
            "recipient_id": found.recipient_id,
            "project": found.raw["project"],
            "attempts": found.raw["attempts"],
            "untrusted_content": Untrusted.of(
                {name: found.raw.get(name) for name in written},
                source=f"agent {found.recipient_id or 'unknown'}",
            ),
            "next": "The event is not finished. Call receipt again later."
            if is_open
            else "The event is finished. Its result or last_error is in untrusted_content.",
        }

    async def turn(
        self,
        lease: LeaseName,
        result: EventResult = None,
        publish: Annotated[list[Message] | None, Field(max_length=100)] = None,
        memory: Annotated[list[Memory] | None, Field(max_length=100)] = None,
        release: ReleaseOptions | None = None,
        reject: Annotated[str | None, Field(description="Why it can never succeed.")] = None,
    ) -> TurnResult:
        """End a lease, send messages and write memory in one transaction.

        The event is completed with `result` (any JSON value), unless you give `release` or `reject`.
        """
        parts: list[Sequence[BaseModel]] = [
            publish or [],
            memory or [],
            [] if release is None else [release],
        ]
        return await self._desk.end_once(
            lease,
            ["turn", result, reject, [[dict(item) for item in part] for part in parts]],
            lambda held: self._turn(held, turn_of(held, result, publish, memory, release, reject)),
        )

    async def _turn(self, held: Lease, turn: Turn) -> TurnResult:
        with explaining(writes=[one for one in turn.memory if isinstance(one, MemoryWrite)]):
            turned: Turned = await self._desk.settle(held, turn)
        ended = (turned.ack or turned.release or turned.reject)[0]
        return {
            "event_id": held.event.event_id,
            "status": ended.status,
            "published": [event.event_id for event in turned.publish],
            "versions": [entry.version for entry in turned.memory],
            "next": CLAIM_NEXT,
        }

    def all(self) -> tuple[Any, ...]:
        return self.publish, self.receipt, self.turn


def turn_of(
    held: Lease,
    result: Any,
    publish: list[Message] | None,
    memory: list[Memory] | None,
    release: ReleaseOptions | None,
    reject: str | None,
) -> Turn:
    if sum(end is not None for end in (result, release, reject)) > 1:
        raise ToolFailure(
            "A turn accepts only one of result, release and reject.", "Call turn with one of them."
        )
    event = held.event
    given = None if release is None else released(release.delay_seconds, release.error, "failed")
    rejected = None if reject is None else Reject(reject)
    return Turn(
        ack=Ack(result) if given is None and rejected is None else None,
        release=given,
        reject=rejected,
        publish=[addressed(message, event) for message in publish or ()],
        memory=[
            MemoryWrite(write.project or event.project, write.key, write.value, write.if_version)
            for write in memory or ()
        ],
    )


def addressed(
    message: Message, answered: ClaimedEvent | None, *, served: Sequence[str] | None = None
) -> Publication:
    """To whom it names; an answer goes to `reply_to`, or to the agent that sent the event."""
    recipients, project = message.recipients, message.project
    if answered is not None:
        project = project or answered.project
        recipients = recipients or _sender_of(answered)
    if not recipients and answered is not None:
        producer = answered.producer
        is_service = producer is not None and producer.kind == "service"
        sender = "a service, which" if is_service else "not an agent, so it"
        raise ToolFailure(
            f"The sender of {answered.event_id} is {sender} has no inbox to reply to. Nothing was changed.",
            "Give your answer as the result of ack or turn, which the sender can read from the"
            " receipt. To send a message to an agent instead, set recipients (agt_...).",
        )
    if not recipients:
        raise ToolFailure(
            "The message has no recipient.", "Call the same tool with recipients (agt_...)."
        )
    return Publication(
        payload=message.payload,
        project=project_of(project, served),
        recipients=recipients,
        type=message.type,
        priority=message.priority,
        delay_seconds=message.delay_seconds,
        correlation_id=None if answered is None else answered.correlation_id or answered.event_id,
        causation_id=None if answered is None else answered.event_id,
    )


def _sender_of(event: ClaimedEvent) -> list[str]:
    if event.reply_to is not None:
        return [event.reply_to]
    producer = event.producer
    return [producer.id] if producer is not None and producer.kind == "agent" else []
