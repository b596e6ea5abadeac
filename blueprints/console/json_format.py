"""Indent JSON for editors and diffs, keeping every key, string and number as it was received."""

from __future__ import annotations

import re

from restante.accounts.redaction import MARK, TOKEN
from restante.inbox.json_text import count_values

MAX_DISPLAY_BYTES = 64 * 1024
"""Longer payloads are truncated."""
MAX_INDENTED = 512 * 1024
"""Characters of indented text. Indentation can make deeply nested JSON 60 times as long."""
MAX_INDENTED_VALUES = 20_000


def format_json(payload: bytes, max_bytes: int | None = MAX_DISPLAY_BYTES) -> str:
    """Indent JSON by two spaces. A payload over `max_bytes` is truncated and not indented.

    Invalid UTF-8 is shown as hexadecimal escapes. JSON that would grow beyond MAX_INDENTED, or has
    more than MAX_INDENTED_VALUES values, is returned without indentation.
    """
    if max_bytes is not None and len(payload) > max_bytes:
        return payload[:max_bytes].decode("utf-8", "backslashreplace")
    if count_values(payload) <= MAX_INDENTED_VALUES:
        text = indent_start(payload, MAX_INDENTED + 1)
        if len(text) <= MAX_INDENTED:
            return text
    return payload.decode("utf-8", "backslashreplace")


def indent_start(payload: bytes, characters: int) -> str:
    """Return the first `characters` of the indented JSON, without indenting the rest."""
    parts: list[str] = []
    depth, length, previous = 0, 0, ""
    for match in TOKEN.finditer(payload.decode("utf-8", "backslashreplace")):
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
        if length >= characters:
            break
    return "".join(parts)[:characters]


def with_redaction_labels(text: str) -> str:
    """Return the text with each redacted value written as `[redacted: RULE]`."""
    return re.sub(f"{MARK}([^{MARK}]*){MARK}", r"[redacted: \1]", text)


def _newline(depth: int) -> str:
    return "\n" + "  " * depth
