"""The figures of tenants over time: a row a minute for a day, a row a half hour for a month.

Each process adds its counts, the sampler writes how it stands; both into the slots of the moment.
"""

from __future__ import annotations

import threading
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import Table, select
from sqlalchemy.dialects import mysql, sqlite
from sqlalchemy.orm import Session

from restante.instrumentation import Observation, What
from restante.storage.clock import database_now
from restante.storage.tables.stats import DELIVERED_CLASSES, tenant_history

# MERGED restante/sampling/tally
# What this process has seen happen in inboxes, summed up in memory until it is added to the history.

CLASSES_MS: tuple[int, ...] = (
    *(half * 10**power for power in range(1, 7) for half in (1, 3)),
    10**8,
)
"""Upper bounds of the classes of delivery latency; the last class has none."""

_TALLIED = frozenset({What.LEASE_EXPIRED, What.QUARANTINED, What.DELIVERED_MS})


@dataclass(slots=True)
class Counts:
    """`delivered`: completions by class of latency."""

    lease_expirations: int = 0
    newly_quarantined: int = 0
    delivered: list[int] = field(default_factory=lambda: [0] * DELIVERED_CLASSES)

    def add(self, other: Counts) -> None:
        """Sum up."""
        self.lease_expirations += other.lease_expirations
        self.newly_quarantined += other.newly_quarantined
        self.delivered = [a + b for a, b in zip(self.delivered, other.delivered, strict=True)]


class Tally:
    """By recipient, since it was last taken."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._counts: dict[bytes, Counts] = {}

    def observe(self, observations: Sequence[Observation]) -> None:
        """Count what tells in whose inbox it was (EngineContext.on_metrics)."""
        with self._lock:
            for seen in observations:
                if seen.recipient_id is None or seen.what not in _TALLIED:
                    continue
                counts = self._counts.setdefault(seen.recipient_id, Counts())
                if seen.what is What.LEASE_EXPIRED:
                    counts.lease_expirations += seen.times
                elif seen.what is What.QUARANTINED:
                    counts.newly_quarantined += seen.times
                elif seen.what is What.DELIVERED_MS:
                    for length in seen.lengths:
                        counts.delivered[bisect_left(CLASSES_MS, length)] += 1

    def take(self) -> dict[bytes, Counts]:
        """All of it, once."""
        with self._lock:
            counts, self._counts = self._counts, {}
        return counts

    def give_back(self, counts: dict[bytes, Counts]) -> None:
        """What could not be written counts next time."""
        with self._lock:
            for recipient_id, some in counts.items():
                self._counts.setdefault(recipient_id, Counts()).add(some)


# MERGED restante/sampling/history

MINUTE, HALF_HOUR = 60, 1_800
KEPT = {MINUTE: timedelta(hours=25), HALF_HOUR: timedelta(days=31)}
"""By length of a slot in seconds: at most 1,500 rows a tenant of each."""
ROWS = 200
_EPOCH = datetime(1970, 1, 1)
_DELIVERED = [f"delivered_{number}" for number in range(DELIVERED_CLASSES)]


@dataclass(frozen=True, slots=True, kw_only=True)
class Standing:
    """A tenant at the instant of a sample. `arrived`: events that ever came into its inboxes."""

    pending: int
    oldest_pending_seconds: float
    claimed: int
    quarantined: int
    arrived: int

    @property
    def waits(self) -> timedelta:
        """How long its first pending event has waited."""
        return timedelta(seconds=self.oldest_pending_seconds)


@dataclass(frozen=True, slots=True, kw_only=True)
class Slot:
    """A stretch of time; `standing` is None where no sample fell into it."""

    at: datetime
    standing: Standing | None
    counts: Counts


def add_counts(session: Session, counts: Mapping[bytes, Counts]) -> None:
    """Add to the present slots of tenants."""
    rows = [
        {
            "tenant_id": tenant_id,
            "lease_expirations": some.lease_expirations,
            "newly_quarantined": some.newly_quarantined,
            **dict(zip(_DELIVERED, some.delivered, strict=True)),
        }
        for tenant_id, some in sorted(counts.items())
    ]
    names = ["lease_expirations", "newly_quarantined", *_DELIVERED]
    _write(session, rows, added=names)


def write_standings(
    session: Session, standings: Mapping[bytes, Standing], at: datetime | None = None
) -> None:
    """Say how tenants stand, in the present slots, or those of the instant of a sample."""
    rows = [
        {
            "tenant_id": tenant_id,
            "pending": one.pending,
            "oldest_pending_seconds": one.oldest_pending_seconds,
            "claimed": one.claimed,
            "quarantined": one.quarantined,
            "arrived": one.arrived,
        }
        for tenant_id, one in sorted(standings.items())
    ]
    names = ["pending", "oldest_pending_seconds", "claimed", "quarantined", "arrived"]
    _write(session, rows, said=names, at=at)


def read_history(
    session: Session, tenant_id: bytes, *, span_seconds: int, since: datetime
) -> list[Slot]:
    """The tenant's slots of that length from then on, the oldest first; what nobody wrote is not there."""
    rows = session.connection().execute(
        select(tenant_history)
        .where(
            tenant_history.c.tenant_id == tenant_id,
            tenant_history.c.span_seconds == span_seconds,
            tenant_history.c.slot_at >= since,
        )
        .order_by(tenant_history.c.slot_at)
    )
    return [_slot(row) for row in rows]


def slot_of(at: datetime, span_seconds: int) -> datetime:
    """When the slot began that an instant falls into."""
    span = timedelta(seconds=span_seconds)
    return at - (at - _EPOCH) % span


def _slot(row: Any) -> Slot:
    standing = None
    if row.pending is not None:
        standing = Standing(
            pending=row.pending,
            oldest_pending_seconds=row.oldest_pending_seconds,
            claimed=row.claimed,
            quarantined=row.quarantined,
            arrived=row.arrived,
        )
    delivered = [getattr(row, name) for name in _DELIVERED]
    return Slot(
        at=row.slot_at,
        standing=standing,
        counts=Counts(row.lease_expirations, row.newly_quarantined, delivered),
    )


def _write(
    session: Session,
    rows: list[dict[str, Any]],
    *,
    added: Sequence[str] = (),
    said: Sequence[str] = (),
    at: datetime | None = None,
) -> None:
    now = at or database_now(session)
    for span_seconds, kept in KEPT.items():
        slot = slot_of(now, span_seconds)
        of_slot = {"span_seconds": span_seconds, "slot_at": slot, "expires_at": slot + kept}
        for start in range(0, len(rows), ROWS):
            values = [row | of_slot for row in rows[start : start + ROWS]]
            upsert(session, tenant_history, values, added=added, said=said)


def upsert(
    session: Session,
    table: Table,
    rows: list[dict[str, Any]],
    *,
    added: Sequence[str] = (),
    said: Sequence[str] = (),
) -> None:
    """Write rows by their primary key: where it is there, add to some columns and set others."""
    connection, kept = session.connection(), table.c
    if connection.dialect.name == "sqlite":
        statement = sqlite.insert(table)
        new: Any = statement.excluded
        changes = {name: kept[name] + new[name] for name in added} | {n: new[n] for n in said}
        keys = [column.name for column in table.primary_key]
        connection.execute(statement.on_conflict_do_update(index_elements=keys, set_=changes), rows)
        return
    insert = mysql.insert(table)
    new = insert.inserted
    changes = {name: kept[name] + new[name] for name in added} | {n: new[n] for n in said}
    connection.execute(insert.on_duplicate_key_update(changes), rows)
