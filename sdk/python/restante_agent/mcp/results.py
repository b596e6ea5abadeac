"""The values that tools return, their text form, and their division into pages.

Some clients show the model only `structuredContent`, and others only the text. A tool therefore
returns one value, from which both are derived. Anything that another principal wrote goes into
`untrusted_content`; all other fields are set by Restante.

Codex cuts the middle out of a tool's output beyond about 10,000 bytes for some models. Claude Code
replaces output beyond 50,000 characters or 25,000 tokens with the path of a file. So large results
are split, and the `read_more` tool returns the rest.
"""

from __future__ import annotations

import json
import secrets
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Annotated, Any, NotRequired

from pydantic import Field, InstanceOf, WithJsonSchema
from typing_extensions import TypedDict  # Pydantic needs this one before Python 3.12.

from restante_agent import jsontext, untrusted
from restante_agent.api_types import Event, Page
from restante_agent.mcp.errors import ToolFailure, sanitize
from restante_agent.mcp.leases import Lease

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
            "The fence field is a fencing token. If the system that you write to accepts fencing "
            "tokens, send this value with each write."
        )
    if lease.cancel_requested:
        notes.append("The sender has cancelled this event. Stop working and release the event.")
    if event.expires_at is not None:
        info["expires_at"] = jsontext.format_timestamp(event.expires_at)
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
        "next": "Reading does not claim an event. Call claim before you work on an event."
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


RESULT_BYTES = 24_000
SMALL_RESULT_BYTES = 9_500
"""The limit for Codex, and for resources, whose handler does not know the client."""
PREVIEW_CHARACTERS = 400
"""A list is split before the content of its items is cut shorter than this."""
MAX_CACHED_CHARACTERS = 32 * 2**20
INCOMPLETE = (
    "This result is incomplete. Call read_more with each continuation, and join the parts of"
    " untrusted_content into one JSON text. Then: "
)
Fields = dict[str, Any]


class Continued(Result):
    untrusted_content: NotRequired[UntrustedText]
    leases: NotRequired[list[LeaseInfo]]
    events: NotRequired[list[EventInfo | PublishedInfo]]


class Pager:
    """Caches the omitted parts of recent results, up to `MAX_CACHED_CHARACTERS`."""

    def __init__(self) -> None:
        self._cache: OrderedDict[str, tuple[Fields, int]] = OrderedDict()

    def fit(self, result: Mapping[str, Any], limit_bytes: int) -> Fields:
        """Convert a tool's result to JSON values that take at most `limit_bytes` as JSON or as text.

        Each `Untrusted` becomes an untrusted block. Long content is cut first, so all list items
        stay visible if possible. Whatever is cut gets a `continuation` for `read_more`.
        """
        whole = _Page(result, characters=limit_bytes)
        if whole.size <= limit_bytes:
            return self._cache_omitted(whole)
        items = max(1, len(result.get(_list_name(result), ())))
        while items > 1 and _Page(result, PREVIEW_CHARACTERS, items).size > limit_bytes:
            items -= 1 + items // 8
        too_long = bisect_left(
            range(limit_bytes),
            True,
            lo=PREVIEW_CHARACTERS + 1,
            key=lambda characters: _Page(result, characters, items).size > limit_bytes,
        )
        return self._cache_omitted(_Page(result, too_long - 1, items))

    async def read_more(
        self,
        continuation: Annotated[str, Field(description="A continuation from an earlier result.")],
    ) -> Continued:
        """Get the next part of a result that was too large to return at once."""
        key, _, offset = continuation.partition("-")
        if key not in self._cache or not (offset.isdecimal() and len(offset) < 12):
            raise ToolFailure(
                f"The continuation {sanitize(continuation)[:100]} is unknown or has expired.",
                "Call held, receipt, memory_get or memory_list to get the content again.",
            )
        rest: Any = dict(self._cache[key][0])
        if "untrusted_content" in rest:
            rest["untrusted_content"] = replace(rest["untrusted_content"], offset=int(offset))
        continued: Continued = rest
        return continued

    def _cache_omitted(self, page: _Page) -> Fields:
        for key, rest in page.omitted.items():
            self._cache[key] = (rest, len(repr(rest)))
            self._cache.move_to_end(key)
        while len(self._cache) > len(page.omitted) and (
            sum(size for _, size in self._cache.values()) > MAX_CACHED_CHARACTERS
        ):
            self._cache.popitem(last=False)
        return page.fields


class _Page:
    """A result cut to `items` list items and `characters` of each content, and what that omits."""

    def __init__(
        self, result: Mapping[str, Any], characters: int, items: int | None = None
    ) -> None:
        self._characters, self._next = characters, result["next"]
        self.omitted: dict[str, Fields] = {}
        self.fields = self._cut_content(result)
        if name := _list_name(result):
            self.fields[name] = [self._cut_content(item) for item in result[name][:items]]
            if rest := result[name][len(self.fields[name]) :]:
                key = f"more_{secrets.token_hex(6)}"
                self.omitted[key] = {name: rest, "next": self._next}
                self.fields["continuation"] = f"{key}-0"
        del self.fields["next"]  # It comes last.
        self.fields["next"] = INCOMPLETE + self._next if self.omitted else self._next

    @property
    def size(self) -> int:
        """The length as indented JSON, which is at least the length of the text form."""
        return len(json.dumps(self.fields, indent=1))

    def _cut_content(self, fields: Mapping[str, Any]) -> Fields:
        content: Untrusted | None = fields.get("untrusted_content")
        if content is None:
            return dict(fields)
        start, length = content.offset, len(content.body)
        end = min(start + self._characters, length)
        source = content.source
        if end - start < length:
            source += f", characters {start + 1} to {end} of {length}"
        cut = {
            **fields,
            "untrusted_content": untrusted.fence(content.body[start:end], source=source),
        }
        if end < length:
            self.omitted[content.id] = {"untrusted_content": content, "next": self._next}
            cut["continuation"] = f"{content.id}-{end}"
        return cut


def _list_name(result: Mapping[str, Any]) -> str:
    return next((name for name in ("leases", "events") if name in result), "")
