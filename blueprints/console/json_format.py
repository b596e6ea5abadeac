"""Indent JSON for display, keeping every key, string and number exactly as it was received."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass

from restante.accounts.redaction import MARK, TOKEN, iter_token_paths, split_pointer

MAX_DISPLAY_BYTES = 64 * 1024
"""Longer payloads are truncated on the page, and can be downloaded in full."""
MAX_INDENTED = 512 * 1024
"""Characters of indented text. Indentation can make deeply nested JSON 60 times as long."""
_POINTER = re.compile(r"(?<![\w/~.-])(?:/[\w~.-]+)+")


@dataclass(frozen=True, slots=True)
class JsonLine:
    """One line of formatted JSON.

    Attributes:
        parts: Pairs of a text and whether that text is a redaction rule that replaces a value.
        has_error: The error message points to this line.

    """

    parts: tuple[tuple[str, bool], ...]
    has_error: bool = False


def format_json(payload: bytes, max_bytes: int | None = MAX_DISPLAY_BYTES) -> str:
    """Indent JSON by two spaces. A payload over `max_bytes` is truncated and not indented.

    Invalid UTF-8 is shown as hexadecimal escapes. JSON that would grow beyond MAX_INDENTED is
    returned without indentation.
    """
    if max_bytes is not None and len(payload) > max_bytes:
        return payload[:max_bytes].decode("utf-8", "backslashreplace")
    text = indent_start(payload, MAX_INDENTED + 1)
    return text if len(text) <= MAX_INDENTED else payload.decode("utf-8", "backslashreplace")


def format_payload(payload: bytes, rules: Collection[str]) -> str:
    """Indent and truncate a payload that was redacted with `rules`, which may be empty."""
    # Indent redacted JSON before truncating it, so that the redaction marks are parsed whole.
    return indent_start(payload, MAX_DISPLAY_BYTES) if rules else format_json(payload)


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


def split_lines(
    text: str, *, rules: Collection[str] = (), error: str | None = None
) -> list[JsonLine]:
    """Split formatted JSON into lines, marking redacted values and the line that `error` names."""
    error_line = None if error is None else _find_error_line(text, error)
    return [
        JsonLine(tuple(_split_redactions(line, rules)), has_error=number == error_line)
        for number, line in enumerate(text.split("\n"))
    ]


def with_redaction_labels(text: str) -> str:
    """Return the text with each redacted value written as `[redacted: RULE]`."""
    return re.sub(f"{MARK}([^{MARK}]*){MARK}", r"[redacted: \1]", text)


def _split_redactions(line: str, rules: Collection[str]) -> Iterator[tuple[str, bool]]:
    rest = line
    for rule in rules:
        if f"{MARK}{rule}{MARK}" in rest:
            before, _, after = rest.partition(f"{MARK}{rule}{MARK}")
            yield from ((before, False), (rule, True), (after, False))
            return
    yield rest, False


def _find_error_line(text: str, error: str) -> int | None:
    """Return the number of the first line that a JSON Pointer in the error message refers to."""
    pointers = [split_pointer(match[0]) for match in _POINTER.finditer(error[:2000])][:8]
    if not pointers:
        return None
    for match, path in iter_token_paths(text):
        if path in pointers:
            return text.count("\n", 0, match.start())
    return None


def _newline(depth: int) -> str:
    return "\n" + "  " * depth
