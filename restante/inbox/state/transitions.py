"""Change the state of events. No other module updates that column.

An operation locks its events, builds a `Change` for each, and passes them to `change_states`. Most
use `locks` and `decide` for that. Claims and acks have only one outcome, so they need no decision.

`change_states` writes the rows and everything that follows from them. Each of its steps takes the
whole list and picks what concerns it, so an event without an ordering key, report or failure costs
no statement for them.

The end of a question ends the wait of the event that asked it, and the end of that event cancels its
question (see `saved_questions`).

Assignments and A2A tasks are in higher layers. They receive the same changes through
`EngineContext.followers` (see `inform_followers`). A task ends with its event. An assignment ends too,
or moves to its next candidate if the event was quarantined or its agent was removed. They get
a quarantine that `is_reported_later` a second time if it lasts.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from sqlalchemy import bindparam, func
from sqlalchemy.orm import Session

from restante import lifecycle
from restante.context import context
from restante.ids import read_id_time
from restante.inbox.events import failures, indexes, lapses, rows, steps, timeline
from restante.inbox.events.answered_by import AnsweredBy
from restante.inbox.events.envelope import EventOptions
from restante.inbox.events.failures import Failure, FailureOutcome
from restante.inbox.events.retries import choose_delay
from restante.inbox.events.timeline import TimelineEntry, TimelineKind
from restante.inbox.state import capacity, locks, ordering, reports, saved_questions
from restante.inbox.state.locks import LockedEvents
from restante.inbox.state.saved_questions import Answer
from restante.instrumentation import EngineMetric, MetricSource, record_metric
from restante.lifecycle import (
    ENDED_STATES,
    FINAL_STATES,
    ClaimEnd,
    EventRow,
    LockedEvent,
    State,
    Trigger,
)
from restante.models.inbox import EventContent, InboxEvent, ScheduledEvent
from restante.models.types import not_null
from restante.notifications.notify import notify, record_change
from restante.storage.clock import database_now, to_unix_time
from restante.storage.key_list import Key
from restante.storage.statements import BulkUpdate
from restante.storage.transaction import TransactionLocal, before_commit

_FOR_FOLLOWERS: TransactionLocal[list[Change]] = TransactionLocal()


class NewLease(NamedTuple):
    """The lease that a claim grants. `claim_ref` identifies the claim's request."""

    consumer: str
    claim_ref: bytes | None
    claimed_at: datetime
    claim_expires_at: datetime
    resumable: bool = False


class RestoredLease(NewLease):
    """A lease whose release is undone. It keeps its generation."""

    __slots__ = ()


class Change(NamedTuple):
    """One event's move to a new state.

    Attributes:
        row: The event as it was before the change.
        due_at: The event's next timer: the end of its lease or delay, or its expiry.
        lease: The lease, for a claim or a resumption.
        result: The JSON text of an ack's result.
        answered_by: The person who gave that result.
        reason: Why the event was cancelled, expired or quarantined, as its producer is told.
        failure: The error to keep as the event's last.
        not_before: The end of the delay, for the state `DELAYED`.
        note: The caller's text for the timeline. It is also the `reason`, unless the server has one.
        actor: The public id of the client or member that made the change.
        is_outage: This is a release during an outage. It uses no attempt, even with a `failure`.
        outage: The reason that the agent gave for that outage.
        is_provisional: The lease has lapsed, and its holder has said that it will resume.
        question_id: The question that the event starts to wait for.
        consumer_exited: This is a release of all leases of a consumer.
        is_postponed: The handler chose `not_before`, so the event is not overdue meanwhile.
    """

    row: EventRow
    trigger: Trigger
    state: State
    due_at: datetime | None = None
    lease: NewLease | None = None
    result: bytes | None = None
    answered_by: AnsweredBy | None = None
    reason: str | None = None
    failure: Failure | None = None
    not_before: datetime | None = None
    note: str | None = None
    actor: str | None = None
    is_outage: bool = False
    outage: str | None = None
    is_provisional: bool = False
    question_id: bytes | None = None
    consumer_exited: bool = False
    is_postponed: bool = False

    @property
    def row_with_content(self) -> LockedEvent | None:
        """The `row` with its envelope and options. None for a claim, which does not lock them."""
        return self.row if isinstance(self.row, LockedEvent) else None

    @property
    def is_reported_later(self) -> bool:
        """Whether this is a quarantine that may not last."""
        return self.is_provisional and self.state is State.QUARANTINED


