"""Inspect JSON text that is stored byte for byte: its depth and its top-level fields."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from typing import Any, NamedTuple

import orjson

from restante.errors import ValidationFailed

MAX_DEPTH = 64
"""Levels of nesting that a new payload may have. Stored data is read at any depth."""

# A group with a possessive quantifier is also atomic: `(?>...)*+`. Before Python 3.11.5, `(?:...)*+`
# keeps the text that a failed repetition consumed (CPython issue 106052).
STRING = rb'"[^"\\]*+(?>\\.[^"\\]*+)*+"'


def compile_nested(levels: int) -> re.Pattern[bytes]:
    """Return a pattern that matches an array or object of at most `levels` levels."""
    pattern = rb""
    for _ in range(levels):
        inner = rb"|" + pattern if pattern else b""
        pattern = rb"[\[{](?>[^\"\[\]{}]++|" + STRING + inner + rb")*+[\]}]"
    return re.compile(pattern)


NESTED = compile_nested(MAX_DEPTH)
"""Matches an array or object of at most `MAX_DEPTH` levels, in linear time."""

_SEPARATORS: Any = re.compile(r"[\s,:]*")  # Typed as Any, because it always matches.
_DECODER = json.JSONDecoder()


class JsonMember(NamedTuple):
    """A member of a JSON object, with its parsed value and the text of that value."""

    name: str
    value: Any
    text: bytes


def find_end(text: bytes, start: int = 0, stop: int = sys.maxsize) -> int | None:
    """Return the offset after the array or object at `start`.

    Returns:
        None if the value has not ended at `stop`, or is nested deeper than `MAX_DEPTH`.
    """
    nested = NESTED.match(text, start, stop)
    return None if nested is None else nested.end()


def check_depth(payload: bytes, pointer: str, *, added_levels: int = 0) -> None:
    """Raise ValidationFailed at `pointer` if a payload is nested too deeply to be accepted.

    Args:
        payload: The text of a JSON object, exactly as it will be stored.
        pointer: The request field that the payload was made from.
        added_levels: The levels that the server wrapped around that field.

    """
    if find_end(payload) is None:
        raise ValidationFailed.at(
            pointer,
            f"is nested deeper than {MAX_DEPTH - added_levels} levels. Reduce the nesting, or "
            "encode the deeper part as a string.",
        )


def count_values(text: bytes) -> int:
    """Return an upper bound for the number of nested values, which decides the cost of parsing."""
    return len(text) - len(text.translate(None, b",[{"))


def embed_json(text: bytes | None) -> orjson.Fragment | None:
    """Wrap stored JSON text, so that `orjson.dumps` copies it byte for byte. None stays None."""
    return None if text is None else orjson.Fragment(text)


def parse_exactly(text: bytes) -> Any:
    """Parse JSON text. Each number becomes an `orjson.Fragment`, which keeps all its digits."""
    return json.loads(text, parse_int=orjson.Fragment, parse_float=orjson.Fragment)


def iter_members(text: bytes) -> Iterator[JsonMember]:
    """Yield the top-level members of a valid JSON object in order, including repeated names."""
    source = text.decode()
    position = source.index("{") + 1
    while source[position := _SEPARATORS.match(source, position).end()] != "}":
        name, position = _DECODER.raw_decode(source, position)
        start = _SEPARATORS.match(source, position).end()
        value, position = _DECODER.raw_decode(source, start)
        yield JsonMember(name, value, source[start:position].encode())
