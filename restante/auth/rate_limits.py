"""Limit request rates and failed authentication attempts.

`RateLimiter` keeps a token bucket for each caller in the memory of one process.

Failed attempts are counted in the database, over one minute and across all nodes. Many callers can
share an IP address, and secrets have 256 bits, so a secret is verified first and only a wrong one
meets the limit. Only user codes are short enough to need `check_failure_limit` beforehand.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Iterable
from datetime import datetime, timedelta

from sqlalchemy import bindparam, case, delete, insert, select, update
from sqlalchemy.orm import Session

from restante.cache import LRUCache
from restante.egress.addresses import get_network
from restante.errors import RateLimited
from restante.models.auth import FailedAttempt
from restante.storage.clock import clock_offset, database_now, utc_now
from restante.storage.loading import change_rows
from restante.storage.transaction import retry_on_duplicate
from restante.tokens import hash_secret

MAX_BUCKETS = 20_000
BURST_SECONDS = 2.0
"""An idle caller may send this many seconds' worth of requests at once."""


class RateLimiter:
    """A token bucket for each key that allows `per_second` requests. A rate of 0 means no limit."""

    def __init__(
        self,
        per_second: float,
        *,
        burst_seconds: float = BURST_SECONDS,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.per_second = per_second
        self._capacity = max(1.0, per_second * burst_seconds)
        self._clock = clock
        self._lock = threading.Lock()
        self._buckets: LRUCache[bytes, tuple[float, float]] = LRUCache(MAX_BUCKETS)

    def acquire(self, key: bytes) -> None:
        """Count one request. Raises RateLimited, with the time until the next one is allowed."""
        if not self.per_second:
            return
        with self._lock:
            now = self._clock()
            tokens, updated_at = self._buckets.get(key) or (self._capacity, now)
            tokens = min(self._capacity, tokens + (now - updated_at) * self.per_second)
            allowed = tokens >= 1
            self._buckets.put(key, (tokens - 1 if allowed else tokens, now))
        if not allowed:
            raise RateLimited(retry_after_seconds=math.ceil((1 - tokens) / self.per_second))


MAX_FAILURES = 20
WINDOW = timedelta(seconds=60)


def limit_attempts(session: Session, subject: str, *, limit: int = MAX_FAILURES) -> None:
    """Count an attempt, or raise RateLimited if the subject has made `limit` within a minute."""
    check_failure_limit(session, [subject], limit=limit)
    count_failure(session, [subject])


def limit_sign_in_guesses(session: Session, address: str | None) -> None:
    """Count a sign-in that proved no identity. Raises RateLimited if the address has made too many.

    Do not count other refusals, because the error would roll back their effects and audit entries.
    """
    limit_attempts(session, f"signin:{get_network(address)}")


def check_failure_limit(
    session: Session, subjects: Iterable[str], *, limit: int = MAX_FAILURES
) -> None:
    """Raise RateLimited if any subject, such as `address:…`, has reached `limit` failures."""
    newest = session.execute(
        _OVER_LIMIT, {"subjects": list(map(hash_secret, subjects)), "limit": limit}
    ).first()
    if newest is None:
        return
    remaining = newest.window_started_at + WINDOW - (newest.now + clock_offset(session))
    if remaining > timedelta():
        raise RateLimited(
            "There were too many attempts. Wait a minute, then retry.",
            retry_after_seconds=max(1, round(remaining.total_seconds())),
        )


def count_failure(session: Session, subjects: Iterable[str]) -> None:
    """Count one failed authentication for each of the subjects."""
    now = database_now(session)
    for subject_hash in sorted(hash_secret(subject) for subject in subjects):
        if not _increment_counter(session, subject_hash, now):
            _insert_counter(session, subject_hash, now)


def _increment_counter(session: Session, subject_hash: bytes, now: datetime) -> bool:
    failures, started_at = FailedAttempt.failures, FailedAttempt.window_started_at
    in_window = started_at > now - WINDOW
    # The order matters: in MySQL, a later assignment sees the result of an earlier one.
    statement = update(FailedAttempt).ordered_values(
        (failures, case((in_window, failures + 1), else_=1)),
        (started_at, case((in_window, started_at), else_=now)),
    )
    return bool(change_rows(session, statement.filter_by(subject_hash=subject_hash)))


def _insert_counter(session: Session, subject_hash: bytes, now: datetime) -> None:
    session.execute(delete(FailedAttempt).where(FailedAttempt.window_started_at <= now - WINDOW))
    row = {"subject_hash": subject_hash, "failures": 1, "window_started_at": now}
    with retry_on_duplicate():
        session.execute(insert(FailedAttempt).values(row))


_OVER_LIMIT = (
    select(FailedAttempt.window_started_at, utc_now().label("now"))
    .where(
        FailedAttempt.subject_hash.in_(bindparam("subjects", expanding=True)),
        FailedAttempt.failures >= bindparam("limit"),
    )
    .order_by(FailedAttempt.window_started_at.desc())
)