def decide(
    row: LockedEvent,
    trigger: Trigger,
    now: datetime,
    *,
    note: str | None = None,
    actor: str | None = None,
    failure: Failure | None = None,
    not_before: datetime | None = None,
    max_releases: int | None = None,
) -> Change | None:
    """Return the change that `lifecycle.next_state` chooses, or None if the event stays as it is.

    The arguments are described there and in `Change`. After a failure, `not_before` defaults to
    the end of the event's retry delay.
    """
    if failure is not None and not_before is None:
        failed_at = min(now, not_null(row.due_at))
        not_before = failed_at + choose_delay(row, trigger, failure)
    step = lifecycle.next_state(row, trigger, now, not_before=not_before, max_releases=max_releases)
    if step is None:
        return None
    if step.reason == lifecycle.RELEASE_LOOP and trigger is Trigger.ASK:
        failure = _ASKED_TOO_OFTEN
    elif step.reason == lifecycle.RELEASE_LOOP:
        failure = failures.describe_release_loop(row.releases + 1)
    timers = [moment for moment in (not_before, row.expires_at) if moment and moment > now]
    return Change(
        row,
        step.trigger,
        step.state,
        due_at=None if step.state in ENDED_STATES else min(timers, default=None),
        reason=step.reason or note,
        failure=None if row.cancel_requested else failure,
        not_before=not_before if step.state is State.DELAYED else None,
        note=note,
        actor=actor,
        is_provisional=trigger is Trigger.LEASE_END and row.resumable and lapses.can_resume(row),
    )


def apply_trigger(
    session: Session,
    locked: LockedEvents,
    trigger: Trigger,
    *,
    note: str | None = None,
    actor: str | None = None,
) -> list[Change]:
    """Decide on each of the locked events and change them. Return the changes that `trigger` made.

    An event that has passed its expiry time expires instead, and is not in the result.
    """
    decided = (
        decide(row, trigger, locked.now, note=note, actor=actor) for row in locked.rows.values()
    )
    changes = [change for change in decided if change is not None]
    change_states(session, changes, locked.keys, locked.now)
    return [change for change in changes if change.trigger is trigger]


def change_states(
    session: Session, changes: Sequence[Change], keys: ordering.LockedKeys, now: datetime
) -> None:
    """Move locked events to their new states, with all the consequences.

    Args:
        session: The open transaction.
        changes: At most one for each event. Pass all changes to events that were locked together
            in one call, because ending the head of an ordering key changes the next event too.
        keys: The locked ordering keys of the events. Claims, acks and retries can do without.
        now: The database's time.

    Raises:
        ValueError: `lifecycle.TRANSITIONS` does not allow one of the changes.
    """
    if not changes:
        return
    for before, trigger, after in {(c.row.state, c.trigger, c.state) for c in changes}:
        lifecycle.check_transition(before, trigger, after)
    _write_rows(session, changes, now)
    _replace_payloads(session, changes)
    _advance_keys(session, _postpone_locked_keys(session, changes, keys), keys)
    _return_to_keys(session, changes, keys)
    _record_failures(session, changes, now)
    _update_lapses(session, changes, now)
    _write_timelines(session, changes, now)
    _tell_producers(session, changes, now)
    _write_notifications(session, changes)
    _update_counts(session, changes, now)
    _queue_for_followers(session, changes)


def release_keys(
    session: Session, events: Iterable[locks.EventLocation], keys: ordering.LockedKeys
) -> int:
    """Advance the keys that still have a completed head among these locked events. Return how many."""
    positions = {(key.recipient_id, key.head_sequence) for key in keys.values()}
    heads = [event for event in events if (event.recipient_id, event.sequence_number) in positions]
    acked = [
        row for row in locks.lock_rows(session, heads).values() if row.state == State.COMPLETED
    ]
    indexes.delete_entries(session, [replace(row, due_at=indexes.AT_ONCE) for row in acked])
    _advance_keys(session, [Change(row, Trigger.ACK, State.COMPLETED) for row in acked], keys)
    return len(acked)


def return_attempt(session: Session, row: LockedEvent, *, was_forgiven: bool) -> None:
    """Give a locked event one attempt back, in any state."""
    attempts, forgiven = row.attempts, row.forgiven_attempts
    counts = (attempts, max(forgiven - 1, 0)) if was_forgiven else (max(attempts - 1, 0), forgiven)
    _SET_ATTEMPTS.defer(session, [(rows.primary_key(row), counts)])


