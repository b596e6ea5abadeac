"""Jinja filters for the filter bar in `templates/console/macros/filters.html`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from urllib.parse import urlencode

from blueprints.console.common.forms import parse_datetime

MAX_SUGGESTIONS = 100


def with_query(path: str, *parameters: Mapping[str, object]) -> str:
    """Return `path` with a query string. Later parameters win, and empty values are left out."""
    merged = {name: value for mapping in parameters for name, value in mapping.items()}
    query = _encode(*((name, str(value)) for name, value in merged.items() if value))
    separator = "&" if "?" in path else "?"
    return f"{path}{separator}{query}" if query else path


@lru_cache(maxsize=128)  # The rows of a list repeat their links.
def _encode(*pairs: tuple[str, str]) -> str:
    return urlencode(pairs, errors="replace")


def pair_with_labels(values: Iterable[str]) -> list[tuple[str, str]]:
    """Return `(value, label)` pairs for a menu whose values are their own labels."""
    return [(str(value), str(value)) for value in values]


def describe_time_range(since: str | None, until: str | None) -> str:
    """Return a range such as `from 2031-05-01 07:30 UTC`. An age, such as 3d, stays as it is."""
    ends = {word: text for word, text in (("from", since), ("until", until)) if text}
    words = [
        f"{word} {format_datetime_field(text).replace('T', ' ') or text}"
        for word, text in ends.items()
    ]
    return " ".join(words) + (" UTC" if any(map(parse_datetime, ends.values())) else "")


def format_datetime_field(text: str) -> str:
    """Format a time for a `datetime-local` input. Return "" for other text, such as a date or an age."""
    at = parse_datetime(text)
    if at is None or ":" not in text:
        return ""
    return at.isoformat(timespec="seconds" if at.second else "minutes")
