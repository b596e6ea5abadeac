"""Claim events under a lease (visibility timeout).

Concurrent claims get different events and do not wait for each other. `claim_order` chooses and
locks the events. This module checks the agent's limits and writes the leases.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple

from sqlalchemy import bindparam, func, select
from sqlalchemy.orm import Session

from restante.cache import LRUCache
from restante.context import context
from restante.inbox import failures, indexes, timers
from restante.inbox.leasing.claim_id import (
    ClaimId,
    delete_claim_id,
    is_claim_id_used,
    load_live_events,
    record_claim_id,
    serialize_claimed_event,
)
from restante.inbox.leasing.claim_order import ClaimRow, lock_next
from restante.inbox.page_size import fit_page
from restante.inbox.rows import update_by_pk
from restante.inbox.summary import COUNT_CAP, InboxSummary, check_cursor, load_summary
from restante.instrumentation import EngineMetric, record_metric
from restante.lifecycle import State
from restante.permissions.principal import Principal, Project
from restante.storage.clock import clock_offset
from restante.storage.mysql.statements import CompiledStatement, as_range
from restante.storage.tables.inbox import agent_inbox, event_content

ESTIMATE_TTL_SECONDS = 1.0
SAFETY_FACTOR = 8
"""Counting is skipped only while the estimate is at most the limit divided by this factor."""
_CACHE_SIZE = 10_000


class ClaimContentRow(NamedTuple):
    """The content that a claim returns for an event."""

    sequence_number: int
    envelope: bytes
    payload: bytes | None
    progress: bytes | None


class ProgressSizeRow(NamedTuple):
    """The size of an event's saved progress, in bytes."""

    sequence_number: int
    size: int


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimRequest:
    """The parameters of a claim.

    Attributes:
        projects: The requested projects, already checked against the agent's scopes.
        claim_id: Makes the claim idempotent. A retry returns the events that it still holds.
        after_cursor: Only validated, together with `epoch`. Neither filters the events.
        traceparent: The trace of the claim. It is recorded in each event's timeline.
    """

    projects: tuple[Project, ...]
    limit: int = 10
    lease_seconds: int = 60
    consumer: str | None = None
    claim_id: str | None = None
    after_cursor: int | None = None
    epoch: str | None = None
    traceparent: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimResult:
    """The result of a claim.

    Attributes:
        events: The claimed events, each serialised as a JSON object.
        claimable: The number of events that are still claimable, up to `COUNT_CAP`.
        reason: Why the agent may not claim at the moment: `paused` or `in_flight`.
        spent: True if the claim id was used before and none of its leases is still live.
    """

    events: list[bytes]
    claim_id: str
    claimable: int
    next_poll_ms: int
    reason: str | None = None
    spent: bool = False


def claim(session: Session, agent: Principal, request: ClaimRequest) -> ClaimResult:
    """Claim the next events in the agent's inbox. A claim that gets no events is not recorded.

    Raises:
        CursorGone: The request's cursor or epoch is no longer valid.
    """
    claim_id = ClaimId.from_request(request.claim_id, request.consumer)
    summary = _refresh_summary(session, agent, request)
    # Check this after loading the summary. If a concurrent request with this claim id took events
    # that the summary no longer shows, its record is visible by now.
    if request.claim_id is not None and is_claim_id_used(session, agent.id, claim_id):
        events = load_live_events(
            session, agent.id, request.projects, summary.now, claim_ref=claim_id.ref
        )
        return _build_result(summary, claim_id, events, spent=not events)
    if summary.paused:
        return _build_result(summary, claim_id, [], reason="paused")
    if summary.in_flight >= summary.max_in_flight:
        return _build_result(summary, claim_id, [], reason="in_flight")
    must_record_id = request.claim_id is not None and bool(summary.claimable_projects)
    if must_record_id:  # Record the id first, so that a concurrent retry waits here.
        record_claim_id(session, agent.id, claim_id, summary.now)
    rows, now = _lock_page(
        session, agent.id, summary, min(request.limit, summary.max_in_flight - summary.in_flight)
    )
    if not rows:
        if must_record_id:
            delete_claim_id(session, agent.id, claim_id)
        if summary.claimable():
            record_metric(session, EngineMetric.CLAIMED_NOTHING)
        return _build_result(summary, claim_id, [])
    if request.traceparent is not None:
        failures.add_claim_entries(
            session, rows, now, consumer=request.consumer, traceparent=request.traceparent
        )
    return _build_result(
        summary, claim_id, _grant_leases(session, agent.id, rows, now, request, claim_id)
    )


