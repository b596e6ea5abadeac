"""Claim: take events under a lease. Two claimers at once get disjoint events and neither waits.

`claim_order` chooses and locks the events. This module checks limits and writes the leases.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple

from sqlalchemy import bindparam, func, select
from sqlalchemy.orm import Session

from restante.cache import Recent
from restante.context import context
from restante.inbox import failures, timers
from restante.inbox.leasing.claim_id import (
    ClaimId,
    claimed_json,
    forget,
    is_known,
    keep,
    live_events,
)
from restante.inbox.leasing.claim_order import ClaimRow, lock_next
from restante.inbox.page_size import fit_page
from restante.inbox.rows import update_by_place
from restante.inbox.summary import COUNTED, Look, check_cursor, look
from restante.instrumentation import What, observe
from restante.lifecycle import Gate
from restante.permissions.principal import Principal, Project
from restante.storage.clock import offset
from restante.storage.mysql.statements import Statement, stretch
from restante.storage.tables.inbox import agent_inbox, event_content

# MERGED restante/inbox/claim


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
    """`projects`: covered and asked for. `after_cursor` and `epoch` filter nothing.

    `traceparent`: the trace that the claim belongs to; it goes to the timelines.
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
class Claimed:
    """`events`: JSON objects, ready. `reason`: why nothing could be taken, paused or in_flight."""

    events: list[bytes]
    claim_id: str
    claimable: int
    next_poll_ms: int
    reason: str | None = None
    spent: bool = False


def claim(session: Session, agent: Principal, request: ClaimRequest) -> Claimed:
    """Claim events of the agent's own inbox. Raises CursorGone; an empty answer stores nothing."""
    claim_id = ClaimId.of(request.claim_id, request.consumer)
    seen = _look(session, agent, request)
    # after the look: a first call of this name that has just taken what it did not see is seen here
    if request.claim_id is not None and is_known(session, agent.id, claim_id):
        events = live_events(session, agent.id, request.projects, seen.now, claim_ref=claim_id.ref)
        return _answer(seen, claim_id, events, spent=not events)
    if seen.paused:
        return _answer(seen, claim_id, [], reason="paused")
    if seen.in_flight >= seen.max_in_flight:
        return _answer(seen, claim_id, [], reason="in_flight")
    keeps = request.claim_id is not None and bool(seen.claimable_projects)
    if keeps:  # before anything is taken: a first call that still runs is waited for
        keep(session, agent.id, claim_id, seen.now)
    rows, now = _take(
        session, agent.id, seen, min(request.limit, seen.max_in_flight - seen.in_flight)
    )
    if not rows:
        if keeps:
            forget(session, agent.id, claim_id)
        if seen.claimable():
            observe(session, What.CLAIMED_NOTHING)
        return _answer(seen, claim_id, [])
    if request.traceparent is not None:
        failures.note_claims(
            session, rows, now, consumer=request.consumer, traceparent=request.traceparent
        )
    return _answer(seen, claim_id, _lease(session, agent.id, rows, now, request, claim_id))


def _look(session: Session, agent: Principal, request: ClaimRequest) -> Look:
    """The inbox once its due timers have run, with what the agent holds where that may matter."""
    known = context(session).in_flight
    counts_held = known is None or not known.try_reserve(agent.id, request.limit)

    def once() -> Look:
        counted = COUNTED + request.limit
        return look(session, agent, request.projects, counted=counted, counts_held=counts_held)

    seen = once()
    if known is not None and not counts_held and known.limit_changed(agent.id, seen.max_in_flight):
        counts_held = True
        seen = once()
    check_cursor(session, agent.id, seen, request.after_cursor, request.epoch)
    if seen.is_due and timers.run_due(session, agent.id, nowait=True):
        seen = once()
    if known is not None and counts_held:
        held = seen.in_flight + request.limit
        known.record(agent.id, held, limit=seen.max_in_flight)
    return seen


def _answer(
    seen: Look,
    claim_id: ClaimId,
    events: list[bytes],
    *,
    reason: str | None = None,
    spent: bool = False,
) -> Claimed:
    claimable = 0 if seen.paused else seen.claimable(taken=len(events))
    return Claimed(
        events=events,
        claim_id=claim_id.text if events or spent else claim_id.unused,
        claimable=claimable,
        next_poll_ms=seen.next_poll_ms(claimable),
        reason=reason,
        spent=spent,
    )


