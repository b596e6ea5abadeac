"""Parse and serialize JSON without changing its numbers, whatever their size or precision."""

from __future__ import annotations

import json
from typing import Any

import orjson


class Number:
    """A JSON number, as the text that was received."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text


def loads(text: bytes) -> Any:
    """Parse valid JSON text. Each number becomes a `Number`."""
    return json.loads(text, parse_int=Number, parse_float=Number)


def dumps(value: Any, *, sort_keys: bool = False) -> bytes:
    """Serialize a value that may contain `Number` objects."""
    return orjson.dumps(
        value,
        default=lambda number: orjson.Fragment(number.text),
        option=orjson.OPT_SORT_KEYS if sort_keys else None,
    )
