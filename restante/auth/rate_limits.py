"""How often one principal may call: a bucket of tokens each, in this process. Pure but for the lock."""

from __future__ import annotations

import hashlib
import math
import threading
import time
from collections.abc import Callable, Iterable
from datetime import datetime, timedelta
from ipaddress import IPv4Address, IPv6Network, ip_address
from typing import NamedTuple

from cachetools import LRUCache
from sqlalchemy import bindparam, case, delete, insert, select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.errors import RateLimited
from restante.storage.clock import database_now, offset, utc_now
from restante.storage.mysql.statements import Statement
from restante.storage.tables.accounts import failed_attempt
from restante.storage.transaction import Repeat

# MERGED restante/identity/rates

MOST_BUCKETS = 20_000
BURST_SECONDS = 2.0
"""A principal that was quiet may make the calls of so long a time at once."""


class Rates:
    """At most `per_second` calls of each principal, 0: as many as it likes."""

    def __init__(
        self,
        per_second: float,
        *,
        burst_seconds: float = BURST_SECONDS,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.per_second = per_second
        self._most = max(1.0, per_second * burst_seconds)
        self._clock = clock
        self._lock = threading.Lock()
        self._buckets: LRUCache[bytes, tuple[float, float]] = LRUCache(MOST_BUCKETS)

    def take(self, principal_id: bytes) -> None:
        """Count a call. Raises RateLimited, with the time until the next one is free."""
        if not self.per_second:
            return
        with self._lock:
            now = self._clock()
            left, at = self._buckets.get(principal_id, (self._most, now))
            left = min(self._most, left + (now - at) * self.per_second)
            taken = left >= 1
            self._buckets[principal_id] = (left - 1 if taken else left, now)
        if not taken:
            raise RateLimited(retry_after_seconds=math.ceil((1 - left) / self.per_second))


# MERGED restante/identity/failed_attempts
# Counters of failed attempts, over one minute and across all nodes.
#
# Secrets have 256 bits, so the limits only bound the cost of guessing. A counter's subject must be
# something that the caller controls, such as its address or its own session. Otherwise a stranger
# could lock its owner out.

MOST_FAILURES = 20
WINDOW = timedelta(seconds=60)


class FailureWindowRow(NamedTuple):
    """The start of a window with too many failed attempts."""

    window_started_at: datetime
    now: datetime


def network_of(address: str | None) -> str:
    """What an address is counted as: an IPv6 one by its /64, since whoever has one of it has them all."""
    try:
        found = ip_address(address or "")
    except ValueError:
        return str(address)
    if isinstance(found, IPv4Address):
        return str(found)
    if found.ipv4_mapped is not None:
        return str(found.ipv4_mapped)
    return str(IPv6Network((int(found) >> 64 << 64, 64)))


def refuse_guessers(
    session: Session, subjects: Iterable[str], *, most: int = MOST_FAILURES
) -> None:
    """Raise RateLimited where one of the subjects (such as `address:…`) has failed too often."""
    newest = _OFTEN.first(session, {"subjects": list(map(_hashed, subjects)), "most": most})
    if newest is None:
        return
    left = newest.window_started_at + WINDOW - (newest.now + offset(session))
    if left > timedelta():
        raise RateLimited(
            "Too many failed attempts.",
            retry_after_seconds=max(1, round(left.total_seconds())),
        )


def count_failure(session: Session, subjects: Iterable[str]) -> None:
    """Count one failed authentication for each of the subjects."""
    now = database_now(session)
    for subject_hash in sorted(_hashed(subject) for subject in subjects):
        if not _count_again(session, subject_hash, now):
            _count_first(session, subject_hash, now)


def _count_again(session: Session, subject_hash: bytes, now: datetime) -> bool:
    running = failed_attempt.c.window_started_at > now - WINDOW
    counted = session.connection().execute(
        update(failed_attempt)
        .where(failed_attempt.c.subject_hash == subject_hash)
        # in this order: MySQL lets the second see what the first was set to
        .ordered_values(
            (failed_attempt.c.failures, case((running, failed_attempt.c.failures + 1), else_=1)),
            (
                failed_attempt.c.window_started_at,
                case((running, failed_attempt.c.window_started_at), else_=now),
            ),
        )
    )
    return bool(counted.rowcount)


def _count_first(session: Session, subject_hash: bytes, now: datetime) -> None:
    connection = session.connection()
    connection.execute(
        delete(failed_attempt).where(failed_attempt.c.window_started_at <= now - WINDOW)
    )
    try:
        connection.execute(
            insert(failed_attempt).values(
                subject_hash=subject_hash, failures=1, window_started_at=now
            )
        )
    except IntegrityError:
        raise Repeat from None


def _hashed(subject: str) -> bytes:
    return hashlib.sha256(subject.encode("utf-8", "surrogatepass")).digest()


_OFTEN = Statement(
    select(failed_attempt.c.window_started_at, utc_now().label("now"))
    .where(
        failed_attempt.c.subject_hash.in_(bindparam("subjects", expanding=True)),
        failed_attempt.c.failures >= bindparam("most"),
    )
    .order_by(failed_attempt.c.window_started_at.desc()),
    FailureWindowRow,
)