def record_steps(session: Session, new_steps: steps.NewSteps, now: datetime) -> None:
    """Save new rows for claimed and locked events. A step forgives their failures."""
    steps.save_steps(session, new_steps, now)
    values = []
    for row, added in new_steps:
        count, size = sum(step.is_progress for step in added), sum(step.size for step in added)
        after = lifecycle.forgive_failures(row) if count else row
        counts = (after.attempts, after.forgiven_attempts, after.releases)
        values.append((rows.primary_key(row), (*counts, count, size)))
    _COUNT_STEP.defer(session, values)


def record_kept_steps(
    session: Session, key: tuple[bytes, int], event_id: bytes, kept: Sequence[steps.StepRow]
) -> None:
    """Give an event that this transaction has appended the first steps and answers of another."""
    copies = steps.copy_rows(session, event_id, kept)
    step_count = sum(row.is_step for row in copies)
    asks = sum(row.question_id is not None for row in copies)
    _COUNT_KEPT.defer(session, [(key, (step_count, asks, sum(row.size for row in copies)))])


def request_cancel(
    session: Session, events: Sequence[EventRow], now: datetime, *, note: str, actor: str | None
) -> None:
    """Ask the holders of locked events to stop. Only an ack then prevents the cancellation."""
    _REQUEST_CANCEL.defer(session, [(rows.primary_key(row), ()) for row in events])
    kind = TimelineKind.CANCEL_REQUESTED
    entries = [
        TimelineEntry(row.event_id, kind, row.claim_generation, reason=note, actor=actor)
        for row in events
    ]
    timeline.add_entries(session, entries, now)


def end_waits(session: Session, answers: Mapping[bytes, Answer]) -> None:
    """Give the outcomes of questions, by id, to their askers. Make those claimable that still wait.

    A question ends again after a quarantine. The new outcome then replaces the earlier one, unless
    that is final (see `saved_questions`).
    """
    envelopes = {question_id: answer.envelope for question_id, answer in answers.items()}
    locked = saved_questions.lock_askers(session, envelopes)
    askers = [asker for asker in locked if asker.state not in FINAL_STATES]
    saved_questions.save_answers(session, askers, answers)
    wake_askers(session, askers)


def wake_askers(session: Session, askers: Sequence[LockedEvent]) -> None:
    """Make those of these locked events claimable that wait for an answer."""
    now = database_now(session)
    decided = [decide(asker, Trigger.ANSWER, now) for asker in askers]
    # An expired asker is left to its timer.
    change_states(session, [c for c in decided if c and c.trigger is Trigger.ANSWER], {}, now)


def reopen_waits(session: Session, redriven: LockedEvent) -> None:
    """After a redrive, make the event's asker wait again, and the event if its question is open."""
    askers = []
    if _has_asker(redriven):
        askers += saved_questions.lock_askers(session, {redriven.event_id: redriven.envelope})
    if redriven.question_id is not None:
        questions = locks.lock_by_id(session, [redriven.question_id]).rows.values()
        if any(question.state not in ENDED_STATES for question in questions):
            askers += locks.lock_rows(session, [redriven]).values()
    for asker in askers:
        if saved_questions.has_final_outcome(session, asker):
            continue
        now = database_now(session)
        change = decide(asker, Trigger.REOPEN, now)
        if change and change.trigger is Trigger.REOPEN:  # An expired asker is left to its timer.
            change_states(session, [change], {}, now)


def report_quarantines(session: Session, event_ids: Sequence[bytes]) -> None:
    """Lock events, and send what `change_states` has held back for those still in quarantine."""
    if not event_ids:
        return
    locked = locks.lock_events(session, locks.locate_events(session, event_ids))
    changes = _end_holds(session, locked.rows.values())
    _tell_producers(session, changes, locked.now)
    _queue_for_followers(session, changes)


def inform_followers(session: Session) -> None:
    """Pass the queued changes to questions, askers and `EngineContext.followers`, until none is left.

    This runs after each batch of settlements or timers, so that a claim in the same transaction
    takes no event that they end, and again before the commit. A follower may change other events, so the
    caller must not use any event or ordering key that it has read earlier.
    """
    while changes := _FOR_FOLLOWERS.pop(session):
        ended = _in_state(changes, *ENDED_STATES)
        _cancel_questions(session, [c for c in ended if lifecycle.awaits_answer(c.row)])
        answers = {
            row.event_id: _build_answer(c, row)
            for c in ended
            if _has_asker(row := not_null(c.row_with_content)) and not c.is_reported_later
        }
        if answers:
            end_waits(session, answers)
        for follower in context(session).followers:
            follower(session, changes)


