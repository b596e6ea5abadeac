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
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from blueprints.model_text.fields import drop_empty
from blueprints.model_text.untrusted import WARNING, Untrusted

Result = dict[str, Any]
"""What a tool returns: JSON values, `Untrusted` content and a `LeaseList`. It always has `next`.

The model does not get the fields that are None, false, zero or empty.
"""

RESULT_BYTES = 9_500
PAGE_SIZE = 50
"""The number of agents, rooms or listed events in one result."""
PREVIEW_CHARACTERS = 64
"""A list is split before the content of its items is cut shorter than this."""
INCOMPLETE = (
    "Content with a continuation is cut. Pass that to read_more if you need the rest, and before "
    "you act on a request or an answer."
)
MORE_LEASES = "There are more leases. To see them, call read_more with the last continuation."
_SHARED_FIELDS = ("sender", "signed", "project")
"""The fields that are said once, in `all_leases`, if several leases have the same value."""


@dataclass(frozen=True, slots=True)
class LeaseList:
    """The `leases` of a result. `continuations[i]` lists the leases that follow `items[i]`."""

    items: Sequence[Result]
    continuations: Sequence[str]
    has_more: bool = False


def describe_next_page(token: str | None, step: str) -> Result:
    """Return `next` and any `next_page_token` for a page of a list."""
    more = " For more, call the same tool with next_page_token as page_token." if token else ""
    return {"next_page_token": token, "next": step + more}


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
    fields = _cut_content(drop_empty(result), characters)
    steps, shown = [fields.pop("next")], []
    if leases := fields.pop("leases", None):
        shown = [_cut_content(item, characters) for item in leases.items[:items]]
        fields = drop_empty({"all_leases": _take_shared(shown), "leases": shown}) | fields
    if any("continuation" in part for part in (fields, *shown)):
        steps.insert(0, INCOMPLETE)
    if leases and (leases.has_more or items < len(leases.items)):
        fields["continuation"] = leases.continuations[items - 1]
        steps.append(MORE_LEASES)
    has_content = any("untrusted_content" in part for part in (fields, *shown))
    return drop_empty({"warning": has_content and WARNING, **fields, "next": " ".join(steps)})


def _take_shared(items: Sequence[Result]) -> Result:
    """Remove those `_SHARED_FIELDS` from several leases that are the same in all, and return them."""
    shared = {}
    for name in _SHARED_FIELDS if len(items) > 1 else ():
        if name in items[0] and all(item.get(name) == items[0][name] for item in items):
            shared[name] = items[0][name]
            for item in items:
                del item[name]
    return shared


def _cut_content(fields: Result, characters: int) -> Result:
    cut = dict(fields)
    if content := fields.get("untrusted_content"):
        end = min(content.offset + characters, len(content.body))
        cut["untrusted_content"] = content.render(end)
        if content.offset or end < len(content.body):
            cut["part"] = f"characters {content.offset + 1} to {end} of {len(content.body)}"
        if end < len(content.body):
            cut["continuation"] = build_continuation(content, end)
    return cut
