"""Limit how far an event can be postponed (`RESTANTE_MAX_DELAY_DAYS`)."""

from __future__ import annotations

from datetime import datetime, timedelta

from sqlalchemy.orm import Session

from restante.context import context
from restante.errors import ValidationFailed
from restante.inbox.envelope import instant
from restante.inbox.publishing.publication import Publication


def delay_error(session: Session, seconds: float | None, pointer: str) -> ValidationFailed | None:
    """Return the error for a delay beyond the limit, or None if the delay is allowed or absent."""
    if seconds is None or seconds <= (limit := context(session).limits.max_delay_days * 86_400):
        return None
    return _too_late(session, pointer, f"{seconds:.15g}", f"{limit:.15g} seconds or less")


def checked_times(
    session: Session, publication: Publication, now: datetime, pointer: str
) -> tuple[datetime, datetime | None]:
    """Return a publication's `available_at` and `expires_at`, after checking all its delays.

    Raises:
        ValidationFailed: The schedule or the retry backoff exceeds the limit, or the event would
            expire before it is available. The error points at the field below `pointer`.

    """
    longest_backoff = None if publication.backoff is None else publication.backoff[1]
    error = delay_error(session, publication.delay_seconds, f"{pointer}/delay_seconds")
    if error := error or delay_error(session, longest_backoff, f"{pointer}/backoff/max_seconds"):
        raise error
    available_at, expires_at = publication.times(now, pointer)
    if publication.available_at is not None:
        latest = now + timedelta(days=context(session).limits.max_delay_days)
        if available_at > latest:
            allowed = f"{instant(latest)} or earlier"
            raise _too_late(session, f"{pointer}/available_at", instant(available_at), allowed)
    return available_at, expires_at


def _too_late(session: Session, pointer: str, value: str | None, allowed: str) -> ValidationFailed:
    return ValidationFailed.at(
        pointer,
        f"is {value}, but an event can be postponed by at most {context(session).limits.max_delay_days:g} "
        f"days (RESTANTE_MAX_DELAY_DAYS). Use {allowed}.",
    )
