"""Take back an event that nobody else has claimed: after a lapse, or after the answer to a question.

Start with `resume_claim`, with which a worker that was asleep or offline undoes the lapse of its
leases. The fence does not change: a resumed lease has a new generation, like any other claim. It
keeps its claim ID, so the request is safe to repeat at any time.

A lease that ended with a question is never resumed, because its holder has not seen the answer.
`claim_answered` returns the event together with the answer instead.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.throttle import lock_throttles, save_throttle
from restante.context import MAX_CLAIM_SECONDS, context
from restante.inbox.events import failures, indexes, lapses, lookup, rows, steps, timeline
from restante.inbox.events.lapses import Lapse
from restante.inbox.events.lookup import RowWithPayload
from restante.inbox.events.timeline import TimelineEntry, TimelineKind, add_entries
from restante.inbox.leasing.claim import Claim, ClaimOptions, ClaimResult
from restante.inbox.leasing.claim_id import ClaimId
from restante.inbox.leasing.claimed_event import serialize_held_events
from restante.inbox.leasing.live_claims import load_live_events
from restante.inbox.leasing.lost_leases import select_compatible
from restante.inbox.reading.questions import find_asker
from restante.inbox.reading.summary import InboxSummary, SummaryQuery, refresh_summaries
from restante.inbox.state import locks, ordering, reports, transitions
from restante.inbox.state.append import lock_inboxes
from restante.inbox.state.cancel import cancel_waiting
from restante.inbox.state.locks import LockedEvents
from restante.inbox.state.transitions import Change, NewLease
from restante.lifecycle import (
    ATTEMPTS_EXHAUSTED,
    ClaimEnd,
    EventRow,
    LockedEvent,
    State,
    Trigger,
    effective_state,
    has_passed,
)
from restante.models.inbox import EventCopy, InboxEvent, LeaseEntry
from restante.models.types import not_null
from restante.permissions.principal import AnsweredByPeople, Principal
from restante.storage.clock import database_now, format_timestamp
from restante.storage.transaction import RetryTransaction

_LOCATE = rows.select_by_event_id(*rows.columns_of(EventRow, InboxEvent.__table__))
_INTERRUPTED = failures.Failure(
    "interrupted",
    f"The event's run has lost its lease more than {lapses.MAX_RETURNED_ATTEMPTS} times. Keep one "
    "worker awake, and check that the handler does not block its renewals.",
)


@dataclass(frozen=True, slots=True)
class ClaimRuns:
    """What a worker says about the runs of one claim, by event id.

    Attributes:
        held: The last generation that the worker knows of each event that it wants to go on with.
        running: The runs that may still fail. Without a new lease, their attempts stay used until a
            later request, because another worker could use a returned attempt at once.
        failed: The errors of runs that have failed. Their attempts stay used.
    """

    held: Mapping[bytes, int]
    running: Collection[bytes] = ()
    failed: Mapping[bytes, failures.Failure] = field(default_factory=dict)


def resume_claim(
    session: Session, agent: Principal, request: ClaimOptions, runs: ClaimRuns
) -> ClaimResult:
    """Return the attempts of a claim's lapsed leases, and lease again what nobody else has claimed.

    A paused or throttled agent may resume, because that starts no new work.

    Args:
        session: The open transaction.
        agent: The owner of the inbox.
        request: The `claim_id` and `consumer` of the earlier claim, and the new `lease_seconds`.
        runs: The state of the worker's runs. The claim's other lapsed events become claimable.

    Returns:
        The claim's live leases, including those that had not lapsed.

    Raises:
        AnsweredByPeople: People answer the inbox.
    """
    if agent.answered_by_people:
        raise AnsweredByPeople
    claim = Claim(agent, request)
    if (now := _resume(session, claim, _locate_claim(session, claim), runs)) is None:
        return ClaimResult(claim_id=claim.id.text, spent=True)
    events = load_live_events(session, agent.id, request.projects, now, claim_ref=claim.id.ref)
    return ClaimResult(events=events, claim_id=claim.id.text, spent=not events)


def resume_event(
    session: Session, agent: Principal, request: ClaimOptions, event_id: bytes, generation: int
) -> ClaimResult:
    """Resume one lease like `resume_claim`, for a holder that does not know the ID of its claim.

    Returns:
        The event, if the lease of `generation` is live now. It may have been resumed before.

    Raises:
        AnsweredByPeople: People answer the inbox.
    """
    if agent.answered_by_people:
        raise AnsweredByPeople
    claim = Claim(agent, request)
    result = ClaimResult(claim_id=claim.id.unused_text)
    for row in _locate_events(session, claim, [event_id]):
        if row.claim_ref and _is_same_claim(session, row, generation):
            claim.id = ClaimId(claim.id.text, row.claim_ref)
            _resume(session, claim, [row], ClaimRuns({event_id: generation}))
            result.events = _load_if_held(session, claim, event_id)
    return result


def claim_answered(
    session: Session, agent: Principal, request: ClaimOptions, question_id: bytes
) -> ClaimResult:
    """Claim the event that has waited for a question, unless it was claimed since the answer.

    This is an ordinary claim of one event, so the agent's limits apply. A repeat with the same
    `claim_id` returns the event again.

    Raises:
        AnsweredByPeople: People answer the inbox.
    """
    if agent.answered_by_people:
        raise AnsweredByPeople
    claim, asker = Claim(agent, request), find_asker(session, agent, question_id)
    found = _locate_events(session, claim, [asker.event_id]) if asker else []
    summary = _lock_limits(session, claim)
    result = ClaimResult(claim_id=claim.id.unused_text)
    for row in locks.lock_rows(session, found).values():
        now = database_now(session)
        if _has_new_answer(row, question_id, now) and _may_take(session, claim, summary, row):
            end = claim.lease_end(now)
            lease = NewLease(request.consumer or "", claim.id.ref, now, end, request.resumable)
            change = Change(row, Trigger.CLAIM, State.CLAIMED, end, lease)
            transitions.change_states(session, [change], {}, now)
            if summary.throttle.limit is not None:
                save_throttle(session, agent.id, summary.throttle.add(1, now))
        if events := _load_if_held(session, claim, row.event_id):
            result = ClaimResult(events=events, claim_id=claim.id.text)
    return result


def _lock_limits(session: Session, claim: Claim) -> InboxSummary:
    """Return the agent's limits and counts. The count of claims per hour is locked, if it has one."""
    agent_id = claim.agent.id
    query = SummaryQuery(agent_id, claim.request.projects, count_in_flight=True)
    summary = refresh_summaries(session, [query], run_timers=False)[agent_id]
    if summary.throttle.limit is None:
        return summary
    return summary._replace(throttle=lock_throttles(session, [agent_id])[agent_id])