def _take(
    session: Session, recipient_id: bytes, seen: Look, room: int
) -> tuple[list[ClaimRow], datetime]:
    """Lock the next events, up to `room` of them and one page of payload, and read the clock."""
    rows = lock_next(session, recipient_id, seen.claimable_projects, room)
    now = max(row.now for row in rows) + offset(session) if rows else seen.now
    # An event that has just expired is left to its timer.
    live = (row for row in rows if row.expires_at is None or row.expires_at > now)
    page = fit_page(live, lambda row: row.payload_bytes)
    # Only an event that was claimed before can have progress.
    if again := [row.sequence_number for row in page if row.claim_generation]:
        sizes = dict(_PROGRESS_SIZES.rows(session, {"recipient": recipient_id, "numbers": again}))
        page = fit_page(page, lambda row: row.payload_bytes + sizes.get(row.sequence_number, 0))
    return page, now


def _lease(
    session: Session,
    recipient_id: bytes,
    rows: Sequence[ClaimRow],
    now: datetime,
    request: ClaimRequest,
    claim_id: ClaimId,
) -> list[bytes]:
    """Put the locked rows under a lease → the events as JSON, in the order of `rows`."""
    again = sum(row.claim_generation > 0 for row in rows)
    if again < len(rows):
        observe(session, What.CLAIMED, "first", times=len(rows) - again, recipient_id=recipient_id)
    if again:
        observe(session, What.CLAIMED, "again", times=again)
    ends = now + timedelta(seconds=request.lease_seconds)
    numbers = stretch([row.sequence_number for row in rows])
    _CLAIM.later(
        session,
        {
            "recipient": recipient_id,
            "numbers": numbers,
            "consumer_is": request.consumer or "",
            "ref": claim_id.ref,
            "now": now,
            "ends": ends,
        },
    )
    contents = {
        content.sequence_number: content
        for content in _CONTENT.rows(session, {"recipient": recipient_id, "numbers": numbers})
    }
    return [
        claimed_json(
            row,
            contents[row.sequence_number],
            generation=row.claim_generation + 1,
            attempts=row.attempts + 1,
            ends=ends,
            now=now,
        )
        for row in rows
    ]


_CLAIM = Statement(
    update_by_place()
    .where(
        agent_inbox.c.recipient_id == bindparam("recipient"),
        agent_inbox.c.sequence_number.in_(bindparam("numbers", expanding=True)),
    )
    .values(
        state=Gate.CLAIMED.value,
        claim_generation=agent_inbox.c.claim_generation + 1,
        attempts=agent_inbox.c.attempts + 1,
        consumer=bindparam("consumer_is"),
        claim_ref=bindparam("ref"),
        claimed_at=bindparam("now"),
        first_claimed_at=func.coalesce(agent_inbox.c.first_claimed_at, bindparam("now")),
        claim_expires_at=bindparam("ends"),
        due_at=bindparam("ends"),
        not_before=None,
        claim_ended_by=0,
    )
)
_CONTENT = Statement(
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
_PROGRESS_SIZES = Statement(
    select(
        event_content.c.sequence_number,
        func.coalesce(func.length(event_content.c.progress), 0).label("size"),
    ).where(
        event_content.c.recipient_id == bindparam("recipient"),
        event_content.c.sequence_number.in_(bindparam("numbers", expanding=True)),
    ),
    ProgressSizeRow,
)


# MERGED restante/inbox/in_flight
# How many events an agent holds, counted only where it may come near what it may hold.
#
# The count walks the index entries of all that was claimed and acked and is not purged yet: on a busy
# inbox it took half of the look at it. While the last count, and what this process has taken since,
# are far from the limit, it is left out. Other processes may take as much meanwhile, so far is an eighth.

FRESH_SECONDS = 1.0
FAR = 8
_KEPT = 10_000


@dataclass(slots=True)
class _Counted:
    at: float
    held: int
    most: int


class InFlight:
    """What one process knows."""

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._counted: Recent[bytes, _Counted] = Recent(_KEPT)

    def try_reserve(self, recipient_id: bytes, count: int) -> bool:
        """Whether so many more may be taken without a count, the agent being far from its limit."""
        known = self._counted.get(recipient_id)
        if known is None or self._clock() - known.at >= FRESH_SECONDS:
            return False
        known.held += count
        return known.held * FAR <= known.most

    def limit_changed(self, recipient_id: bytes, limit: int) -> bool:
        """Whether that is the limit that the agent was far from: it may have been lowered since."""
        known = self._counted.get(recipient_id)
        return known is None or known.most != limit

    def record(self, recipient_id: bytes, in_flight: int, *, limit: int) -> None:
        """It was counted, and what is being taken added; the agent may hold `most`."""
        self._counted.put(recipient_id, _Counted(self._clock(), in_flight, limit))
