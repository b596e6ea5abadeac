"""Settle claimed events: ack, release (nack), reject or renew.

Start with `settle_batches`. It locks the events and checks each claim against the fence (see `fence`).
Each settlement succeeds or fails independently, and one that fails changes nothing. The functions
for the individual operations expect a locked row that has passed the fence.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple, Protocol, cast

from sqlalchemy import bindparam, update
from sqlalchemy.orm import Session

from restante.context import MAX_CLAIM_SECONDS, context
from restante.errors import PayloadTooLarge, RestanteError, StaleClaim
from restante.inbox import failures, indexes, reports, transitions
from restante.inbox.answers import AnsweredBy
from restante.inbox.delays import delay_error
from restante.inbox.envelope import EventOptions
from restante.inbox.failures import Failure, FailureOutcome, TimelineKind
from restante.inbox.kept_payloads import keep_payloads
from restante.inbox.leasing.claim_id import claimed_by
from restante.inbox.leasing.fence import (
    FencedRow,
    LockedEvents,
    check_claim,
    find_archived,
    lock_for_settle,
)
from restante.inbox.leasing.report_locks import (
    CompletionReport,
    lock_inboxes_first,
    lock_inboxes_without_waiting,
)
from restante.inbox.rows import LockedEvent, SettleRow, update_by_pk, update_event
from restante.inbox.transitions import TransitionResult, emit_finished
from restante.instrumentation import EngineMetric, MetricSource, record_metric, record_metric_now
from restante.lifecycle import STATUS_BY_STATE, ClaimEnd, State
from restante.notifications.notify import notify_outcome
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import format_timestamp
from restante.storage.ids import Prefix, encode_id
from restante.storage.mysql.statements import CompiledStatement, as_range
from restante.storage.tables.inbox import agent_inbox, event_content, lease_entry
from restante.storage.types import not_null

SettleResult = dict[str, Any]
"""The result of one settlement, as it appears in the JSON response."""


class AckedEventRow(Protocol):
    """The columns that the result of an ack includes."""

    @property
    def event_id(self) -> bytes: ...
    @property
    def cancel_requested(self) -> bool: ...


# A frozen dataclass takes three times as long to create, and a request can have 1,000 acks.
class Ack(NamedTuple):
    """A request to complete an event. `result` is the text of any JSON value, or None.

    Only `restante.questions` sets `answered_by`, after it has checked the size of the answer.
    """

    event_id: bytes
    claim_generation: int
    result: bytes | None = None
    answered_by: AnsweredBy | None = None


@dataclass(frozen=True, slots=True)
class Release:
    """A request to return an event to the inbox. It counts as an attempt only with an `error`."""

    event_id: bytes
    claim_generation: int
    delay_seconds: float | None = None
    error: Failure | None = None


@dataclass(frozen=True, slots=True)
class Reject:
    """A request to quarantine an event that can never be processed."""

    event_id: bytes
    claim_generation: int
    reason: str


@dataclass(frozen=True, slots=True)
class Renew:
    """A request to extend a lease. `progress` is the text of a JSON object to save with the event."""

    event_id: bytes
    claim_generation: int
    lease_seconds: int | None = None
    progress: bytes | None = None


Settlement = Ack | Release | Reject | Renew


_COMPLETED = STATUS_BY_STATE[State.COMPLETED]


def settle_one(session: Session, agent: Principal, settlement: Settlement) -> SettleResult:
    """Apply one settlement and return its result. If it fails, raise its error and change nothing."""
    (outcome,) = settle_many(session, agent, [settlement])
    if isinstance(outcome, RestanteError):
        raise outcome
    return outcome


def settle_many(
    session: Session,
    agent: Principal,
    settlements: Sequence[Settlement],
    *,
    replay_acks: bool = True,
) -> list[SettleResult | RestanteError]:
    """Apply settlements to events that the agent has claimed.

    Args:
        session: The open transaction.
        agent: The owner of the inbox.
        settlements: At most one for each event. The caller must check this.
        replay_acks: Return the original result for a repeated ack. If false, it gets `StaleClaim`.

    Returns:
        A result or an error for each settlement, in the same order.
    """
    return not_null(settle_batches(session, [(agent, settlements)], replay_acks=replay_acks)[0])


def settle_batches(
    session: Session,
    batches: Sequence[tuple[Principal, Sequence[Settlement]]],
    *,
    replay_acks: bool = True,
) -> list[list[SettleResult | RestanteError] | None]:
    """Do the work of `settle_many` for several agents. All acks share one set of statements.

    A batch is skipped and gets None if it needs an ordering key or an inbox that is locked, and the
    transaction may not wait.

    Raises:
        RunSeparately: Two batches name the same event.
    """
    kinds = {type(settlement) for _, settlements in batches for settlement in settlements}
    if not kinds:
        return [[] for _ in batches]
    ack_ids = [s.event_id for _, settlements in batches for s in settlements if type(s) is Ack]
    lock_inboxes_first(session, [agent.id for agent, _ in batches], ack_ids)
    locked = lock_for_settle(
        session,
        [(agent, [s.event_id for s in settlements]) for agent, settlements in batches],
        ack_only=kinds == {Ack},
    )
    locked, requested = lock_inboxes_without_waiting(session, locked, ack_ids)
    acked: list[tuple[Ack, FencedRow]] = []
    outcomes = [
        events and _apply(session, agent, events, settlements, acked, replay_acks=replay_acks)
        for (agent, settlements), events in zip(batches, locked, strict=True)
    ]
    if shared := next(filter(None, locked), None):  # All batches have the same keys and time.
        _complete(session, acked, shared.keys, shared.now)
        _report_completed(session, acked, requested, shared.now)
    return outcomes


def _apply(
    session: Session,
    agent: Principal,
    locked: LockedEvents,
    settlements: Sequence[Settlement],
    acked: list[tuple[Ack, FencedRow]],
    *,
    replay_acks: bool,
) -> list[SettleResult | RestanteError]:
    """Check one agent's settlements and apply them. Valid acks are only added to `acked`."""
    outcomes: list[SettleResult | RestanteError] = []
    first_ack = len(acked)
    for settlement in settlements:
        error = check_claim(
            session, agent, locked, settlement.event_id, settlement.claim_generation
        )
        if error is not None:
            repeated_result = (
                _replay_ack(session, agent, locked, settlement)
                if isinstance(settlement, Ack) and replay_acks
                else None
            )
            if repeated_result is None and isinstance(error, StaleClaim):
                reason = error.members["reason"]
                record_metric_now(
                    session, EngineMetric.STALE_SETTLE, type(settlement).__name__.lower(), reason
                )
            outcomes.append(repeated_result or error)
            continue
        row = locked.rows[settlement.event_id]
        # The rows are `AckRow`s only if every settlement is an ack.
        match settlement:
            case Ack() if too_large := result_size_error(session, settlement):
                outcomes.append(too_large)
            case Ack():
                acked.append((settlement, row))
                outcomes.append(_ack_result(row, locked.now))
            case Release():
                too_long = delay_error(session, settlement.delay_seconds, "/delay_seconds")
                outcomes.append(
                    too_long or release(session, locked, settlement, cast("SettleRow", row))
                )
            case Reject():
                outcomes.append(reject(session, agent, locked, settlement, cast("SettleRow", row)))
            case Renew():
                outcomes.append(renew(session, locked, settlement, cast("SettleRow", row)))
    keep_payloads(session, agent, (row for _, row in acked[first_ack:]), locked.now)
    return outcomes