def _has_new_answer(row: EventRow, question_id: bytes, now: datetime) -> bool:
    """Return whether this question has ended an event's wait, and no claim has followed."""
    is_claimable = row.state == effective_state(row, now) == State.CLAIMABLE
    return is_claimable and (row.question_id, row.claim_ended_by) == (question_id, ClaimEnd.ASKED)


def _may_take(session: Session, claim: Claim, summary: InboxSummary, row: EventRow) -> bool:
    limit, consumer = min(summary.allowance, 1), claim.request.consumer or ""
    return limit > 0 and bool(
        select_compatible(session, [row], limit, consumer=consumer, taken=()).events
    )


def _is_same_claim(session: Session, row: EventRow, generation: int) -> bool:
    """Return whether only resumptions have raised an event's generation since `generation`."""
    resumed = timeline.list_resumed(session, row.event_id)
    later = range(generation + 1, row.claim_generation + 1)
    return 0 < generation <= row.claim_generation and all(number in resumed for number in later)


def _load_if_held(session: Session, claim: Claim, event_id: bytes) -> list[bytes]:
    """Return a list with the event as JSON if the claim holds its live lease, or an empty list."""
    row, now = lookup.get_event(session, event_id, RowWithPayload).row, database_now(session)
    is_held = row.claim_ref == claim.id.ref and effective_state(row, now) is State.CLAIMED
    return serialize_held_events(session, [row] if is_held else [], now)


def _resume(
    session: Session, claim: Claim, found: Sequence[EventRow], runs: ClaimRuns
) -> datetime | None:
    """Resolve a claim's lapses among these events. Return the time, or None if the inbox is closed."""
    agent, request = claim.agent, claim.request
    # An event that leaves quarantine changes the inbox row, which is first in the lock order.
    # Other resumptions must not wait for an application that publishes to the inbox.
    needs_inbox = _has_last_attempt(found)
    if needs_inbox and lock_inboxes(session, [agent.id])[agent.id].closed:
        return None
    locked = locks.lock_events(session, found)
    if not needs_inbox and _has_last_attempt(locked.rows.values()):
        raise RetryTransaction  # Another worker has just claimed one of the events.
    _end_due_leases(session, claim, locked)
    # Count only now, so that the claim's own lapsed leases do not use up `max_in_flight`.
    query = SummaryQuery(agent.id, request.projects, count_in_flight=True)
    summary = refresh_summaries(session, [query])[agent.id]
    free = summary.max_in_flight - not_null(summary.in_flight)
    for lapse in _list_in_claim_order(session, claim, locked):
        has_new_lease = _resolve_lapse(session, claim, lapse, runs, locked.now, has_room=free > 0)
        if has_new_lease:
            free -= 1
    if estimates := context(session).in_flight:
        estimates.record(agent.id, summary.max_in_flight - free, summary.max_in_flight)
    return locked.now


