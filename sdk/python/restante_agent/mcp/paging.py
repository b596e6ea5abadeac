"""Splitting results that are too large for a client, and the `read_more` tool that returns the rest.

Codex cuts the middle out of a tool's output beyond about 10,000 bytes for some models. Claude Code
replaces output beyond 50,000 characters or 25,000 tokens with the path of a file.
"""

from __future__ import annotations

import json
import secrets
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import replace
from typing import Annotated, Any, NotRequired

from pydantic import Field

from restante_agent.mcp.advice import ToolFailure, plain
from restante_agent.mcp.results import (
    EventInfo,
    LeaseInfo,
    PublishedInfo,
    Result,
    Untrusted,
    UntrustedText,
)
from restante_agent.untrusted import fence

RESULT_BYTES = 24_000
SMALL_RESULT_BYTES = 9_500
"""The limit for Codex, and for resources, whose handler does not know the client."""
PREVIEW_CHARACTERS = 400
"""A list is split before the content of its items is cut shorter than this."""
KEPT_CHARACTERS = 32 * 2**20
INCOMPLETE = (
    "This result is incomplete. First call read_more with each continuation. Parts of an"
    " untrusted_content join into one JSON text. Then: "
)
Fields = dict[str, Any]


class Continued(Result):
    untrusted_content: NotRequired[UntrustedText]
    leases: NotRequired[list[LeaseInfo]]
    events: NotRequired[list[EventInfo | PublishedInfo]]


class Pager:
    """Keeps the omitted parts of recent results in memory, up to `KEPT_CHARACTERS`."""

    def __init__(self) -> None:
        self._kept: OrderedDict[str, tuple[Fields, int]] = OrderedDict()

    def fit(self, result: Mapping[str, Any], limit_bytes: int) -> Fields:
        """Convert a tool's result to JSON values that take at most `limit_bytes` as JSON or as text.

        Each `Untrusted` becomes an untrusted block. Long content is cut first, so all list items
        stay visible if possible. Whatever is cut gets a `continuation` for `read_more`.
        """
        whole = _Page(result, characters=limit_bytes)
        if whole.size <= limit_bytes:
            return self._keep(whole)
        items = max(1, len(result.get(_list_name(result), ())))
        while items > 1 and _Page(result, PREVIEW_CHARACTERS, items).size > limit_bytes:
            items -= 1 + items // 8
        too_long = bisect_left(
            range(limit_bytes),
            True,
            lo=PREVIEW_CHARACTERS + 1,
            key=lambda characters: _Page(result, characters, items).size > limit_bytes,
        )
        return self._keep(_Page(result, too_long - 1, items))

    async def read_more(
        self,
        continuation: Annotated[str, Field(description="A continuation from an earlier result.")],
    ) -> Continued:
        """Get the next part of a result that was too large to return at once."""
        key, _, offset = continuation.partition("-")
        if key not in self._kept or not (offset.isdecimal() and len(offset) < 12):
            raise ToolFailure(
                f"The continuation {plain(continuation)[:100]} is unknown or has expired.",
                "Call held, receipt, memory_get or memory_list to get the content again.",
            )
        rest: Any = dict(self._kept[key][0])
        if "untrusted_content" in rest:
            rest["untrusted_content"] = replace(rest["untrusted_content"], offset=int(offset))
        continued: Continued = rest
        return continued

    def _keep(self, page: _Page) -> Fields:
        for key, rest in page.omitted.items():
            self._kept[key] = (rest, len(repr(rest)))
            self._kept.move_to_end(key)
        while len(self._kept) > len(page.omitted) and (
            sum(size for _, size in self._kept.values()) > KEPT_CHARACTERS
        ):
            self._kept.popitem(last=False)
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
        cut = {**fields, "untrusted_content": fence(content.body[start:end], source=source)}
        if end < length:
            self.omitted[content.id] = {"untrusted_content": content, "next": self._next}
            cut["continuation"] = f"{content.id}-{end}"
        return cut


def _list_name(result: Mapping[str, Any]) -> str:
    return next((name for name in ("leases", "events") if name in result), "")