def _build_answer(change: Change, question: LockedEvent) -> Answer:
    reason, failure = change.reason if change.state is State.QUARANTINED else None, change.failure
    if reason and failure and failures.is_loop_rejection(failure.code, failure.message):
        reason = failures.LOOP_REASON
    return Answer(question.envelope, change.state, change.result, change.answered_by, reason)


def _has_asker(row: LockedEvent) -> bool:
    return EventOptions.load(row.options).has_asker


def _cancel_questions(session: Session, ended: Sequence[Change]) -> None:
    """Cancel the questions of events that have ended while they waited."""
    ids_by_cause: dict[str, list[bytes]] = defaultdict(list)
    for change in ended:
        cause = _ASKER_ENDINGS.get(change.trigger, "was cancelled")
        ids_by_cause[cause].append(not_null(change.row.question_id))
    for cause, question_ids in ids_by_cause.items():
        note = f"The event that asked this question {cause}."
        locked = locks.lock_by_id(session, question_ids)
        apply_trigger(session, locked, Trigger.CANCEL, note=note)
        claimed = [
            row
            for row in locked.rows.values()
            if lifecycle.effective_state(row, locked.now) is State.CLAIMED
        ]
        request_cancel(session, claimed, locked.now, note=note, actor=None)


class _FinalColumns(NamedTuple):
    """The new values of an event that is completed, cancelled or expired."""

    state: State
    finished_at: datetime


class _UnsettledColumns(NamedTuple):
    """The new values of an event that is pending or quarantined."""

    state: State
    due_at: datetime | None
    not_before: datetime | None
    waiting_since: datetime | None
    expires_at: datetime | None
    attempts: int
    forgiven_attempts: int
    releases: int
    claim_ended_by: int
    redriven: bool
    superseded: bool
    asks: int
    question_id: bytes | None


def _write_rows(session: Session, changes: Sequence[Change], now: datetime) -> None:
    """Update the events, and their entries in the queue, lease and timer tables."""
    # A scheduled event can only be cancelled here. When it is due, `timers` appends it instead.
    if scheduled := [c.row.event_id for c in changes if c.row.state == State.SCHEDULED]:
        _CANCEL_SCHEDULED.defer(session, [((event_id,), (now,)) for event_id in scheduled])
        changes = [change for change in changes if change.row.state != State.SCHEDULED]
    final = {state: _FinalColumns(state, now) for state in FINAL_STATES}
    values = [(c.row, c.lease or final.get(c.state) or _build_columns(c, now)) for c in changes]
    _update_events(session, values)
    indexes.move_entries(session, [(c.row, c.state, c.due_at) for c in changes])


def _build_columns(change: Change, now: datetime) -> _UnsettledColumns:
    trigger = change.trigger
    row = lifecycle.forgive_failures(change.row) if trigger is Trigger.ANSWER else change.row
    columns = _UnsettledColumns(
        state=change.state,
        due_at=change.due_at,
        not_before=change.not_before,
        waiting_since=_find_waiting_since(change, now),
        expires_at=row.expires_at,
        attempts=row.attempts,
        forgiven_attempts=row.forgiven_attempts,
        releases=row.releases,
        claim_ended_by=_CLAIM_ENDS.get(trigger, row.claim_ended_by),
        redriven=row.redriven,
        superseded=row.superseded,
        asks=row.asks,
        question_id=change.question_id or row.question_id,
    )
    if trigger is Trigger.REDRIVE:
        expires_at = None if lifecycle.has_passed(row.expires_at, now) else row.expires_at
        columns = columns._replace(attempts=0, forgiven_attempts=0, releases=0, asks=0)
        return columns._replace(expires_at=expires_at, redriven=True, superseded=False)
    if change.failure is not None and not change.is_outage:
        return columns._replace(releases=0)
    earlier_attempts = max(row.attempts - 1, 0)  # An abandoned claim may have returned its attempt.
    if change.consumer_exited and change.state is State.CLAIMABLE:
        columns = columns._replace(claim_ended_by=ClaimEnd.CONSUMER_EXITED)
    if trigger is Trigger.RELEASE:
        releases = 0 if change.not_before or change.is_outage else row.releases + 1
        return columns._replace(attempts=earlier_attempts, releases=releases)
    if trigger is Trigger.ASK:
        return columns._replace(attempts=earlier_attempts, releases=0, asks=row.asks + 1)
    if trigger is Trigger.REOPEN:  # The next answer is newer than any redrive.
        return columns._replace(asks=max(row.asks, 1))
    if trigger is Trigger.REVOKE:
        return columns._replace(attempts=earlier_attempts)
    return columns