def release_consumer(session: Session, agent: Principal, consumer: str) -> int:
    """Release all events that one consumer has claimed, and return how many there were."""
    projects = [p.id for p in agent.require_any(ScopeAction.CLAIM)]
    rows = session.connection().execute(
        indexes.select_events(
            lease_entry, agent_inbox.c.event_id, agent_inbox.c.claim_generation
        ).where(
            lease_entry.c.recipient_id == agent.id,
            lease_entry.c.project_id.in_(projects),
            claimed_by(consumer),
        )
    )
    settlements = [Release(row.event_id, row.claim_generation) for row in rows]
    if not settlements:
        return 0
    outcomes = settle_many(session, agent, settlements)
    return sum(not isinstance(outcome, RestanteError) for outcome in outcomes)


def result_size_error(
    session: Session, settlement: Ack, pointer: str = "/result"
) -> PayloadTooLarge | None:
    """Return the error for a result that exceeds the payload limit, or None if it fits."""
    if (
        settlement.result is None
        or settlement.answered_by
        or len(settlement.result) <= (limit := context(session).limits.max_payload_bytes)
    ):
        return None
    return PayloadTooLarge(
        f"The result is {len(settlement.result)} bytes, and the limit is {limit}. The event was "
        "not acknowledged. Send a smaller result, or store it elsewhere and send its URL.",
        pointer=pointer,
        limit_bytes=limit,
    )


