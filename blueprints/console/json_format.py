"""JSON as a person reads it: set in lines, every name, text and number as it was received. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass

from restante.inbox.redaction import MARK, TOKEN, parts_of, places

MAX_DISPLAY_BYTES = 64 * 1024
"""Bytes that a page shows; what is longer is cut, and had as a file."""
MAX_INDENTED = 512 * 1024
"""Characters of indented text. Indentation can make deeply nested JSON 60 times as long."""
_POINTER = re.compile(r"(?<![\w/~.-])(?:/[\w~.-]+)+")


@dataclass(frozen=True, slots=True)
class JsonLine:
    """A line as (text, whether it is the rule that stands for a value); `points`: the error names it."""

    parts: tuple[tuple[str, bool], ...]
    points: bool = False


def format_json(payload: bytes, most: int | None = MAX_DISPLAY_BYTES) -> str:
    """Indented by two spaces; longer than `most`: the beginning, as it stands.

    What is no UTF-8 is shown as hexadecimal escapes. JSON that would grow beyond MAX_INDENTED is
    returned without indentation.
    """
    if most is not None and len(payload) > most:
        return payload[:most].decode("utf-8", "backslashreplace")
    text = indent_start(payload, MAX_INDENTED + 1)
    return text if len(text) <= MAX_INDENTED else payload.decode("utf-8", "backslashreplace")


def indent_start(payload: bytes, characters: int) -> str:
    """Return the first `characters` of the indented JSON, without indenting the rest."""
    parts: list[str] = []
    depth, length, before = 0, 0, ""
    for found in TOKEN.finditer(payload.decode("utf-8", "backslashreplace")):
        token = found[0]
        if token in "]}":
            depth -= 1
            parts.append(token if before in ("[", "{") else _newline(depth) + token)
        elif token in (",", ":"):
            parts.append(token + (" " if token == ":" else ""))
        else:
            parts.append(_newline(depth) + token if before in ("[", "{", ",") else token)
            depth += token in "[{"
        length, before = length + len(parts[-1]), token
        if length >= characters:
            break
    return "".join(parts)[:characters]


def split_lines(
    text: str, *, rules: Collection[str] = (), error: str | None = None
) -> list[JsonLine]:
    """The lines of what `laid_out` gave; `error`: a message that may name a place in it."""
    at = None if error is None else _find_error_line(text, error)
    return [
        JsonLine(tuple(_split_redactions(line, rules)), points=number == at)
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
    """Where the first JSON Pointer of a message that leads somewhere leads to."""
    wanted = [parts_of(found[0]) for found in _POINTER.finditer(error[:2000])][:8]
    if not wanted:
        return None
    for found, path in places(text):
        if path in wanted:
            return text.count("\n", 0, found.start())
    return None


def _newline(depth: int) -> str:
    return "\n" + "  " * depth