def _find_waiting_since(change: Change, now: datetime) -> datetime | None:
    """Return the event's new `waiting_since`. A failure leaves it as it is."""
    if change.is_postponed and change.not_before:
        return change.not_before
    if change.trigger in (Trigger.ANSWER, Trigger.REDRIVE):
        return now
    earlier = change.row.waiting_since
    return earlier and min(earlier, now)  # A member can end a delay early.


def _replace_payloads(session: Session, changes: Sequence[Change]) -> None:
    """Drop the payloads and step results of completed events, and store their results."""
    completed = _in_state(changes, State.COMPLETED)
    _SAVE_RESULT.defer(session, [(rows.primary_key(c.row), (c.result,)) for c in completed])
    steps.drop_results(session, [c.row.event_id for c in completed if steps.has_rows(c.row)])


class _HeadColumns(NamedTuple):
    """The new values of an event that becomes the head of its ordering key, or waits again."""

    state: State
    fence_base: int | None
    ordering_gap: int | None = None


def _postpone_locked_keys(
    session: Session, changes: Sequence[Change], keys: ordering.LockedKeys
) -> Sequence[Change]:
    """Set a timer for each ack that lacks its ordering key's lock. Return the other changes."""
    acked = [c.row for c in changes if c.trigger is Trigger.ACK and c.row.key_hash]
    heads = [row for row in acked if ordering.key_id(row) not in keys]
    if not heads:
        return changes
    indexes.add_key_timers(session, heads)
    for row in heads:  # The next claim runs the timer.
        notify(session, row.recipient_id, row.project_id)
    return [change for change in changes if change.row not in heads]


def _advance_keys(session: Session, changes: Sequence[Change], keys: ordering.LockedKeys) -> None:
    """Remove ended events from their ordering keys, add redriven ones, and promote the new heads."""
    keyed = [c for c in _in_state(changes, *ENDED_STATES, State.WAITING) if c.row.key_hash]
    if not keyed:
        return
    quarantined = [change.row for change in _in_state(keyed, State.QUARANTINED)]
    holding = ordering.list_holding_projects(session, {row.project_id for row in quarantined})
    leaving = [change.row for change in _in_state(keyed, *FINAL_STATES)]
    leaving += [row for row in quarantined if row.project_id not in holding]
    joining = [
        replace(c.row, state=c.state, due_at=c.due_at) for c in _in_state(keyed, State.WAITING)
    ]
    completed = [change.row for change in _in_state(keyed, State.COMPLETED)]
    heads = ordering.advance_keys(
        session, keys, leaving=leaving, joining=joining, completed=completed
    )
    _update_events(
        session, [(row, _HeadColumns(State.CLAIMABLE, base, gap)) for row, base, gap in heads]
    )
    indexes.move_entries(session, [(row, State.CLAIMABLE, row.due_at) for row, *_ in heads])
    for row, *_ in heads:
        notify(session, row.recipient_id, row.project_id)


def _return_to_keys(session: Session, changes: Sequence[Change], keys: ordering.LockedKeys) -> None:
    """Make events that are resumed from quarantine the heads of their keys again."""
    for change in [c for c in changes if c.trigger is Trigger.RESUME and c.row.key_hash]:
        key, number = keys[ordering.key_id(change.row)], change.row.sequence_number
        if change.state in FINAL_STATES or key.head_sequence == number:
            continue
        if head := locks.lock_head(session, key):
            _update_events(session, [(head, _HeadColumns(State.WAITING, None))])
            indexes.move_entries(session, [(head, State.WAITING, head.due_at)])
            ordering.block_events(session, [head])
        key.head_sequence = number
        ordering.save_keys(session, [key])


def _record_failures(session: Session, changes: Sequence[Change], now: datetime) -> None:
    """Keep each event's last error, and the list of quarantined events."""
    quarantined = State.QUARANTINED
    failed = [
        failures.FailedEvent(
            not_null(c.row_with_content),
            c.failure,
            c.row.attempts,
            c.reason if c.state is quarantined else None,
            c.is_provisional,
        )
        for c in changes
        if c.failure is not None
    ]
    failures.save_failures(session, failed, now)
    failures.leave_quarantine(
        session, [change.row.event_id for change in changes if change.row.state == quarantined]
    )