def _complete(
    session: Session,
    acked: Sequence[tuple[Ack, FencedRow]],
    keys: transitions.LockedKeys,
    now: datetime,
) -> None:
    """Complete the acked events, replace their payloads with results and advance their keys."""
    by_inbox: dict[bytes, list[FencedRow]] = defaultdict(list)
    by_result: dict[tuple[bytes, bytes | None], list[int]] = defaultdict(list)
    for settlement, row in acked:
        by_inbox[row.recipient_id].append(row)
        by_result[row.recipient_id, settlement.result].append(row.sequence_number)
        if row.claim_only or row.has_task:
            emit_finished(session, row, State.COMPLETED, result=settlement.result)
    COMPLETE.defer_merged(
        session,
        [
            {"recipient": r, "numbers": as_range([e.sequence_number for e in rows]), "now": now}
            for r, rows in by_inbox.items()
        ],
    )
    indexes.delete_leases(session, [row for _, row in acked])
    SAVE_RESULT.defer_merged(
        session,
        [
            {"recipient": r, "numbers": as_range(numbers), "new_result": result}
            for (r, result), numbers in by_result.items()
        ],
    )
    for recipient_id, rows in by_inbox.items():
        _record_completed(session, recipient_id, rows, now)
    transitions.leave_ordering_keys(session, [row for _, row in acked], keys)


def _report_completed(
    session: Session,
    acked: Sequence[tuple[Ack, FencedRow]],
    requested: Mapping[bytes, CompletionReport],
    now: datetime,
) -> None:
    """Send the requested reports with their results, and wake the requests that wait."""
    for settlement, row in acked:
        if row.options is None:
            continue
        if report := requested.get(row.event_id):
            reports.send_report_with_content(
                session,
                row,
                report,
                State.COMPLETED,
                now,
                reason=None,
                result=settlement.result,
                answered_by=settlement.answered_by,
            )
        if EventOptions.load(row.options).awaited:
            notify_outcome(session, row.event_id)


def _record_completed(
    session: Session, recipient_id: bytes, rows: Sequence[FencedRow], now: datetime
) -> None:
    if (estimator := context(session).in_flight) is not None:
        estimator.subtract(recipient_id, len(rows))
    record_deliveries(session, recipient_id, rows, now)
    handling = _elapsed_since([r.first_claimed_at for r in rows], now, timedelta(seconds=1))
    record_metric(
        session, EngineMetric.COMPLETED_SECONDS, durations=handling, recipient_id=recipient_id
    )


def record_deliveries(
    session: Session, recipient_id: bytes, rows: Sequence[FencedRow], now: datetime
) -> None:
    """Report how long each of an inbox's completed events took since it became available."""
    for project_id in {row.project_id for row in rows}:
        available = [row.available_at for row in rows if row.project_id == project_id]
        record_metric(
            session,
            EngineMetric.DELIVERED_MS,
            durations=_elapsed_since(available, now, timedelta(milliseconds=1)),
            source=MetricSource(recipient_id, project_id, now),
        )


def release(
    session: Session, locked: LockedEvents, settlement: Release, row: LockedEvent
) -> SettleResult:
    """Requeue an event, unless it must be quarantined, cancelled or expired.

    Without an error, the claim does not count as an attempt.
    """
    failures.add_timeline_entry(
        session,
        row.event_id,
        TimelineKind.RELEASED,
        locked.now,
        generation=row.claim_generation,
        consumer=row.consumer,
        reason=None if settlement.error is None else settlement.error.code,
    )
    delay = (
        None if settlement.delay_seconds is None else timedelta(seconds=settlement.delay_seconds)
    )
    if settlement.error is not None:
        return _transition_result(
            row,
            transitions.fail(session, row, settlement.error, locked.now, locked.keys, delay=delay),
        )
    return _transition_result(row, _release_without_error(session, locked, row, delay))


def reject(
    session: Session, agent: Principal, locked: LockedEvents, settlement: Reject, row: LockedEvent
) -> SettleResult:
    """Quarantine an event even if it has attempts left, or cancel it if that was requested."""
    failures.add_timeline_entry(
        session,
        row.event_id,
        TimelineKind.REJECTED,
        locked.now,
        generation=row.claim_generation,
        consumer=row.consumer,
        reason=settlement.reason,
        actor=agent.public_id,
    )
    if row.cancel_requested:
        return _transition_result(row, transitions.cancel(session, row, locked.now, locked.keys))
    source = MetricSource(row.recipient_id, row.project_id, locked.now)
    record_metric(session, EngineMetric.ATTEMPT_FAILED, "rejected", source=source)
    failure = Failure("rejected", settlement.reason, FailureOutcome.FAILED)
    return _transition_result(
        row,
        transitions.quarantine(session, row, failure, locked.now, locked.keys, reason="rejected"),
    )


