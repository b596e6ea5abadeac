"""Write fields as text that a model reads."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from datetime import timedelta
from typing import Any

_UNITS = ((86_400, "day"), (3_600, "hour"), (60, "minute"), (1, "second"))


def drop_empty(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Leave out the server's own fields that are None, false, zero or empty."""
    return {name: value for name, value in fields.items() if value}


def drop_none(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Leave out the fields that are None. In what others wrote, zero and false have a meaning."""
    return {name: value for name, value in fields.items() if value is not None}


def format_count(count: int, noun: str) -> str:
    """Return a number with a regular noun, such as `1 lease` or `3 leases`."""
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"


def format_span(span: timedelta) -> str:
    """Return a time span, rounded down to its largest unit, such as `21 days`."""
    total = max(0, int(span.total_seconds()))
    seconds, unit = next((item for item in _UNITS if total >= item[0]), _UNITS[-1])
    return format_count(total // seconds, unit)


def render_text(fields: Mapping[str, Any]) -> str:
    """Render every field as `name: value`. An untrusted block starts on a line of its own."""
    return "\n".join(_render_fields(fields))


def _render_fields(fields: Mapping[str, Any]) -> Iterator[str]:
    for name, value in fields.items():
        if isinstance(value, list) and value and isinstance(value[0], dict):
            for index, item in enumerate(value):
                yield from (f"{name}[{index}]:", *_render_fields(item), "")
        elif isinstance(value, str):
            yield f"{name}:\n{value}" if "\n" in value else f"{name}: {value}"
        else:
            yield f"{name}: {json.dumps(value)}"
