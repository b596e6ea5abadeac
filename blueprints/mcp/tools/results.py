"""Convert what a tool returns to a result of bounded size, as structured content and as text.

Some clients show the model only `structuredContent`, and others only the text, so both are derived
from one value. Anything that others wrote is in `untrusted_content`. Restante sets all other fields.

Codex cuts the middle out of a tool's output beyond about 10,000 bytes, and a stateless server cannot
always tell which client is calling. So larger results are cut, and `read_more` returns the rest.
"""

from __future__ import annotations

import hashlib
import json
from base64 import urlsafe_b64encode
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from blueprints.mcp.tools.untrusted import Untrusted

Result = dict[str, Any]
"""What a tool returns: JSON values, `Untrusted` content and a `LeaseList`. It always has `next`."""

RESULT_BYTES = 9_500
PAGE_SIZE = 50
"""The number of agents or rooms in one result."""
PREVIEW_CHARACTERS = 64
"""A list is split before the content of its items is cut shorter than this."""
INCOMPLETE = (
    "This result is incomplete. Call read_more with each continuation, and join the parts of "
    "untrusted_content into one JSON text. Then: "
)


@dataclass(frozen=True, slots=True)
class LeaseList:
    """The `leases` of a result. `continuations[i]` lists the leases that follow `items[i]`."""

    items: Sequence[Result]
    continuations: Sequence[str]
    has_more: bool = False


def describe_next_page(page: Mapping[str, Any], last_step: str) -> Result:
    """Return `next` and any `next_page_token` for a page of one of the API's lists."""
    if (token := page["next_page_token"]) is None:
        return {"next": last_step}
    return {"next_page_token": token, "next": "For more, call the same tool with this page_token."}


def build_source(tool: str, arguments: Mapping[str, Any]) -> tuple[str, str]:
    """Return the `Untrusted.source` of content that a read-only tool returns for these arguments."""
    given = {name: value for name, value in arguments.items() if value is not None}
    text = json.dumps(given, separators=(",", ":"), ensure_ascii=False)
    return tool, urlsafe_b64encode(text.encode()).decode()


def build_continuation(content: Untrusted, end: int) -> str:
    """Return the argument with which `read_more` returns the content after `end`.

    It ends with a hash of the text up to there, so parts of two versions are never joined.
    """
    digest = hashlib.sha256(content.body[:end].encode()).hexdigest()[:8]
    return "/".join((*content.source, str(end), digest))


def fit(result: Result) -> Result:
    """Convert a tool's result to JSON values that take at most `RESULT_BYTES` as JSON or as text.

    Long content is cut first, so that all leases stay visible if possible.
    """
    items = len(result["leases"].items) if "leases" in result else 0
    if _fits(whole := _cut(result, RESULT_BYTES, items)):
        return whole
    while items > 1 and not _fits(_cut(result, PREVIEW_CHARACTERS, items)):
        items -= 1
    too_long = bisect_left(
        range(RESULT_BYTES),
        True,
        lo=PREVIEW_CHARACTERS + 1,
        key=lambda characters: not _fits(_cut(result, characters, items)),
    )
    return _cut(result, too_long - 1, items)


def _fits(fields: Result) -> bool:
    """Return whether the JSON form fits, with a space after each separator. The text is shorter."""
    return len(json.dumps(fields, ensure_ascii=False).encode()) <= RESULT_BYTES


def _cut(result: Result, characters: int, items: int) -> Result:
    """Keep `items` leases and `characters` of each content, and add continuations for the rest."""
    fields = _cut_content(result, characters)
    shown = []
    if leases := result.get("leases"):
        shown = fields["leases"] = [_cut_content(item, characters) for item in leases.items[:items]]
        if leases.has_more or items < len(leases.items):
            fields["continuation"] = leases.continuations[items - 1]
    is_incomplete = any("continuation" in part for part in (fields, *shown))
    step = fields.pop("next")  # It comes last.
    fields["next"] = INCOMPLETE + step if is_incomplete else step
    return fields


def _cut_content(fields: Result, characters: int) -> Result:
    cut = dict(fields)
    if content := fields.get("untrusted_content"):
        end = min(content.offset + characters, len(content.body))
        cut["untrusted_content"] = content.render(end)
        if end < len(content.body):
            cut["continuation"] = build_continuation(content, end)
    return cut


def render_text(fields: Mapping[str, Any]) -> str:
    """Render every field as `name: value`. An untrusted block starts on a line of its own."""
    return "\n".join(_render_fields(fields))


def _render_fields(fields: Mapping[str, Any]) -> Iterator[str]:
    for name, value in fields.items():
        if isinstance(value, list) and value and isinstance(value[0], dict):
            for index, item in enumerate(value):
                yield from (f"{name}[{index}]:", *_render_fields(item), "")
        elif isinstance(value, str):
            yield f"{name}:\n{value}" if "\n" in value else f"{name}: {value}"
        else:
            yield f"{name}: {json.dumps(value)}"