def renew(
    session: Session, locked: LockedEvents, settlement: Renew, row: LockedEvent
) -> SettleResult:
    """Set the lease to end `lease_seconds` from now, and save the progress.

    This can also shorten the lease. A claim lasts at most `MAX_CLAIM_SECONDS` in total.
    """
    now = locked.now
    lease_seconds = settlement.lease_seconds or context(session).limits.lease_seconds
    latest_end = not_null(row.claimed_at) + timedelta(seconds=MAX_CLAIM_SECONDS)
    lease_end = min(now + timedelta(seconds=lease_seconds), latest_end)
    update_event(session, row, {"claim_expires_at": lease_end, "due_at": lease_end})
    if settlement.progress is not None:
        session.connection().execute(
            _SAVE_PROGRESS,
            {
                "recipient": row.recipient_id,
                "number": row.sequence_number,
                "new_progress": settlement.progress,
            },
        )
    return {
        "event_id": encode_id(Prefix.EVENT, row.event_id),
        "status": STATUS_BY_STATE[State.CLAIMED],
        "claim_expires_at": format_timestamp(lease_end),
        "lease_remaining_ms": max(0, int((lease_end - now).total_seconds() * 1000)),
        "cancel_requested": bool(row.cancel_requested),
        "deadline_passed": row.expires_at is not None and row.expires_at <= now,
    }


def _ack_result(row: AckedEventRow, completed_at: datetime) -> SettleResult:
    result: SettleResult = {
        "event_id": encode_id(Prefix.EVENT, row.event_id),
        "status": _COMPLETED,
        "completed_at": format_timestamp(completed_at),
    }
    if row.cancel_requested:
        result["cancel_requested"] = True
    return result


def _replay_ack(
    session: Session, agent: Principal, locked: LockedEvents, settlement: Ack
) -> SettleResult | None:
    """Return the original result if this generation already acked the event, even if it is archived."""
    row = locked.rows.get(settlement.event_id) or find_archived(session, agent, settlement.event_id)
    if row is None or State(row.state) is not State.COMPLETED:
        return None
    # A cursor commit completes events without a claim. That was not an ack.
    if row.first_claimed_at is None or row.claim_generation != settlement.claim_generation:
        return None
    return _ack_result(row, not_null(row.finished_at))


def _elapsed_since(
    instants: Sequence[datetime | None], now: datetime, unit: timedelta
) -> list[float]:
    """Return the time since each instant, in `unit`. Compute each distinct timestamp once."""
    elapsed = {moment: (now - not_null(moment)) / unit for moment in set(instants)}
    return [elapsed[moment] for moment in instants]


def _release_without_error(
    session: Session, locked: LockedEvents, row: LockedEvent, delay: timedelta | None
) -> TransitionResult:
    """Requeue an event, or quarantine it after more than `max_releases` undelayed releases in a row."""
    now, max_releases = locked.now, context(session).limits.max_releases
    if (ended := transitions.end_if_unwanted(session, row, now, locked.keys)) is not None:
        return ended
    releases = 0 if delay else row.releases + 1
    if releases > max_releases:
        failure = Failure(
            "release_loop",
            f"The event was released {releases} times in a row.",
            FailureOutcome.NONE,
        )
        return transitions.quarantine(
            session, row, failure, now, locked.keys, reason="release_loop"
        )
    return transitions.requeue(
        session,
        row,
        now,
        until=now + delay if delay else None,
        attempts=row.attempts - 1,
        releases=releases,
        claim_ended_by=ClaimEnd.RELEASED,
    )


def _transition_result(row: LockedEvent, transition: TransitionResult) -> SettleResult:
    return {
        "event_id": encode_id(Prefix.EVENT, row.event_id),
        "status": STATUS_BY_STATE[transition.state],
        "not_before": format_timestamp(transition.not_before),
    }


COMPLETE = CompiledStatement(
    update_by_pk()
    .where(
        agent_inbox.c.recipient_id == bindparam("recipient"),
        agent_inbox.c.sequence_number.in_(bindparam("numbers", expanding=True)),
    )
    .values(
        state=State.COMPLETED.value,
        finished_at=bindparam("now"),
        claim_expires_at=None,
        consumer=None,
        due_at=None,
        not_before=None,
    )
)
SAVE_RESULT = CompiledStatement(
    update(event_content)
    .where(
        event_content.c.recipient_id == bindparam("recipient"),
        event_content.c.sequence_number.in_(bindparam("numbers", expanding=True)),
    )
    .values(payload=None, result=bindparam("new_result"))
)
_SAVE_PROGRESS = (
    update(event_content)
    .where(
        event_content.c.recipient_id == bindparam("recipient"),
        event_content.c.sequence_number == bindparam("number"),
    )
    .values(progress=bindparam("new_progress"))
)
