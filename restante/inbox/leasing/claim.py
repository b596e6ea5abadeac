"""Claim events under a lease (visibility timeout).

Concurrent claims get different events and do not wait for each other. `claim_order` chooses and
locks the events. This module checks the agents' limits and writes the leases. It serves a list of
claims with one set of statements.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from itertools import takewhile
from typing import NamedTuple

from sqlalchemy import bindparam, func, select
from sqlalchemy.orm import Session

from restante.accounts.throttle import lock_throttles, save_throttle
from restante.context import context
from restante.errors import CursorGone
from restante.inbox import failures, indexes
from restante.inbox.leasing.claim_id import (
    ClaimId,
    ClaimKey,
    delete_claim_id,
    find_recorded,
    load_live_events,
    record_claim_ids,
    serialize_claimed_event,
)
from restante.inbox.leasing.claim_order import ClaimQuery, ClaimRow, lock_next
from restante.inbox.page_size import fit_page
from restante.inbox.rows import update_by_pk
from restante.inbox.summary import (
    COUNT_CAP,
    InboxSummary,
    SummaryQuery,
    check_cursor,
    refresh_summaries,
)
from restante.inbox.task_events import emit_task_event
from restante.instrumentation import EngineMetric, record_metric
from restante.lifecycle import State
from restante.permissions.principal import AnsweredByPeople, Principal, Project
from restante.storage.clock import clock_offset
from restante.storage.group_commit import RunSeparately
from restante.storage.mysql.statements import CompiledStatement, as_range, retry_on_duplicate
from restante.storage.tables.inbox import agent_inbox, event_content
from restante.storage.transaction import retry_count


class ClaimContentRow(NamedTuple):
    """The content that a claim returns for an event."""

    recipient_id: bytes
    sequence_number: int
    envelope: bytes
    payload: bytes | None
    progress: bytes | None


class ProgressSizeRow(NamedTuple):
    """The size of an event's saved progress, in bytes."""

    sequence_number: int
    size: int


@dataclass(slots=True, kw_only=True)
class ClaimRequest:
    """The parameters of a claim.

    Attributes:
        projects: The requested projects, already checked against the agent's scopes.
        limit: The number of events that the worker starts at once.
        prefetch: How many more events may be added, to wait in the worker behind those.
        claim_id: Makes the claim idempotent. A retry returns the events that it still holds.
        after_cursor: Only validated, together with `epoch`. Neither filters the events.
        traceparent: The trace of the claim. It is recorded in each event's timeline.
        count_cap: The number up to which the remaining claimable events are counted.
    """

    projects: tuple[Project, ...]
    limit: int = 10
    prefetch: int = 0
    lease_seconds: int = 60
    consumer: str | None = None
    claim_id: str | None = None
    after_cursor: int | None = None
    epoch: str | None = None
    traceparent: str | None = None
    count_cap: int = COUNT_CAP


@dataclass(slots=True, kw_only=True)
class ClaimResult:
    """The result of a claim.

    Attributes:
        events: The claimed events, each serialised as a JSON object.
        claimable: The number of events that are still claimable, up to `count_cap`.
        reason: Why the agent may not claim at the moment: `paused`, `throttled` or `in_flight`.
        throttled_until: The end of the agent's hour, if `reason` is `throttled`.
        spent: True if the claim id was used before and none of its leases is still live.
    """

    events: list[bytes] = field(default_factory=list)
    claim_id: str = ""
    claimable: int = 0
    next_poll_ms: int = 0
    reason: str | None = None
    throttled_until: datetime | None = None
    spent: bool = False


@dataclass(slots=True)
class _Claim:
    """A claim while it is being served. `rows` are the events that it takes at the time `now`."""

    agent: Principal
    request: ClaimRequest
    id: ClaimId
    result: ClaimResult
    error: CursorGone | None = None
    rows: Sequence[ClaimRow] = ()
    now: datetime = datetime.min  # noqa: DTZ901 - Database times are naive UTC.

    @property
    def key(self) -> ClaimKey:
        return self.agent.id, self.id.ref


