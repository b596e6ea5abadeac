"""What an answer to a delivery means, and how long a callback then waits (contract 5.10). Pure."""

from __future__ import annotations

import random
import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from enum import StrEnum

from restante.egress.client import Answer

LONGEST = timedelta(minutes=15)
FIRST = timedelta(seconds=2)
MOST_FAILURES = 10
SURVIVED_OUTAGE = timedelta(minutes=10)
"""An outage this short never suspends a callback, however short its random pauses were."""
FAILING = timedelta(hours=24)
_ABOUT_THE_EVENT = frozenset({400, 409, 413, 422})
_SECONDS = re.compile(r"[0-9]+")


class Outcome(StrEnum):
    """What became of a delivery."""

    DELIVERED = "delivered"  # 2xx
    ACCEPTED = "accepted"  # 202: the receiver settles itself
    GONE = "gone"  # 410: the callback is suspended
    REFUSED = "refused"  # 400, 409, 413, 422: an attempt of the event has failed
    FAILED = "failed"  # any other status, or no response: counts against the callback alone
    BLOCKED = "blocked"  # the URL is not allowed any more


def outcome_of(status: int, *, carried_event: bool = True) -> Outcome:
    """Classify the HTTP status of a receiver's response.

    Statuses such as 401, 403 and 404 often come from a proxy and would be the same for every event,
    so they count against the endpoint. So does every error for a notification, which has no event.
    """
    if status == 202:
        return Outcome.ACCEPTED
    if 200 <= status < 300:
        return Outcome.DELIVERED
    if status == 410:
        return Outcome.GONE
    if carried_event and status in _ABOUT_THE_EVENT:
        return Outcome.REFUSED
    return Outcome.FAILED


def pause(failures: int, asked: timedelta | None) -> timedelta:
    """How long to wait after so many transport failures in a row: full jitter, or as the receiver asked."""
    ceiling: timedelta = min(LONGEST, FIRST * 2 ** min(failures, 20))
    jittered: timedelta = ceiling * random.uniform(0, 1)  # noqa: S311 - jitter
    return jittered if asked is None else max(jittered, asked)


def retry_after(answer: Answer, now: datetime) -> timedelta | None:
    """What Retry-After says (RFC 9110, 10.2.3), at most a day; None: nothing that can be read."""
    text = _field(answer.fields, "retry-after")
    if _SECONDS.fullmatch(text):
        digits = text.lstrip("0")
        asked = FAILING if len(digits) > 9 else timedelta(seconds=int(digits or "0"))
    else:
        try:
            when = parsedate_to_datetime(text)
            asked = when.astimezone(UTC).replace(tzinfo=None) - now
        except (ValueError, TypeError, OverflowError):
            return None
    return min(max(asked, timedelta(0)), FAILING)


def _field(fields: Mapping[str, str], name: str) -> str:
    return fields.get(name, "").strip()
