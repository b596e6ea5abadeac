"""Lay out a proposal as labeled fields, a diff or a command, with nothing left out."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from itertools import islice, pairwise
from typing import NamedTuple

from blueprints.console.quarantine.line_diff import find_changes
from restante.accounts.redaction import iter_token_paths
from restante.questions.tool_calls import ToolCall

MAX_VALUES = 500
MAX_LABEL_LENGTH = 200
_WORDS = {"true": "Yes", "false": "No", "null": "Not set"}
_WORDS |= {'""': "Empty text", "[": "Empty list", "{": "No fields"}


class LabeledValue(NamedTuple):
    """One value of a proposal. Unless it `is_string`, `text` is a number or the console's word."""

    label: str
    text: str
    is_string: bool


def list_values(value: bytes, omit: Collection[str] = ()) -> list[LabeledValue] | None:
    """Flatten JSON text, except for the top-level fields in `omit`. Return None if it is too big."""
    tokens = list(islice(iter_token_paths(value.decode()), MAX_VALUES + 1))
    values = []
    for (token, path), (_, following) in pairwise([*tokens, ("", ())]):
        label = " / ".join(str(part + 1) if isinstance(part, int) else part for part in path)
        if len(tokens) > MAX_VALUES or len(label) > MAX_LABEL_LENGTH:
            return None
        if len(following) <= len(path) and not (path and path[0] in omit):
            is_string = token.startswith('"') and token not in _WORDS
            text = json.loads(token) if is_string else _WORDS.get(token, token)
            values.append(LabeledValue(label, text, is_string))
    return values


def lay_out_call(call: ToolCall) -> tuple[list[tuple[str, str]], list[str]]:
    """Return a call's code as (kind, text) blocks, and the arguments that then need no field."""
    shown = [call.sentence.field] if call.sentence.field else []
    match call.tool, call.arguments:
        case "Bash", {"command": str(command)} if command:
            return [("command", command)], ["command"]
        case "Write", {"content": str(content)} if content:
            return [("added", content.removesuffix("\n"))], [*shown, "content"]
        case "Edit", {"old_string": str(old), "new_string": str(new)}:
            if call.arguments.get("replace_all") is False:
                shown.append("replace_all")
            blocks = [(kind, "\n".join(lines)) for kind, lines in _compare(old, new) if lines]
            return blocks, [*shown, "old_string", "new_string"]
    return [], shown


def _compare(before: str, after: str) -> Iterator[tuple[str, list[str]]]:
    old, new = (text.split("\n") if text else [] for text in (before, after))
    position = 0
    for removed, added in find_changes(old, new) or [(range(len(old)), range(len(new)))]:
        yield "unchanged", new[position : added.start]
        yield "removed", old[removed.start : removed.stop]
        yield "added", new[added.start : added.stop]
        position = added.stop
    yield "unchanged", new[position:]