@dataclass(slots=True)
class _Inbox:
    """The claims on one inbox. `new` are those that may take events, at most `room` in total."""

    agent_id: bytes
    summary: InboxSummary
    claims: list[_Claim]
    room: int
    new: list[_Claim] = field(default_factory=list)

    def count_wanted(self, request: ClaimRequest) -> int:
        """Return the most events that a claim takes. Prefetching would waste an hourly limit."""
        return request.limit + (request.prefetch if self.summary.throttle.limit is None else 0)


def claim(session: Session, agent: Principal, request: ClaimRequest) -> ClaimResult:
    """Claim the next events in the agent's inbox. A claim that gets no events is not recorded.

    Raises:
        CursorGone: The request's cursor or epoch is no longer valid.
    """
    (outcome,) = claim_many(session, [(agent, request)])
    if isinstance(outcome, CursorGone):
        raise outcome
    return outcome


def claim_many(
    session: Session, requests: Sequence[tuple[Principal, ClaimRequest]]
) -> list[ClaimResult | CursorGone]:
    """Serve claims in order, and return the result or error of each.

    SKIP LOCKED does not skip a transaction's own locks. Claims on the same inbox therefore lock
    their events together and divide them. A claim on other projects of that inbox runs afterwards.

    Raises:
        RunSeparately: Two of the claims have the same claim id.
        AnsweredByPeople: People answer one of the inboxes.
    """
    if any(agent.answered_by_people for agent, _ in requests):
        raise AnsweredByPeople
    claims = [
        _Claim(agent, r, ClaimId.from_request(r.claim_id, r.consumer), ClaimResult())
        for agent, r in requests
    ]
    if len({item.key for item in claims}) < len(claims):
        raise RunSeparately
    remaining = claims
    while remaining:
        by_inbox: dict[bytes, list[_Claim]] = {}
        later: list[_Claim] = []
        for item in remaining:
            same = by_inbox.setdefault(item.agent.id, [])
            fits = not same or same[0].request.projects == item.request.projects
            (same if fits else later).append(item)
        _serve(session, by_inbox)
        remaining = later
    return [item.error or item.result for item in claims]


def _serve(session: Session, by_inbox: dict[bytes, list[_Claim]]) -> None:
    inboxes = _load_inboxes(session, by_inbox)
    _apply_throttles(session, inboxes)
    _admit(session, inboxes)
    _take_events(session, inboxes)
    _grant_leases(session, [item for inbox in inboxes for item in inbox.new if item.rows])
    for inbox in inboxes:
        summary, taken = inbox.summary, sum([len(item.rows) for item in inbox.new])
        if taken and summary.throttle.limit is not None:
            summary = summary._replace(throttle=summary.throttle.add(taken, summary.now))
            save_throttle(session, inbox.agent_id, summary.throttle)
        for item in inbox.claims:
            result = item.result
            if result.reason == "in_flight" and summary.throttled_until is not None:
                result.reason = "throttled"  # The claim found no room, and this limit lasts longer.
                result.throttled_until = summary.throttled_until
            result.claim_id = item.id.text if result.events or result.spent else item.id.unused_text
            if not summary.paused:
                result.claimable = min(summary.claimable(taken), item.request.count_cap)
            result.next_poll_ms = summary.next_poll_ms(result.claimable)


