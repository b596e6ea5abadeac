"""Parse times. The result is naive UTC, as the database stores it, in any time zone of the host."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime

YEARS = range(1970, 9000)
"""The years that a request or a filter can name."""
_RFC3339 = re.compile(
    r"(\d{4}-\d\d-\d\d[Tt ](?:[01]\d|2[0-3]):\d\d:)([0-5]\d|60)"
    r"((?:\.\d+)?(?:[Zz]|[+-](?:[01]\d|2[0-3]):[0-5]\d))",
    re.ASCII,
)


def parse_time(text: str, *, require_zone: bool = False) -> datetime:
    """Parse an ISO 8601 time. It is in UTC unless it has an offset, and a date means its start.

    Raises:
        ValueError: The text is not a time, or it has no offset in spite of `require_zone`.
    """
    moment = datetime.fromisoformat(text.upper())
    if require_zone and moment.tzinfo is None:
        raise ValueError(f"{text!r} has no UTC offset.")
    return _to_naive_utc(moment)


def parse_rfc3339(text: str) -> datetime:
    """Parse a timestamp by the strict rules of RFC 3339, section 5.6, or raise ValueError.

    A fraction is truncated to microseconds, and a leap second becomes the next minute's first.
    """
    if (match := _RFC3339.fullmatch(text)) is None:
        raise ValueError(f"{text!r} is not an RFC 3339 timestamp.")
    start, second, end = match.groups()
    return _to_naive_utc(datetime.fromisoformat(f"{start}00{end}".upper()), int(second))


def parse_http_date(text: str) -> datetime:
    """Parse a header's date (RFC 9110, section 5.6.7), or raise ValueError."""
    try:
        return _to_naive_utc(parsedate_to_datetime(text))
    except OverflowError:
        raise ValueError(f"{text!r} is out of range.") from None


def explain_empty_range(since: datetime | None, until: datetime | None) -> str | None:
    """Return an error message if no time is in the range, which excludes its end."""
    if since is None or until is None or since < until:
        return None
    message = "The end of the time range must be later than its start."
    if since.date() != until.date():
        return message
    next_day = since.date() + timedelta(days=1)
    return f"{message} For all of {since.date()}, end it at {next_day}T00:00."


def _to_naive_utc(moment: datetime, added_seconds: int = 0) -> datetime:
    try:
        aware = moment if moment.tzinfo else moment.replace(tzinfo=UTC)
        return aware.astimezone(UTC).replace(tzinfo=None) + timedelta(seconds=added_seconds)
    except OverflowError:
        raise ValueError(f"{moment} is out of range.") from None
