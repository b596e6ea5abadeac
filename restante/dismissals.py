"""Decide how long a dismissed alert about the past stays hidden.

Such an alert is about expired events or refused deliveries. It stays hidden until it would have ended,
or until the trouble has gone on for an hour without any success.
"""

from __future__ import annotations

from datetime import datetime, timedelta

ALERT_LIFETIME = timedelta(days=1)
"""An alert about the past ends this long after the trouble last happened."""
MAX_FAILING_TIME = timedelta(hours=1)


def renew_dismissal(
    dismissed_at: datetime | None,
    at: datetime,
    *,
    previous_at: datetime | None,
    succeeded_at: datetime | None,
) -> datetime | None:
    """Return the new value of `dismissed_at` when the trouble happens again. None shows the alert.

    Args:
        dismissed_at: The start of the hour that may pass without a success, if the alert is hidden.
        at: When the trouble has happened again.
        previous_at: When it happened before, if that is known.
        succeeded_at: The last success in the same place, if there was one.
    """
    if dismissed_at is None:
        return None
    previous_at = previous_at or dismissed_at
    if at - previous_at >= ALERT_LIFETIME:
        return None
    if succeeded_at and succeeded_at > previous_at:
        return at
    return None if at - dismissed_at >= MAX_FAILING_TIME else dismissed_at