def _load_inboxes(session: Session, by_inbox: dict[bytes, list[_Claim]]) -> list[_Inbox]:
    """Run due timers, summarise the inboxes and work out how many events each may give."""
    estimator = context(session).in_flight
    wanted = {r: sum([c.request.limit + c.request.prefetch for c in by_inbox[r]]) for r in by_inbox}
    assumed_limits = [estimator.try_reserve(r, wanted[r]) if estimator else None for r in wanted]
    queries = [
        SummaryQuery(
            r,
            claims[0].request.projects,
            cap=wanted[r] + max([item.request.count_cap for item in claims]),
            count_in_flight=limit is None,
        )
        for (r, claims), limit in zip(by_inbox.items(), assumed_limits, strict=True)
    ]
    summaries = refresh_summaries(session, queries)
    if any(
        a not in (None, s.max_in_flight) for a, s in zip(assumed_limits, summaries, strict=True)
    ):
        summaries = refresh_summaries(session, [q._replace(count_in_flight=True) for q in queries])
    inboxes = []
    for (r, claims), summary in zip(by_inbox.items(), summaries, strict=True):
        if estimator is not None and summary.in_flight is not None:
            estimator.record(r, summary.in_flight + wanted[r], summary.max_in_flight)
        room = 0 if summary.paused else summary.max_in_flight - (summary.in_flight or 0)
        inboxes.append(_Inbox(r, summary, claims, summary.throttle.cap(room, summary.now)))
    return inboxes


def _apply_throttles(session: Session, inboxes: Sequence[_Inbox]) -> None:
    """Lock the counts of the agents with `max_claims_per_hour`, and limit their room to the rest."""
    limited = {
        inbox.agent_id: inbox
        for inbox in inboxes
        if inbox.summary.throttle.limit is not None and _has_events_to_take(inbox)
    }
    if not limited:
        return
    for agent_id, throttle in lock_throttles(session, limited).items():
        inbox = limited[agent_id]
        inbox.summary = inbox.summary._replace(throttle=throttle)
        inbox.room = throttle.cap(inbox.room, inbox.summary.now)


def _admit(session: Session, inboxes: Sequence[_Inbox]) -> None:
    """Answer the claims that may not take events, and add the others to their inbox's `new`."""
    # A claim that is about to record its id learns from that INSERT whether it is a repeat. The
    # others look it up after the summary, so they see the record of any events that it lacks.
    recorded = find_recorded(
        session,
        [
            item.key
            for inbox in inboxes
            if retry_count(session) or not _has_events_to_take(inbox)
            for item in inbox.claims
            if item.request.claim_id is not None
        ],
    )
    for inbox in inboxes:
        summary = inbox.summary
        for item in inbox.claims:
            agent, request, result = item.agent, item.request, item.result
            try:
                check_cursor(session, agent.id, summary, request.after_cursor, request.epoch)
            except CursorGone as error:
                item.error = error
                continue
            if request.claim_id is not None and (item.key in recorded or item.id.is_generated):
                result.events = load_live_events(
                    session, agent.id, request.projects, summary.now, claim_ref=item.id.ref
                )
                result.spent = not result.events
            elif summary.paused:
                result.reason = "paused"
            else:
                inbox.new.append(item)


def _has_events_to_take(inbox: _Inbox) -> bool:
    return inbox.room > 0 and bool(inbox.summary.claimable_projects)


def _take_events(session: Session, inboxes: Sequence[_Inbox]) -> None:
    """Lock the next events of each inbox, and divide them among its new claims."""
    active = [inbox for inbox in inboxes if inbox.new and _has_events_to_take(inbox)]
    named = [item for inbox in active for item in inbox.new if item.request.claim_id is not None]
    queries = [
        ClaimQuery(
            inbox.agent_id,
            inbox.summary.claimable_projects,
            min(inbox.room, sum([inbox.count_wanted(item.request) for item in inbox.new])),
        )
        for inbox in active
    ]
    with retry_on_duplicate():  # Record the ids first, so that a concurrent repeat waits here.
        record_claim_ids(session, [item.key for item in named], inboxes[0].summary.now)
        locked = lock_next(session, queries)
    for inbox in inboxes:
        for item in inbox.new:
            if inbox.room <= 0:
                item.result.reason = "in_flight"
            elif rows := locked.get(item.agent.id):
                item.now = max([row.now for row in rows]) + clock_offset(session)
                item.rows = _fit_page(session, item, rows[: inbox.count_wanted(item.request)])
                numbers = {row.sequence_number for row in item.rows}
                locked[item.agent.id] = [r for r in rows if r.sequence_number not in numbers]
                inbox.room -= len(item.rows)
    for inbox in active:
        if not any(item.rows for item in inbox.new):
            record_metric(session, EngineMetric.CLAIMED_NOTHING)
    for item in named:
        if not item.rows:
            delete_claim_id(session, item.key)