def report_overdue_quarantines(session: Session) -> None:
    """Report one batch of the quarantines that no worker has resumed in time."""
    event_ids = lapses.list_overdue(session, database_now(session))
    transitions.report_quarantines(session, event_ids)
    for event_id in event_ids:  # A lapse with nothing left to report must not stay due.
        lapses.mark_reported(session, event_id)


def _locate_claim(session: Session, claim: Claim) -> list[EventRow]:
    """Find the events that a claim holds or has let lapse, in the request's projects."""
    leased = indexes.select_events(LeaseEntry.__table__, InboxEvent.event_id).where(
        LeaseEntry.recipient_id == claim.agent.id, InboxEvent.claim_ref == claim.id.ref
    )
    # In this order, a lease that a timer ends meanwhile is found among the lapses.
    event_ids = set(session.scalars(leased))
    event_ids.update(lapse.event_id for lapse in lapses.list_lapses(session, *claim.key))
    return _locate_events(session, claim, event_ids)


def _locate_events(session: Session, claim: Claim, event_ids: Collection[bytes]) -> list[EventRow]:
    """Find those of the events that are in the agent's inbox, in the request's projects."""
    allowed = {(claim.agent.id, project.id) for project in claim.request.projects}
    found = (
        session.execute(_LOCATE.where(InboxEvent.event_id.in_(sorted(event_ids))))
        if event_ids
        else ()
    )
    return [EventRow(*row) for row in found if (row.recipient_id, row.project_id) in allowed]


def _has_last_attempt(events: Iterable[EventRow]) -> bool:
    """Return whether one of the events is in quarantine, or would be after a lapse."""
    return any(e.state == State.QUARANTINED or e.attempts >= e.attempt_limit for e in events)


def _end_due_leases(session: Session, claim: Claim, locked: LockedEvents) -> None:
    """Record the claim's lapses that no timer has seen, because timers skip locked events."""
    changes = [
        not_null(
            transitions.decide(row, Trigger.LEASE_END, locked.now, failure=failures.LEASE_EXPIRED)
        )
        for row in locked.rows.values()
        if (row.state, row.claim_ref) == (State.CLAIMED, claim.id.ref)
        and has_passed(row.due_at, locked.now)
    ]
    transitions.change_states(session, changes, locked.keys, locked.now)
    transitions.inform_followers(session)


def _list_in_claim_order(session: Session, claim: Claim, locked: LockedEvents) -> list[Lapse]:
    """Return the lapses of the locked events. A worker has started the first of them first."""
    order = {row.event_id: (row.rank, row.sequence_number) for row in locked.rows.values()}
    found = [lapse for lapse in lapses.list_lapses(session, *claim.key) if lapse.event_id in order]
    return sorted(found, key=lambda lapse: order[lapse.event_id])


def _resolve_lapse(
    session: Session, claim: Claim, lapse: Lapse, runs: ClaimRuns, now: datetime, *, has_room: bool
) -> bool:
    """Decide whether a lapse uses its attempt. Return whether the event has a new lease."""
    # Read the event again, because ending a lease or undoing another lapse may have changed it.
    locked = locks.lock_events(session, locks.locate_events(session, [lapse.event_id]))
    row, failure = locked.rows[lapse.event_id], runs.failed.get(lapse.event_id)
    can_go_on = not failure and _can_go_on(session, row, lapse, locked.keys)
    refunded = replace(row, attempts=row.attempts - 1)
    change = transitions.decide(refunded, Trigger.RESUME, now) if can_go_on else None
    if change and change.state is State.CLAIMED:
        # The worker's generation is lower if the response to a resumption was lost.
        is_held = 0 < runs.held.get(row.event_id, 0) <= lapse.generation == row.claim_generation
        if is_held and has_room:
            _undo_lapse(session, claim, lapse, locked, _add_lease(change, claim, lapse, now), now)
            return True
        change = change._replace(state=State.CLAIMABLE)
    if row.event_id in runs.running and not failure:
        return False
    if failure or lapses.count_returned(session, row.event_id) >= lapses.MAX_RETURNED_ATTEMPTS:
        _charge_lapse(session, claim, lapse, row, failure or _INTERRUPTED, now)
    else:
        _undo_lapse(session, claim, lapse, locked, change, now)
    return False