def _update_lapses(session: Session, changes: Sequence[Change], now: datetime) -> None:
    """Record lapsed leases, and close those of events that leave quarantine in another way."""
    if lapsed := [c for c in changes if c.trigger is Trigger.LEASE_END]:
        lapses.add_lapses(session, [(c.row, c.is_reported_later) for c in lapsed], now)
    failed = [c for c in changes if c.trigger is Trigger.FAIL and c.failure is not None]
    if crashed := [c.row for c in failed if not_null(c.failure).code in lapses.CRASH_CODES]:
        lapses.add_crashes(session, crashed, now)
    if left := [c for c in changes if c.row.state == State.QUARANTINED]:
        # A redrive resets the attempts, so none is left to return.
        lapses.delete_lapses(
            session, [c.row.event_id for c in left if c.trigger is Trigger.REDRIVE]
        )
        ended = [not_null(change.row_with_content) for change in _in_state(left, *FINAL_STATES)]
        unreported = _end_holds(session, ended)
        # A discard confirms the failure. After any other ending, the worker may only have slept.
        discarded = {c.row.event_id for c in left if c.trigger is Trigger.DISCARD}
        _tell_producers(session, [c for c in unreported if c.row.event_id in discarded], now)


def _end_holds(session: Session, events: Iterable[LockedEvent]) -> list[Change]:
    """Mark the unreported quarantines among these events as reported, and return them."""
    return [
        Change(
            row,
            Trigger.LEASE_END,
            State.QUARANTINED,
            reason=lifecycle.ATTEMPTS_EXHAUSTED,
            failure=failures.LEASE_EXPIRED,
        )
        for row in events
        if row.claim_ended_by == ClaimEnd.LEASE_EXPIRED
        and lapses.mark_reported(session, row.event_id)
    ]


def _write_timelines(session: Session, changes: Sequence[Change], now: datetime) -> None:
    """Record what departs from the normal path: the trigger, and then an unexpected outcome."""
    entries = []
    for change in [change for change in changes if change.trigger in _TIMELINE_KINDS]:
        row = change.row
        kind = TimelineKind.OUTAGE if change.is_outage else _TIMELINE_KINDS[change.trigger]
        kind = TimelineKind.ASKED if change.question_id else kind
        consumer = row.consumer if change.trigger in _CLAIM_ENDS else None
        entry = TimelineEntry(row.event_id, kind, row.claim_generation, consumer or None)
        entries.append(entry._replace(reason=change.note, actor=change.actor))
        if (failure := change.failure) and not change.is_outage:
            entries[-1] = entries[-1]._replace(outcome=failure.outcome, reference=failure.reference)
        if change.state is State.QUARANTINED:
            entries.append(entry._replace(kind=TimelineKind.QUARANTINED, reason=change.reason))
        elif change.trigger in _CLAIM_ENDS and (change.state, change.reason) == _SUPERSEDED:
            entries.append(entry._replace(kind=TimelineKind.CANCELLED, reason=change.reason))
    timeline.add_entries(session, entries, now)


def _tell_producers(session: Session, changes: Sequence[Change], now: datetime) -> None:
    """Send the delivery reports of ended events, and wake the requests that wait for them."""
    for change in _in_state(changes, *ENDED_STATES):
        row = not_null(change.row_with_content)
        if row.options is not None and not change.is_reported_later:
            reports.report_outcome(
                session,
                row,
                change.state,
                now,
                reason=change.reason,
                result=change.result,
                answered_by=change.answered_by,
            )


def _write_notifications(session: Session, changes: Sequence[Change]) -> None:
    for change in changes:
        if change.state is State.CLAIMABLE:
            notify(session, change.row.recipient_id, change.row.project_id)
        elif change.state not in (State.CLAIMED, State.COMPLETED):  # See `stats.snapshot`.
            record_change(session, change.row.recipient_id)


