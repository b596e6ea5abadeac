"""Group quarantined events by cause, report hourly trends and detect spikes.

A cause is a failure signature. Every matching event is counted, so a rare cause is listed however
large the quarantine is.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from itertools import zip_longest
from typing import Any

from sqlalchemy import Select, String, cast, func, select

from restante.accounts.operators import Administrator
from restante.inbox.error_masks import mask_variables
from restante.inbox.error_text import clean_error, summarize_error
from restante.permissions.roles import Permission
from restante.quarantine.listing import select_failures
from restante.quarantine.selection import EVENT_SENDER, EVENT_TYPE, FailureFilter
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.loading import count_rows
from restante.storage.tables.quarantine import event_failure

MAX_GROUPS = 100
VARIANT_SCAN_LIMIT = 20
_ALIKE_LENGTH = 80


@dataclass(frozen=True, slots=True, kw_only=True)
class CauseCount:
    """The number of events with the same failure signature, and one of their messages.

    `has_variants` says that the events have different messages.
    """

    failure_signature: str
    count: int
    type: str
    code: str
    message: str
    has_variants: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class FailureCause(CauseCount):
    """Quarantined events with the same failure signature. `sample_id` is the latest of them.

    Only `mark_variants` sets `has_variants`.
    """

    first_at: datetime
    last_at: datetime
    sample_id: bytes
    recipient_id: str


def list_groups(
    session: Session, administrator: Administrator, filters: FailureFilter
) -> list[FailureCause]:
    """Return up to MAX_GROUPS causes that match the filter, most frequent first."""
    administrator.require(Permission.QUARANTINE_READ)
    tenant_id, failure = administrator.tenant_id, event_failure.c
    signature, at = failure.failure_signature, failure.quarantined_at
    groups = (
        select_failures(tenant_id, filters, signature, func.count(), func.min(at), func.max(at))
        .group_by(signature)
        .order_by(func.count().desc(), signature)
        .limit(MAX_GROUPS)
    )
    samples = (
        select_failures(tenant_id, filters, *failure["event_id", "recipient_id", "code", "message"])
        .add_columns(EVENT_TYPE.label("type"))
        .order_by(failure.event_id.desc())
        .limit(1)
    )
    return [
        FailureCause(
            failure_signature=name,
            count=count,
            first_at=first_at,
            last_at=last_at,
            sample_id=sample.event_id,
            recipient_id=encode_id(Prefix.AGENT, sample.recipient_id),
            type=sample.type,
            code=sample.code,
            message=sample.message,
        )
        for name, count, first_at, last_at in session.execute(groups).all()
        # There is no sample if the latest event has left the quarantine since it was counted.
        for sample in session.execute(samples.where(signature == name, at == last_at))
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
        latest = _select_latest(administrator, of_cause, VARIANT_SCAN_LIMIT)
        messages = session.scalars(latest.with_only_columns(event_failure.c.message))
        return len(set(messages)) > 1

    return [replace(c, has_variants=c.count > 1 and has_variants(c)) for c in causes]


def find_differences(causes: Sequence[FailureCause]) -> dict[str, str]:
    """Return, by signature, the text that tells apart causes whose summaries start alike.

    The text is empty if only their stack traces differ.
    """
    alike = defaultdict(list)
    for cause in causes:
        start = mask_variables(summarize_error(cause.message)[:2000])[:_ALIKE_LENGTH]
        alike[cause.type, cause.code, start].append(cause)
    differences = {}
    for group in (group for group in alike.values() if len(group) > 1):
        messages = [clean_error(cause.message).split() for cause in group]
        columns = enumerate(map(set, zip_longest(*messages, fillvalue="")))
        at = next((i for i, words in columns if len(set(map(mask_variables, words))) > 1), None)
        for cause, message in zip(group, messages, strict=True):
            rest = [] if at is None else message[max(0, at - 3) :]
            differences[cause.failure_signature] = " ".join(rest)
    return differences


def _select_latest(administrator: Administrator, filters: FailureFilter, limit: int) -> Select[Any]:
    """Build a query for the signature, time and id of the latest matching events."""
    columns = event_failure.c["failure_signature", "quarantined_at", "event_id"]
    query = select_failures(administrator.tenant_id, filters, *columns)
    return query.order_by(event_failure.c.quarantined_at.desc()).limit(limit)


BREAKDOWN_SIZE = 200
"""The number of latest events that a breakdown examines."""


@dataclass(frozen=True, slots=True)
class CauseBreakdown:
    """The counts of a cause's latest `examined` events by agent ID and by sender, largest first."""

    examined: int
    inboxes: list[tuple[str, int]]
    senders: list[tuple[str, int]]


def load_breakdown(
    session: Session, administrator: Administrator, filters: FailureFilter
) -> CauseBreakdown:
    """Count the latest BREAKDOWN_SIZE events that match the filter, by inbox and by sender."""
    administrator.require(Permission.QUARANTINE_READ)
    latest = _select_latest(administrator, filters, BREAKDOWN_SIZE)
    rows = session.execute(
        latest.with_only_columns(event_failure.c.recipient_id, EVENT_SENDER)
    ).all()
    inboxes = Counter(encode_id(Prefix.AGENT, recipient_id) for recipient_id, _ in rows)
    senders = Counter(sender for _, sender in rows)
    return CauseBreakdown(len(rows), inboxes.most_common(), senders.most_common())


TREND_HOURS = 24

_HOUR_KEY_LENGTH = len("2026-11-30 12")


def load_trends(
    session: Session,
    administrator: Administrator,
    filters: FailureFilter,
    signatures: Sequence[str],
) -> dict[str, list[int]]:
    """Count the events of each failure signature in each of the last 24 hours, oldest hour first.

    Signatures without events in that time are left out.
    """
    administrator.require(Permission.QUARANTINE_READ)
    this_hour = database_now(session).replace(minute=0, second=0, microsecond=0)
    hours = [this_hour - timedelta(hours=ago) for ago in reversed(range(TREND_HOURS))]
    signature, at = event_failure.c["failure_signature", "quarantined_at"]
    hour = func.substr(cast(at, String(32)), 1, _HOUR_KEY_LENGTH).label("hour")
    query = (
        select_failures(administrator.tenant_id, filters, signature, hour, func.count())
        .where(signature.in_(signatures), at >= hours[0], at < this_hour + timedelta(hours=1))
        .group_by(signature, hour)
    )
    trends: dict[str, list[int]] = {}
    for name, start, count in session.execute(query):
        trends.setdefault(name, [0] * TREND_HOURS)[hours.index(datetime.fromisoformat(start))] = (
            count
        )
    return trends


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


def find_spike(session: Session, administrator: Administrator) -> QuarantineSpike | None:
    """Return the largest spike of the last 15 minutes, or None if there is none."""
    administrator.require(Permission.QUARANTINE_READ)
    now, failure = database_now(session), event_failure.c
    latest = _select_latest(administrator, FailureFilter(), SPIKE_SCAN_LIMIT)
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
    for cause in list_groups(session, administrator, largest):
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
    for number in range((database_now(session) - since) // SPIKE_WINDOW):
        start = since + number * SPIKE_WINDOW
        window = FailureFilter(failure_signature=signature, since=start, until=start + SPIKE_WINDOW)
        if (
            count_rows(session, _select_latest(administrator, window, SPIKE_THRESHOLD))
            < SPIKE_THRESHOLD
        ):
            return False
    return True