def _refresh_summary(session: Session, agent: Principal, request: ClaimRequest) -> InboxSummary:
    """Run the inbox's due timers and return its summary. Raises CursorGone for a stale cursor."""
    estimator = context(session).in_flight
    must_count = estimator is None or not estimator.try_reserve(agent.id, request.limit)

    def load() -> InboxSummary:
        cap = COUNT_CAP + request.limit
        return load_summary(session, agent, request.projects, cap=cap, count_in_flight=must_count)

    summary = load()
    if (
        estimator is not None
        and not must_count
        and estimator.limit_changed(agent.id, summary.max_in_flight)
    ):
        must_count = True
        summary = load()
    check_cursor(session, agent.id, summary, request.after_cursor, request.epoch)
    if summary.has_due_timers and timers.run_due(session, agent.id, nowait=True):
        summary = load()
    if estimator is not None and must_count:
        estimator.record(agent.id, summary.in_flight + request.limit, limit=summary.max_in_flight)
    return summary


def _build_result(
    summary: InboxSummary,
    claim_id: ClaimId,
    events: list[bytes],
    *,
    reason: str | None = None,
    spent: bool = False,
) -> ClaimResult:
    claimable = 0 if summary.paused else summary.claimable(taken=len(events))
    return ClaimResult(
        events=events,
        claim_id=claim_id.text if events or spent else claim_id.unused_text,
        claimable=claimable,
        next_poll_ms=summary.next_poll_ms(claimable),
        reason=reason,
        spent=spent,
    )


def _lock_page(
    session: Session, recipient_id: bytes, summary: InboxSummary, limit: int
) -> tuple[list[ClaimRow], datetime]:
    """Lock up to `limit` events that fit into one page. Return them with the database's time."""
    rows = lock_next(session, recipient_id, summary.claimable_projects, limit)
    now = max(row.now for row in rows) + clock_offset(session) if rows else summary.now
    # An event that has just expired is left to its timer.
    live = (row for row in rows if row.expires_at is None or row.expires_at > now)
    page = fit_page(live, lambda row: row.payload_bytes)
    # Only an event that was claimed before can have progress.
    if reclaimed := [row.sequence_number for row in page if row.claim_generation]:
        sizes = dict(
            _PROGRESS_SIZES.rows(session, {"recipient": recipient_id, "numbers": reclaimed})
        )
        page = fit_page(page, lambda row: row.payload_bytes + sizes.get(row.sequence_number, 0))
    return page, now


