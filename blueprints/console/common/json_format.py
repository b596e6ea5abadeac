"""Indent JSON for editors and diffs, keeping every key, string and number as it was received."""

from __future__ import annotations

import re

from restante.accounts.redaction import MARK, TOKEN
from restante.inbox.json_text import count_values

MAX_INDENTED = 512 * 1024
"""Characters of indented text. Indentation can make deeply nested JSON 60 times as long."""
MAX_INDENTED_VALUES = 20_000


def format_json(payload: bytes) -> str:
    """Indent JSON by two spaces.

    Invalid UTF-8 is shown as hexadecimal escapes. JSON that would grow beyond MAX_INDENTED, or has
    more than MAX_INDENTED_VALUES values, is returned without indentation.
    """
    text = payload.decode("utf-8", "backslashreplace")
    if count_values(payload) > MAX_INDENTED_VALUES:
        return text
    parts: list[str] = []
    depth, length, previous = 0, 0, ""
    for match in TOKEN.finditer(text):
        token = match[0]
        if token in "]}":
            depth -= 1
            parts.append(token if previous in ("[", "{") else _newline(depth) + token)
        elif token in (",", ":"):
            parts.append(token + (" " if token == ":" else ""))
        else:
            parts.append(_newline(depth) + token if previous in ("[", "{", ",") else token)
            depth += token in "[{"
        length, previous = length + len(parts[-1]), token
        if length > MAX_INDENTED:
            return text
    return "".join(parts)


def with_redaction_labels(text: str) -> str:
    """Return the text with each redacted value written as `[redacted: RULE]`."""
    return re.sub(f"{MARK}([^{MARK}]*){MARK}", r"[redacted: \1]", text)


def _newline(depth: int) -> str:
    return "\n" + "  " * depth