def _charge_lapse(
    session: Session,
    claim: Claim,
    lapse: Lapse,
    row: LockedEvent,
    failure: failures.Failure,
    now: datetime,
) -> None:
    """Record a lapse as a failed attempt. The event's state and any newer lease do not change."""
    failures.save_late_failure(session, row, failure, now)
    if lapse.report_at is not None:
        transitions.report_quarantines(session, [row.event_id])
    lapses.close_lapse(session, lapse)
    entry = TimelineEntry(
        row.event_id, TimelineKind.RELEASED, lapse.generation, claim.request.consumer, failure.code
    )._replace(outcome=failure.outcome, reference=failure.reference)
    add_entries(session, [entry], now)


def _undo_lapse(
    session: Session,
    claim: Claim,
    lapse: Lapse,
    locked: LockedEvents,
    change: Change | None,
    now: datetime,
) -> None:
    """Return a lapse's attempt, and make the change that lets its event go on, if there is one."""
    row = locked.rows[lapse.event_id]
    transitions.return_attempt(session, row, was_forgiven=_was_forgiven(session, row, lapse))
    if change is not None:
        was_reported = row.state == State.QUARANTINED and not lapses.mark_reported(
            session, row.event_id
        )
        # An assignment that has ended stays so until an ack, and would send no second report.
        if was_reported and not row.is_assignment:
            _withdraw_reports(session, lapse)
        transitions.change_states(session, [change], locked.keys, now)
    elif lapse.report_at is not None:
        transitions.report_quarantines(session, [row.event_id])
    lapses.close_lapse(session, lapse, is_counted=not (change and change.lease))
    failures.delete_lapse_failure(session, row.event_id, lapse.recorded_at)
    _write_timeline(session, claim, lapse, change, now)


def _was_forgiven(session: Session, row: LockedEvent, lapse: Lapse) -> bool:
    """Return whether later progress has already taken a lapse out of the event's `attempts`."""
    return row.forgiven_attempts > 0 and steps.has_progress_since(
        session, row.event_id, lapse.generation
    )


def _can_go_on(session: Session, row: LockedEvent, lapse: Lapse, keys: ordering.LockedKeys) -> bool:
    """Return whether only the lapse holds an event back, by its retry delay or its used attempt."""
    if row.state != State.QUARANTINED:
        return row.claim_generation == lapse.generation
    if _was_forgiven(session, row, lapse):
        return False
    last = failures.load_last_failure(session, row.event_id)
    if not_null(last.error)["quarantine_reason"] != ATTEMPTS_EXHAUSTED or last.superseded_by:
        return False
    if row.has_task and not lapses.is_unreported(session, row.event_id):
        return False  # Its task has failed.
    if row.key_hash is None:
        return True
    # Every claim of an event with this key raises the key's latest fence.
    key = keys[ordering.key_id(row)]
    head = locks.lock_head(session, key)
    return _get_fence(row) == (_get_fence(head) if head else key.fence)


def _get_fence(row: LockedEvent) -> int:
    return not_null(row.fence_base) + row.claim_generation


def _add_lease(change: Change, claim: Claim, lapse: Lapse, now: datetime) -> Change:
    """Add the new lease. The limit on a claim's length counts only the time under lease."""
    claimed_at = not_null(change.row.claimed_at) + (now - lapse.expired_at)
    end = min(claim.lease_end(now), claimed_at + timedelta(seconds=MAX_CLAIM_SECONDS))
    lease = NewLease(claim.request.consumer or "", claim.id.ref, claimed_at, end, resumable=True)
    return change._replace(due_at=end, lease=lease)


def _withdraw_reports(session: Session, lapse: Lapse) -> None:
    """Cancel the report of the quarantine that a lapse caused, unless its sender has claimed it."""
    reports.write_follow_ups(session)
    copies = session.scalars(select(EventCopy.event_id).filter_by(original_id=lapse.event_id))
    report_ids = [
        copy.event_id
        for copy in lookup.iter_envelopes(session, copies.all())
        if (envelope := orjson.loads(copy.envelope))["type"] == reports.EVENT_TYPE
        and envelope["created_at"] >= format_timestamp(lapse.recorded_at)
    ]
    if report_ids:
        cancel_waiting(session, report_ids, actor="restante", reason="event_resumed")


def _write_timeline(
    session: Session, claim: Claim, lapse: Lapse, change: Change | None, now: datetime
) -> None:
    entry = TimelineEntry(
        lapse.event_id, TimelineKind.ATTEMPT_RETURNED, lapse.generation, claim.request.consumer
    )
    if change and change.lease:
        entry = entry._replace(kind=TimelineKind.RESUMED, generation=lapse.generation + 1)
    elif change and change.state is State.CANCELLED:
        entry = entry._replace(kind=TimelineKind.CANCELLED, reason=change.reason)
    add_entries(session, [entry], now)