def _update_counts(session: Session, changes: Sequence[Change], now: datetime) -> None:
    """Update the metrics, and the estimates of pending and claimed events."""
    groups: dict[tuple[bytes, bytes, Trigger], list[EventRow]] = defaultdict(list)
    for change in changes:
        groups[change.row.recipient_id, change.row.project_id, change.trigger].append(change.row)
    for change in _in_state(changes, State.EXPIRED, State.CANCELLED):
        _record_unhandled(session, change, now)
    for (recipient_id, project_id, trigger), events in groups.items():
        _record_metrics(session, trigger, events, MetricSource(recipient_id, project_id, now))
        if trigger in (Trigger.REDRIVE, Trigger.RESUME):
            if count := sum(1 for event in events if event.state == State.QUARANTINED):
                capacity.add_pending(session, {recipient_id: count})
        elif trigger is Trigger.ACK and (estimates := context(session).in_flight) is not None:
            estimates.subtract(recipient_id, len(events))


def _record_unhandled(session: Session, change: Change, now: datetime) -> None:
    """Count an expiry, and record how long an expired or superseded event has waited for its agent."""
    row, has_expired = change.row, change.state is State.EXPIRED
    source = MetricSource(row.recipient_id, row.project_id, now)
    is_missed = has_expired or change.reason == lifecycle.SUPERSEDED
    if is_missed and (since := lifecycle.find_wait_start(row, now)):
        waited = (now - since).total_seconds()
        record_metric(session, EngineMetric.MISSED_SECONDS, durations=[waited], source=source)
    if has_expired:
        record_metric(session, EngineMetric.EXPIRED, source=source)


def _record_metrics(
    session: Session, trigger: Trigger, events: Sequence[EventRow], source: MetricSource
) -> None:
    recipient_id, count = source.recipient_id, len(events)
    if trigger is Trigger.CLAIM:
        kinds = Counter(["again" if event.first_claimed_at else "first" for event in events])
        for kind, times in kinds.items():
            record_metric(
                session, EngineMetric.CLAIMED, kind, count=times, recipient_id=recipient_id
            )
    if trigger in (Trigger.ACK, Trigger.COMMIT):
        waited = _elapsed([e.available_at for e in events], source.at, timedelta(milliseconds=1))
        record_metric(session, EngineMetric.DELIVERED_MS, durations=waited, source=source)
        # The id saves reading the envelope. `max` corrects for a host whose clock is ahead.
        now = to_unix_time(source.at)
        ages = [
            max(now - read_id_time(event.event_id), milliseconds / 1000)
            for event, milliseconds in zip(events, waited, strict=True)
        ]
        record_metric(session, EngineMetric.END_TO_END_SECONDS, durations=ages, source=source)
    if trigger is Trigger.ACK:
        handled = _elapsed([e.first_claimed_at for e in events], source.at, timedelta(seconds=1))
        record_metric(
            session, EngineMetric.COMPLETED_SECONDS, durations=handled, recipient_id=recipient_id
        )
    if trigger is Trigger.ASK:
        record_metric(session, EngineMetric.ASKED, count=count, source=source)
    if trigger is Trigger.LEASE_END:
        record_metric(session, EngineMetric.LEASE_EXPIRED, count=count, source=source)
    if cause := _FAILURE_CAUSES.get(trigger):
        record_metric(session, EngineMetric.ATTEMPT_FAILED, cause, count=count, source=source)


def _elapsed(moments: Sequence[datetime | None], now: datetime, unit: timedelta) -> list[float]:
    """Return the time since each moment, in `unit`. The events of a batch share most moments."""
    elapsed = {moment: (now - not_null(moment)) / unit for moment in set(moments)}
    return [elapsed[moment] for moment in moments]


def _queue_for_followers(session: Session, changes: Sequence[Change]) -> None:
    """Queue the changes to assignments and A2A tasks, and the ends of waits."""
    followed = [
        c
        for c in changes
        if c.row.is_assignment
        or c.row.has_task
        or (c.state in ENDED_STATES and c.row.claim_ended_by == ClaimEnd.ASKED)
        or (c.state in ENDED_STATES and _has_asker(not_null(c.row_with_content)))
    ]
    if followed:
        _FOR_FOLLOWERS.setdefault(session, []).extend(followed)
        before_commit(session, inform_followers)


def _in_state(changes: Iterable[Change], *states: State) -> list[Change]:
    return [change for change in changes if change.state in states]


def _update_events(
    session: Session, updates: Iterable[tuple[rows.EventPosition, NamedTuple]]
) -> None:
    """Write each event's new values, with one of `_UPDATES` for all values of the same type."""
    by_type: dict[type, list[tuple[Key, NamedTuple]]] = defaultdict(list)
    for row, values in updates:
        by_type[type(values)].append((rows.primary_key(row), values))
    for kind, keyed_values in by_type.items():
        _UPDATES[kind].defer(session, keyed_values)