def _grant_leases(
    session: Session,
    recipient_id: bytes,
    rows: Sequence[ClaimRow],
    now: datetime,
    request: ClaimRequest,
    claim_id: ClaimId,
) -> list[bytes]:
    """Lease the locked rows, and return the events as JSON in the same order."""
    reclaimed = sum(row.claim_generation > 0 for row in rows)
    if reclaimed < len(rows):
        record_metric(
            session,
            EngineMetric.CLAIMED,
            "first",
            count=len(rows) - reclaimed,
            recipient_id=recipient_id,
        )
    if reclaimed:
        record_metric(session, EngineMetric.CLAIMED, "again", count=reclaimed)
    lease_end = now + timedelta(seconds=request.lease_seconds)
    numbers = as_range([row.sequence_number for row in rows])
    _CLAIM.defer(
        session,
        {
            "recipient": recipient_id,
            "numbers": numbers,
            "new_consumer": request.consumer or "",
            "ref": claim_id.ref,
            "now": now,
            "lease_end": lease_end,
        },
    )
    claimable = [
        indexes.IndexedValues(
            recipient_id, row.sequence_number, row.project_id, row.rank, State.CLAIMABLE, row.due_at
        )
        for row in rows
    ]
    indexes.move_entries(session, claimable, State.CLAIMED, lease_end)
    contents = {
        content.sequence_number: content
        for content in _CONTENT.rows(session, {"recipient": recipient_id, "numbers": numbers})
    }
    return [
        serialize_claimed_event(
            row,
            contents[row.sequence_number],
            generation=row.claim_generation + 1,
            attempts=row.attempts + 1,
            lease_end=lease_end,
            now=now,
        )
        for row in rows
    ]


@dataclass(slots=True)
class _Estimate:
    counted_at: float
    in_flight: int
    limit: int


class InFlightEstimator:
    """A per-process estimate of how many events each agent has in flight.

    It lets most claims skip the count, which is slow on a busy inbox because it scans lease entries
    that InnoDB has not purged yet. Each process remembers its last count and adds what it has
    claimed since. It counts again after one second, or when the estimate passes 1/8 of the limit.
    The margin allows for claims by other processes.
    """

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._estimates: LRUCache[bytes, _Estimate] = LRUCache(_CACHE_SIZE)

    def try_reserve(self, recipient_id: bytes, count: int) -> bool:
        """Add `count` to the estimate, and return whether it is safe to skip counting."""
        estimate = self._estimates.get(recipient_id)
        if estimate is None or self._clock() - estimate.counted_at >= ESTIMATE_TTL_SECONDS:
            return False
        estimate.in_flight += count
        return estimate.in_flight * SAFETY_FACTOR <= estimate.limit

    def limit_changed(self, recipient_id: bytes, limit: int) -> bool:
        """Return whether `limit` differs from the limit at the time of the last count."""
        estimate = self._estimates.get(recipient_id)
        return estimate is None or estimate.limit != limit

    def record(self, recipient_id: bytes, in_flight: int, *, limit: int) -> None:
        """Store a new count, which includes the events that are being claimed."""
        self._estimates.put(recipient_id, _Estimate(self._clock(), in_flight, limit))


_CLAIM = CompiledStatement(
    update_by_pk()
    .where(
        agent_inbox.c.recipient_id == bindparam("recipient"),
        agent_inbox.c.sequence_number.in_(bindparam("numbers", expanding=True)),
    )
    .values(
        state=State.CLAIMED.value,
        claim_generation=agent_inbox.c.claim_generation + 1,
        attempts=agent_inbox.c.attempts + 1,
        consumer=bindparam("new_consumer"),
        claim_ref=bindparam("ref"),
        claimed_at=bindparam("now"),
        first_claimed_at=func.coalesce(agent_inbox.c.first_claimed_at, bindparam("now")),
        claim_expires_at=bindparam("lease_end"),
        due_at=bindparam("lease_end"),
        not_before=None,
        claim_ended_by=0,
    )
)
_CONTENT = CompiledStatement(
    select(
        event_content.c.sequence_number,
        event_content.c.envelope,
        event_content.c.payload,
        event_content.c.progress,
    ).where(
        event_content.c.recipient_id == bindparam("recipient"),
        event_content.c.sequence_number.in_(bindparam("numbers", expanding=True)),
    ),
    ClaimContentRow,
)
_PROGRESS_SIZES = CompiledStatement(
    select(
        event_content.c.sequence_number,
        func.coalesce(func.length(event_content.c.progress), 0).label("size"),
    ).where(
        event_content.c.recipient_id == bindparam("recipient"),
        event_content.c.sequence_number.in_(bindparam("numbers", expanding=True)),
    ),
    ProgressSizeRow,
)