def _trim_prefetched(rows: Sequence[ClaimRow], limit: int) -> Sequence[ClaimRow]:
    """Return the first `limit` events, and the following ones up to the first that must not wait."""
    started, following = rows[:limit], rows[limit:]
    if not following or any(map(_is_at_risk, started)):
        return started
    return [*started, *takewhile(_can_wait, following)]


def _is_at_risk(row: ClaimRow) -> bool:
    """Return whether the claim is a retry or the last attempt.

    A crash costs an attempt for every event that a worker holds, even if it has not started or is
    only waiting for its ack to be sent. That must happen at most once, and never quarantine it.
    """
    return row.attempts > 0 or row.max_attempts == 1


def _can_wait(row: ClaimRow) -> bool:
    # Assignments and tasks take a claim to mean that the work has started.
    return not (_is_at_risk(row) or row.claim_only or row.has_task)


def _fit_page(session: Session, item: _Claim, rows: Sequence[ClaimRow]) -> list[ClaimRow]:
    """Return the first locked events that the claim may take and that fit into one response."""
    # An event that has just expired is left to its timer.
    live = [row for row in rows if row.expires_at is None or row.expires_at > item.now]
    page = fit_page(_trim_prefetched(live, item.request.limit), lambda row: row.payload_bytes)
    # Only an event that was claimed before can have progress.
    if reclaimed := [row.sequence_number for row in page if row.first_claimed_at]:
        sizes = dict(
            _PROGRESS_SIZES.rows(session, {"recipient": item.agent.id, "numbers": reclaimed})
        )
        page = fit_page(page, lambda row: row.payload_bytes + sizes.get(row.sequence_number, 0))
    return page


def _grant_leases(session: Session, claims: Sequence[_Claim]) -> None:
    """Lease the events that the claims have taken, and add them to the results as JSON."""
    if not claims:
        return
    now = max([item.now for item in claims])
    ends = [now + timedelta(seconds=item.request.lease_seconds) for item in claims]
    leases = [
        {
            "recipient": item.agent.id,
            "numbers": as_range([row.sequence_number for row in item.rows]),
            "new_consumer": item.request.consumer or "",
            "ref": item.id.ref,
            "now": now,
            "lease_end": lease_end,
        }
        for item, lease_end in zip(claims, ends, strict=True)
    ]
    _CLAIM.defer_merged(session, leases)
    indexes.move_to_leases(
        session, [(item.agent.id, item.rows, end) for item, end in zip(claims, ends, strict=True)]
    )
    contents = {content[:2]: content for content in _CONTENT.rows_merged(session, leases)}
    for item, lease_end in zip(claims, ends, strict=True):
        recipient_id, request = item.agent.id, item.request
        item.result.events = [
            serialize_claimed_event(
                row,
                contents[recipient_id, row.sequence_number],
                generation=row.claim_generation + 1,
                attempts=row.attempts + 1,
                lease_end=lease_end,
                now=now,
            )
            for row in item.rows
        ]
        for row in item.rows:
            if row.has_task:
                emit_task_event(session, row.event_id, State.CLAIMED)
        if request.traceparent is not None:
            failures.add_claim_entries(
                session, item.rows, now, consumer=request.consumer, traceparent=request.traceparent
            )
        again = sum([row.first_claimed_at is not None for row in item.rows])
        if first := len(item.rows) - again:
            record_metric(
                session, EngineMetric.CLAIMED, "first", count=first, recipient_id=recipient_id
            )
        if again:
            record_metric(session, EngineMetric.CLAIMED, "again", count=again)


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
        event_content.c.recipient_id,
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
