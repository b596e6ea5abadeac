"""The values that tools return, and their text form.

Some clients show the model only `structuredContent`, and others only the text. A tool therefore
returns one value, from which both are derived. Anything that another principal wrote goes into
`untrusted_content`; all other fields are set by Restante.
"""

from __future__ import annotations

import json
import secrets
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Annotated, Any, NotRequired

from pydantic import InstanceOf, WithJsonSchema
from typing_extensions import TypedDict  # Pydantic needs this one before Python 3.12.

from restante_agent import instants, untrusted
from restante_agent.mcp.lease import Lease
from restante_agent.model.event import Event
from restante_agent.model.inbox import Page

# The types are spelled out because clients pass an untyped argument as a string.
JsonValue = Annotated[
    Any,
    WithJsonSchema(
        {
            "anyOf": [
                {"type": "object", "additionalProperties": True},
                {"type": "array", "items": {}},
                *({"type": name} for name in ("string", "number", "boolean", "null")),
            ]
        }
    ),
]


@dataclass(frozen=True, slots=True)
class Untrusted:
    """JSON text that others wrote. The model is shown the part from `offset` on, in an untrusted block."""

    body: str
    source: str
    offset: int = 0
    id: str = field(default_factory=lambda: f"more_{secrets.token_hex(6)}")

    @classmethod
    def of(cls, content: Any, *, source: str) -> Untrusted:
        return cls(untrusted.encode(content), source)


UntrustedText = Annotated[InstanceOf[Untrusted], WithJsonSchema({"type": "string"})]


class Result(TypedDict):
    next: str
    continuation: NotRequired[str]


class WithContent(TypedDict):
    untrusted_content: UntrustedText
    continuation: NotRequired[str]


class EventInfo(WithContent):
    event_id: str
    project: str
    sender: str | None
    status: str


class LeaseInfo(EventInfo):
    lease: str
    attempt: int
    max_attempts: int | None
    cancel_requested: bool
    fence: NotRequired[int]
    expires_at: NotRequired[str]
    redriven: NotRequired[bool]
    note: NotRequired[str]


class PublishedInfo(TypedDict):
    event_id: str
    recipient_id: str
    status: str


class OpenEvents(Result):
    events: list[EventInfo]
    has_more: bool


def describe_event(event: Event) -> EventInfo:
    """Describe an event. What its sender or an earlier holder wrote goes in an untrusted block."""
    optional = {
        "producer_name": event.producer.name if event.producer else None,
        "correlation_id": event.correlation_id,
        "causation_id": event.causation_id,
        "reply_to": event.reply_to,
        "ordering_key": event.ordering_key,
        "progress": event.raw.get("progress"),
    }
    content = {
        "type": event.type,
        **{name: value for name, value in optional.items() if value is not None},
        "payload": event.payload,
    }
    return {
        "event_id": event.event_id,
        "project": event.project,
        "sender": event.producer.id if event.producer else None,
        "status": event.status,
        "untrusted_content": Untrusted.of(content, source=untrusted.describe_sender(event)),
    }


def describe_lease(lease: Lease) -> LeaseInfo:
    """Describe a claimed event. The claim generation is left out: the model uses the lease's name."""
    event = lease.event
    info: LeaseInfo = {
        "lease": lease.name,
        "attempt": event.attempts,
        "max_attempts": event.max_attempts,
        "cancel_requested": lease.cancel_requested,
        **describe_event(event),  # type: ignore[typeddict-item]  # the optional keys follow
    }
    notes = []
    if event.claim_generation > 1:
        notes.append("This event was claimed before. Check whether the work is already done.")
    if event.fence is not None:
        info["fence"] = event.fence
        notes.append(
            "The fence field is a fencing number. Pass it to the resource that you change,"
            " if that accepts one."
        )
    if lease.cancel_requested:
        notes.append("The sender has cancelled this event. Stop and release it.")
    if event.expires_at is not None:
        info["expires_at"] = instants.render(event.expires_at)
    if event.redriven is not None:
        info["redriven"] = event.redriven
    if notes:
        info["note"] = " ".join(notes)
    return info


def describe_open_events(page: Page) -> OpenEvents:
    """Describe events that the model has read but not claimed."""
    return {
        "events": [describe_event(event) for event in page.events],
        "has_more": page.has_more,
        "next": "Reading does not claim an event. Call claim before you work on one."
        if page.events
        else "There are no open events. Call wait.",
    }


def render_text(result: Mapping[str, Any]) -> str:
    """Render every field as `name: value`. An untrusted block starts on a line of its own."""
    return "\n".join(_render_fields(result))


def _render_fields(fields: Mapping[str, Any]) -> Iterator[str]:
    for name, value in fields.items():
        if isinstance(value, list) and value and isinstance(value[0], dict):
            for index, item in enumerate(value):
                yield from (f"{name}[{index}]:", *_render_fields(item), "")
        elif isinstance(value, str):
            yield f"{name}:\n{value}" if "\n" in value else f"{name}: {value}"
        else:
            yield f"{name}: {json.dumps(value)}"
