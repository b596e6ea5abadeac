"""Group quarantined events by cause, report hourly trends and detect spikes.

A cause is a failure signature. Causes are found by skipping along the signature index, and each is
counted separately up to a cap. A rare cause is therefore listed however large the quarantine is.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any, Protocol

import orjson
from sqlalchemy import ColumnElement, Select, String, bindparam, cast, func, literal, select

from restante.accounts.operators import Administrator
from restante.inbox import indexes
from restante.permissions.roles import Permission
from restante.quarantine.listing import CAUSE_COUNT_CACHE, COUNT_CAP, select_failures
from restante.quarantine.selection import FailureFilter
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.inbox import agent_inbox, event_content
from restante.storage.tables.quarantine import event_failure

MAX_GROUPS = 100
SCAN_LIMIT = 1_000
"""The number of recent events to scan when causes cannot be counted from the index."""
VARIANT_SCAN_LIMIT = 20
_ALL_TIME = (datetime(1970, 1, 1), datetime(9999, 1, 1))
_SIGNATURE_INDEX = "FORCE INDEX (ix_restante_event_failure_by_signature)"


class SignatureSummaryRow(Protocol):
    """The count and time range of quarantined events with one failure signature."""

    failure_signature: str
    events: int
    first_at: datetime
    last_at: datetime
    sample_id: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class FailureCause:
    """Quarantined events with the same failure signature. `sample_id` is the latest of them.

    `has_variants` says that the events have different messages. Only `mark_variants` sets it.
    """

    failure_signature: str
    count: int
    cap: int
    first_at: datetime
    last_at: datetime
    sample_id: bytes
    recipient_id: str
    type: str
    code: str
    message: str
    has_variants: bool = False

    @property
    def capped(self) -> bool:
        """Whether there are more than `cap` events."""
        return self.count > self.cap


def list_groups(
    session: Session, administrator: Administrator, filters: FailureFilter, *, cap: int = COUNT_CAP
) -> list[FailureCause]:
    """Return up to MAX_GROUPS causes that match the filter, most frequent first.

    Each count stops at `cap` + 1. If the filter selects only part of a cause, or there are more
    than MAX_GROUPS causes, only the latest SCAN_LIMIT events are counted.
    """
    administrator.require(Permission.QUARANTINE_READ)
    count_rows = _count_by_signature(session, administrator, filters, cap)
    if count_rows is None:
        latest = select_latest_failures(administrator, filters, SCAN_LIMIT).subquery()
        count_rows = session.execute(
            select(
                latest.c.failure_signature,
                func.count().label("events"),
                func.min(latest.c.quarantined_at).label("first_at"),
                func.max(latest.c.quarantined_at).label("last_at"),
                func.max(latest.c.event_id).label("sample_id"),
            ).group_by(latest.c.failure_signature)
        ).all()
    top_rows = sorted(
        (row for row in count_rows if row.events),
        key=lambda row: (-row.events, row.failure_signature),
    )[:MAX_GROUPS]
    if cap == COUNT_CAP and filters == FailureFilter(failure_signature=filters.failure_signature):
        cached = CAUSE_COUNT_CACHE.setdefault(session, {})
        cached.update((row.failure_signature, row.events) for row in top_rows)
    ids = [row.sample_id for row in top_rows]
    samples = {row.event_id: row for row in session.execute(SAMPLE_EVENTS, {"events": ids})}
    # A missing sample event has left the quarantine since it was counted.
    return [
        FailureCause(
            failure_signature=row.failure_signature,
            count=row.events,
            cap=cap,
            first_at=row.first_at,
            last_at=row.last_at,
            sample_id=sample.event_id,
            recipient_id=encode_id(Prefix.AGENT, sample.recipient_id),
            type=str(orjson.loads(sample.envelope)["type"]),
            code=sample.code,
            message=sample.message,
        )
        for row in top_rows
        if (sample := samples.get(row.sample_id)) is not None
    ]


def mark_variants(
    session: Session,
    administrator: Administrator,
    filters: FailureFilter,
    causes: Sequence[FailureCause],
) -> list[FailureCause]:
    """Return the causes with `has_variants` set, judging by the latest events of each."""

    def has_variants(cause: FailureCause) -> bool:
        of_cause = replace(filters, failure_signature=cause.failure_signature)
        latest = select_latest_failures(administrator, of_cause, VARIANT_SCAN_LIMIT)
        messages = session.scalars(latest.with_only_columns(event_failure.c.message))
        return len(set(messages)) > 1

    return [replace(c, has_variants=c.count > 1 and has_variants(c)) for c in causes]


def select_latest_failures(
    administrator: Administrator, filters: FailureFilter, limit: int
) -> Select[Any]:
    """Build a query for the signature, time and id of the latest matching events."""
    columns = event_failure.c["failure_signature", "quarantined_at", "event_id"]
    query = select_failures(administrator.tenant_id, filters, *columns)
    return query.order_by(event_failure.c.quarantined_at.desc()).limit(limit)


def _count_by_signature(
    session: Session, administrator: Administrator, filters: FailureFilter, cap: int
) -> Sequence[SignatureSummaryRow] | None:
    """Return a row per signature, or None if the filter splits causes or there are too many."""
    if filters.splits_causes:
        return None
    values = {"tenant": administrator.tenant_id, "limit": cap + 1}
    values |= {"since": filters.since or _ALL_TIME[0], "until": filters.until or _ALL_TIME[1]}
    signature = filters.failure_signature
    if signature is not None:
        return session.execute(_SIGNATURE_SUMMARY, values | {"signature": signature}).all()
    rows: list[SignatureSummaryRow] = []
    signature = session.execute(_NEXT_SIGNATURE, values | {"signature": ""}).scalar()
    while signature is not None and len(rows) < MAX_GROUPS:
        row = session.execute(_SIGNATURE_SUMMARY, values | {"signature": signature}).one()
        rows.append(row)
        signature = row.next_signature
    return rows if signature is None else None


def _select_for_signature(*columns: Any) -> Select[Any]:
    at = event_failure.c.quarantined_at
    return (
        select(*columns)
        .select_from(event_failure)
        .with_hint(event_failure, _SIGNATURE_INDEX, "mysql")
        .where(
            event_failure.c.tenant_id == bindparam("tenant"),
            event_failure.c.failure_signature == bindparam("signature"),
            at >= bindparam("since", type_=at.type),
            at < bindparam("until", type_=at.type),
        )
    )


def _first_for_signature(column: Any, *order: Any) -> ColumnElement[Any]:
    return _select_for_signature(column).order_by(*order).limit(1).scalar_subquery()


_NEXT_SIGNATURE = (
    select(event_failure.c.failure_signature)
    .with_hint(event_failure, _SIGNATURE_INDEX, "mysql")
    .where(
        event_failure.c.tenant_id == bindparam("tenant"),
        event_failure.c.failure_signature > bindparam("signature"),
    )
    .order_by(event_failure.c.failure_signature)
    .limit(1)
)
_QUARANTINED_AT = event_failure.c.quarantined_at
_LATEST_FIRST = (_QUARANTINED_AT.desc(), event_failure.c.event_id.desc())
_SIGNATURE_SUMMARY = select(
    bindparam("signature").label("failure_signature"),
    select(func.count())
    .select_from(
        _select_for_signature(literal(1).label("one")).limit(bindparam("limit")).subquery()
    )
    .scalar_subquery()
    .label("events"),
    _first_for_signature(_QUARANTINED_AT, _QUARANTINED_AT).label("first_at"),
    _first_for_signature(_QUARANTINED_AT, *_LATEST_FIRST).label("last_at"),
    _first_for_signature(event_failure.c.event_id, *_LATEST_FIRST).label("sample_id"),
    _NEXT_SIGNATURE.scalar_subquery().label("next_signature"),
)
SAMPLE_EVENTS = (
    select(
        event_failure.c.event_id,
        event_failure.c.code,
        event_failure.c.message,
        event_failure.c.recipient_id,
        event_content.c.envelope,
    )
    .join(agent_inbox, agent_inbox.c.event_id == event_failure.c.event_id)
    .join(event_content, indexes.is_event_of(event_content))
    .where(event_failure.c.event_id.in_(bindparam("events", expanding=True)))
)


TREND_HOURS = 24

_HOUR_KEY_LENGTH = len("2026-11-30 12")


@dataclass(frozen=True, slots=True)
class FailureTrend:
    """The number of events of one cause that were quarantined in each hour.

    Attributes:
        hours: The counts, oldest first. The last is the current hour.
        truncated: The scan limit was reached, so there are more events in or before the first hour.
    """

    hours: Sequence[int]
    truncated: bool


def load_trends(
    session: Session,
    administrator: Administrator,
    filters: FailureFilter,
    signatures: Sequence[str],
) -> Mapping[str, FailureTrend]:
    """Return the trend of each failure signature that had events in the last 24 hours."""
    administrator.require(Permission.QUARANTINE_READ)
    now = database_now(session)
    hour_keys = [_hour_key(now - timedelta(hours=ago)) for ago in reversed(range(TREND_HOURS))]
    window_start = (now - timedelta(hours=TREND_HOURS - 1)).replace(
        minute=0, second=0, microsecond=0
    )
    since = window_start if filters.since is None else max(window_start, filters.since)
    scans = [replace(filters, since=since)]
    if not filters.splits_causes:  # The signature index has each cause's events in time order.
        scans = [replace(scans[0], failure_signature=signature) for signature in signatures]
    limit = SCAN_LIMIT // max(1, len(scans))
    result: dict[str, FailureTrend] = {}
    for scan in scans:
        rows = session.execute(_select_hourly_counts(administrator, scan, limit)).all()
        truncated = sum(row.events for row in rows) >= limit
        covered_hours = (
            hour_keys[hour_keys.index(min(row.hour for row in rows)) :] if truncated else hour_keys
        )
        counts: defaultdict[str, dict[str, int]] = defaultdict(dict)
        for row in rows:
            counts[row.failure_signature][row.hour] = row.events
        for signature, hours in counts.items():
            result[signature] = FailureTrend(
                [hours.get(name, 0) for name in covered_hours], truncated
            )
    return result


def _select_hourly_counts(
    administrator: Administrator, filters: FailureFilter, limit: int
) -> Select[Any]:
    latest = select_latest_failures(administrator, filters, limit).subquery()
    hour = func.substr(cast(latest.c.quarantined_at, String(32)), 1, literal(_HOUR_KEY_LENGTH))
    signature = latest.c.failure_signature
    return select(signature, hour.label("hour"), func.count().label("events")).group_by(
        signature, hour
    )


def _hour_key(at: datetime) -> str:
    return at.isoformat(" ")[:_HOUR_KEY_LENGTH]


SPIKE_WINDOW = timedelta(minutes=15)
"""The period in which events count towards a spike."""
SPIKE_THRESHOLD = 10
"""The number of events of one cause, within SPIKE_WINDOW, that makes a spike."""
SPIKE_SCAN_LIMIT = 300
"""The number of recent events to scan. It is small because every console page checks."""
RISING_WINDOW = timedelta(minutes=1)


@dataclass(frozen=True, slots=True, kw_only=True)
class QuarantineSpike:
    """A cause that is putting many events into quarantine right now.

    Attributes:
        cause: The cause with the most recent events. Its count includes its older events.
        rising: Whether its latest event is less than a minute old.
        signatures: The failure signatures of all causes that are spiking, largest first.
    """

    cause: FailureCause
    rising: bool
    signatures: Sequence[str]


def find_spike(
    session: Session, administrator: Administrator, *, cap: int = COUNT_CAP
) -> QuarantineSpike | None:
    """Return the largest spike of the last 15 minutes, or None if there is none."""
    administrator.require(Permission.QUARANTINE_READ)
    now, failure = database_now(session), event_failure.c
    latest = select_latest_failures(administrator, FailureFilter(), SPIKE_SCAN_LIMIT)
    recent = latest.where(failure.quarantined_at > now - SPIKE_WINDOW).subquery()
    spiking = (
        select(recent.c.failure_signature)
        .group_by(recent.c.failure_signature)
        .having(func.count() >= SPIKE_THRESHOLD)
        .order_by(func.count().desc(), recent.c.failure_signature)
    )
    if not (signatures := session.scalars(spiking).all()):
        return None
    largest = FailureFilter(failure_signature=signatures[0])
    for cause in list_groups(session, administrator, largest, cap=cap):
        rising = now - cause.last_at < RISING_WINDOW
        return QuarantineSpike(cause=cause, rising=rising, signatures=signatures)
    return None


def has_kept_spiking(
    session: Session, administrator: Administrator, signature: str, since: datetime
) -> bool:
    """Return whether a cause reached SPIKE_THRESHOLD in every whole SPIKE_WINDOW after a time.

    If it did not, a spike that it has now is a new one. This runs one small query per window.
    """
    administrator.require(Permission.QUARANTINE_READ)
    values = {"tenant": administrator.tenant_id, "signature": signature}
    for number in range((database_now(session) - since) // SPIKE_WINDOW):
        start = since + number * SPIKE_WINDOW
        window = {"since": start, "until": start + SPIKE_WINDOW}
        if session.execute(_REACHES_THRESHOLD, values | window).first() is None:
            return False
    return True


_REACHES_THRESHOLD = _select_for_signature(_QUARANTINED_AT).offset(SPIKE_THRESHOLD - 1).limit(1)
