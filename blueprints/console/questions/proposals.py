"""Lay out a proposal as labeled fields, a diff or a command, with nothing left out."""

from __future__ import annotations

import json
from collections.abc import Collection
from itertools import groupby, islice, pairwise
from typing import NamedTuple

from restante.accounts.redaction import iter_token_paths
from restante.questions.tool_calls import ToolCall

MAX_VALUES = 500
MAX_LABEL_LENGTH = 200
MAX_BLOCKS = 5_000
_LINE_KINDS = {" ": "unchanged", "-": "removed", "+": "added"}
_FIELDS_IN_DIFF = ("content", "old_string", "new_string", "replace_all", "new_source")
_CODE_FIELDS = frozenset(
    {"command", "cmd", "args", "argv", "script", "code", "sql", "diff", "patch"}
)
_WORDS = {"true": "Yes", "false": "No", "null": "Not set"}
_WORDS |= {'""': "Empty text", "[": "Empty list", "{": "No fields"}


class LabeledValue(NamedTuple):
    """One value of a proposal. Unless it `is_string`, `text` is a number or the console's word."""

    label: str
    text: str
    is_string: bool

    def is_prose(self, call: ToolCall | None) -> bool:
        """Return False if the value's name or its tool says that a program will read it."""
        if call and call.is_built_in:
            return self.label == "description"
        return not is_code(self.label)


def is_code(label: str) -> bool:
    """Return whether a value's name says that a program will read it."""
    return not _CODE_FIELDS.isdisjoint(label.lower().split(" / "))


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


def summarize_edit(text: str) -> str:
    """Return an edited JSON object as one line of labeled values, and any other text as it is."""
    try:
        values = list_values(text.encode()) if isinstance(json.loads(text), dict) else None
    except (ValueError, RecursionError):
        return text
    return " · ".join(f"{v.label}: {v.text}" for v in values or () if v.label) or text


def lay_out_call(call: ToolCall) -> tuple[list[tuple[str, str]], list[str]]:
    """Return a call's code as (kind, text) blocks, and the arguments that then need no field."""
    shown = [call.sentence.field] if call.sentence.field else []
    match call.tool, call.arguments:
        case "Bash", {"command": str(command)} if command:
            return [("command", command)], ["command"]
    if call.diff is None:
        return [], shown
    lines = call.diff.removesuffix("\n").split("\n") if call.diff else []
    groups = groupby(lines, lambda line: _LINE_KINDS.get(line[:1], "note"))
    blocks = [
        (
            kind,
            "\n".join(line.removeprefix("@@ ") if kind == "note" else line[1:] for line in group),
        )
        for kind, group in islice(groups, MAX_BLOCKS)
    ]
    shown += _FIELDS_IN_DIFF if call.changes_file else ()
    return [("note", call.diff)] if next(groups, None) else blocks, shown