_CLAIM_ENDS = {
    **dict.fromkeys(lifecycle.ENDS_CLAIM_WITHOUT_ACK, ClaimEnd.RELEASED),
    Trigger.FAIL: ClaimEnd.FAILED,
    Trigger.LEASE_END: ClaimEnd.LEASE_EXPIRED,
    Trigger.ASK: ClaimEnd.ASKED,
    Trigger.REOPEN: ClaimEnd.ASKED,
}
_ASKER_ENDINGS = {
    Trigger.SUPERSEDE: "was superseded by a newer one",
    Trigger.ERASE: "was erased",
    Trigger.EXPIRE: "has expired",
    Trigger.RETENTION: "has expired",
}
_ASKED_TOO_OFTEN = Failure(
    lifecycle.RELEASE_LOOP,
    f"The event has asked {lifecycle.MAX_ASKS} questions, which is the limit. Check that its "
    "handler uses each answer, or split the work into several events.",
    FailureOutcome.NONE,
)
_FAILURE_CAUSES = {
    Trigger.FAIL: "released",
    Trigger.REJECT: "rejected",
    Trigger.LEASE_END: "lease_expired",
}
_TIMELINE_KINDS = {
    Trigger.RELEASE: TimelineKind.RELEASED,
    Trigger.ASK: TimelineKind.RELEASED,
    Trigger.FAIL: TimelineKind.RELEASED,
    Trigger.REJECT: TimelineKind.REJECTED,
    Trigger.LEASE_END: TimelineKind.LEASE_EXPIRED,
    Trigger.REVOKE: TimelineKind.LEASE_RELEASED,
    Trigger.CANCEL: TimelineKind.CANCELLED,
    Trigger.SUPERSEDE: TimelineKind.CANCELLED,
    Trigger.REMOVE: TimelineKind.CANCELLED,
    Trigger.ERASE: TimelineKind.CANCELLED,
    Trigger.REDRIVE: TimelineKind.REDRIVEN,
    Trigger.DISCARD: TimelineKind.DISCARDED,
}
_SUPERSEDED = (State.CANCELLED, lifecycle.SUPERSEDED)

_NO_LEASE: dict[str, Any] = {"claim_expires_at": None, "consumer": None}
_LEASED: dict[str, Any] = {
    "state": State.CLAIMED.value,
    "attempts": InboxEvent.attempts + 1,
    "due_at": bindparam("claim_expires_at"),
    "not_before": None,
    "claim_ended_by": ClaimEnd.NONE.value,
}
_UPDATES: dict[type, BulkUpdate] = {
    NewLease: BulkUpdate(
        InboxEvent,
        *NewLease._fields,
        **_LEASED,
        claim_generation=InboxEvent.claim_generation + 1,
        first_claimed_at=func.coalesce(InboxEvent.first_claimed_at, bindparam("claimed_at")),
    ),
    RestoredLease: BulkUpdate(
        InboxEvent, *NewLease._fields, **_LEASED, releases=InboxEvent.releases - 1
    ),
    _FinalColumns: BulkUpdate(
        InboxEvent, *_FinalColumns._fields, **_NO_LEASE, due_at=None, not_before=None
    ),
    _UnsettledColumns: BulkUpdate(InboxEvent, *_UnsettledColumns._fields, **_NO_LEASE),
    _HeadColumns: BulkUpdate(InboxEvent, *_HeadColumns._fields),
}
_SAVE_RESULT = BulkUpdate(EventContent, "result", clears=("payload",))
_SET_ATTEMPTS = BulkUpdate(InboxEvent, "attempts", "forgiven_attempts")
_COUNT_KEPT = BulkUpdate(InboxEvent, "steps", "asks", "step_bytes")
_COUNT_STEP = BulkUpdate(
    InboxEvent,
    "attempts",
    "forgiven_attempts",
    "releases",
    inputs=("added_steps", "added_bytes"),
    steps=InboxEvent.steps + bindparam("added_steps"),
    step_bytes=InboxEvent.step_bytes + bindparam("added_bytes"),
)
_REQUEST_CANCEL = BulkUpdate(InboxEvent, cancel_requested=True)
_CANCEL_SCHEDULED = BulkUpdate(
    ScheduledEvent, "finished_at", state=State.CANCELLED.value, due_at=None
)
