"""Limit how far an event can be postponed (`RESTANTE_MAX_DELAY_DAYS`)."""

from __future__ import annotations

from datetime import datetime, timedelta

from sqlalchemy.orm import Session

from restante.context import context
from restante.errors import ValidationFailed
from restante.inbox.events.publication import Publication
from restante.storage.clock import format_timestamp


def delay_error(session: Session, seconds: float | None, pointer: str) -> ValidationFailed | None:
    """Return the error for a delay beyond the limit, or None if the delay is allowed or absent."""
    if seconds is None or seconds <= (limit := context(session).limits.max_delay_days * 86_400):
        return None
    return _postponement_error(session, pointer, f"{seconds:.15g}", f"{limit:.15g} seconds or less")


def validate_times(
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
    available_at, expires_at = publication.resolve_times(now, pointer)
    if publication.available_at is not None:
        latest = now + timedelta(days=context(session).limits.max_delay_days)
        if available_at > latest:
            allowed = f"{format_timestamp(latest)} or earlier"
            raise _postponement_error(
                session, f"{pointer}/available_at", format_timestamp(available_at), allowed
            )
    return available_at, expires_at


def _postponement_error(
    session: Session, pointer: str, value: str | None, allowed: str
) -> ValidationFailed:
    return ValidationFailed.at(
        pointer,
        f"is {value}, but an event can be postponed by at most "
        f"{context(session).limits.max_delay_days:g} days (RESTANTE_MAX_DELAY_DAYS). Use "
        f"{allowed}.",
    )
