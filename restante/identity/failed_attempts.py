"""Counters of failed attempts, over one minute and across all nodes.

Secrets have 256 bits, so the limits only bound the cost of guessing. A counter's subject must be
something that the caller controls, such as its address or its own session. Otherwise a stranger
could lock its owner out.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from datetime import datetime, timedelta
from ipaddress import IPv4Address, IPv6Network, ip_address
from typing import NamedTuple

from sqlalchemy import bindparam, case, delete, insert, select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.errors import RateLimited
from restante.storage.clock import database_now, offset, utc_now
from restante.storage.statement import Statement
from restante.storage.tables.identity import failed_attempt
from restante.storage.transaction import Repeat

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
