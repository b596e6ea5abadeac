"""JSON as it travels: compact UTF-8 out, nothing rounded in.

The standard library is used on purpose. orjson turns integers past 64 bits into floats; a payload
that a handler compares or hashes must come through as it was published.
"""

from __future__ import annotations

import json
import math
import re
import secrets
from dataclasses import dataclass
from functools import partial
from typing import Any

_PLACEHOLDER = re.compile(rb'"([0-9a-f]{32})"')


@dataclass(frozen=True, slots=True)
class RawJson:
    """Valid JSON text that `dumps` writes byte for byte, wherever it occurs in a value."""

    text: bytes


def dumps(value: Any) -> bytes:
    """Compact UTF-8 JSON. NaN and infinities are refused (ValueError): they are not JSON."""
    raw: dict[str, bytes] = {}

    def make_placeholder(item: object) -> str:
        if not isinstance(item, RawJson):
            raise TypeError(f"Object of type {type(item).__name__} is not JSON serializable")
        raw[placeholder := secrets.token_hex(16)] = item.text
        return placeholder

    write = partial(json.dumps, separators=(",", ":"), allow_nan=False, default=make_placeholder)
    try:
        text = write(value, ensure_ascii=False).encode()
    except UnicodeEncodeError:  # a lone surrogate, legal in JSON only as an escape
        text = write(value).encode()
    if raw:
        text = _PLACEHOLDER.sub(lambda found: raw.get(found[1].decode(), found[0]), text)
    return text


def loads(text: bytes | str) -> Any:
    """Parse JSON; a ValueError says why not.

    Integers longer than the interpreter's digit limit become floats, so one absurd payload
    does not make a whole page unreadable.
    """
    try:
        return json.loads(text)
    except json.JSONDecodeError:
        raise
    except ValueError:
        return json.loads(text, parse_int=_bounded_int)


def loads_exact(text: bytes) -> Any:
    """Parse JSON, but return `RawJson` where `dumps` would write the value differently."""
    value = loads(text)
    return value if dumps(value) == text else RawJson(text)


def loads_keeping_numbers(text: bytes | str) -> Any:
    """Parse JSON, but return `RawJson` for each number that a float would round or respell."""

    def parse_float(digits: str) -> float | RawJson:
        number = float(digits)
        return number if math.isinf(number) or repr(number) == digits else RawJson(digits.encode())

    return json.loads(text, parse_float=parse_float)


def _bounded_int(digits: str) -> int | float:
    return int(digits) if len(digits) <= 4000 else float(digits)
