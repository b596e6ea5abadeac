"""Settle the events of finished requests, and keep the leases of open ones.

An event's lease outlasts its request's timeout. So even after a crash of the server, no event is
sent again while its handler may still be working.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta

from sqlalchemy.orm import Session

from restante.accounts.throttle import refund_claims
from restante.callbacks.delivery.outcome_header import describe_invalid_outcome
from restante.callbacks.delivery.pacing import compute_event_delay
from restante.callbacks.delivery.reply import Reply
from restante.callbacks.delivery.requests import Ending, HeldEvent, Request
from restante.callbacks.delivery.rules import EVENT_ERROR_STATUSES, Effect
from restante.inbox.events.delays import delay_error
from restante.inbox.events.failures import NO_RESPONSE, Failure, FailureOutcome
from restante.inbox.events.rows import select_by_event_id
from restante.inbox.events.timeline import count_outages
from restante.inbox.leasing import settle
from restante.inbox.leasing.settle import Abandon, Ack, Release, Renew, SettleBatch, Settlement
from restante.inbox.state.reports import write_follow_ups
from restante.lifecycle import State
from restante.models.callbacks import DeliveryOutcome
from restante.models.inbox import InboxEvent
from restante.models.types import not_null

EVENT_LEASE_SECONDS = 60
"""The lease that a delivery shows, and that the endpoint has after it answers 202."""
HOLD_MARGIN_SECONDS = 30
"""The time for connecting, a challenge and the settlement, which a lease has beyond the timeout."""
RELEASE_SECONDS = 1
"""The shortest delay. Repeated releases without a delay would quarantine a harmless event."""
FREE_FAILURE_NOTE = "The callback endpoint then failed a challenge."
"""The reason in the timeline entry of a free failure. `has_free_failure` searches for this text."""


def compute_hold(timeout_seconds: int) -> int:
    """Return the seconds for which an event is really leased when its request starts."""
    return max(EVENT_LEASE_SECONDS, timeout_seconds + HOLD_MARGIN_SECONDS)


def has_free_failure(session: Session, event_id: bytes, generation: int) -> bool:
    """Return whether a failed challenge can still excuse a failure of a claimed event."""
    return generation == 1 or not count_outages(session, event_id, reason=FREE_FAILURE_NOTE)


def settle_requests(session: Session, requests: Sequence[Request], now: datetime) -> set[bytes]:
    """Settle or renew the requests' events, and return the ids of those that were settled.

    An event is left alone if its lease has ended, for example because the endpoint has settled it.
    """
    # A member can release an event during its request. Only the later claim then counts.
    latest = {request.event.event_id: request for request in requests if request.event}
    renewals, settlements, unused_claims = [], [], 0
    held: dict[bytes, Request] = {}
    for event_id, request in latest.items():
        event, ending = not_null(request.event), request.ending
        if not request.is_finished or (
            ending and ending.decision.outcome is DeliveryOutcome.ACCEPTED
        ):
            held[event_id] = request
            continue
        if ending and ending.reply.reported and (progress := ending.reply.reported.progress):
            renewal = Renew(event_id, event.generation, progress=progress)
            renewals.append(SettleBatch(request.agent, [renewal]))
        settlements.append(SettleBatch(request.agent, [_build_settlement(session, request)]))
        if ending is None or _is_outage(ending):
            unused_claims += 1
    settle.settle_batches(session, renewals)
    results = settle.settle_batches(session, [*settlements, *_build_renewals(session, held, now)])
    write_follow_ups(session)  # Inboxes are locked before the throttle and the callback.
    if unused_claims:
        refund_claims(session, requests[0].agent.id, unused_claims)
    return {c.row.event_id for r in results if isinstance(r, settle.Settled) for c in r.changes}


def _build_renewals(
    session: Session, held: dict[bytes, Request], now: datetime
) -> list[SettleBatch]:
    """Give the events of open requests at least `EVENT_LEASE_SECONDS`, and accepted ones exactly that.

    A longer lease that the endpoint has asked for stays.
    """
    if not held:
        return []
    columns = InboxEvent.event_id, InboxEvent.claimed_at, InboxEvent.claim_expires_at
    is_held = InboxEvent.event_id.in_(sorted(held)), InboxEvent.state == State.CLAIMED
    batches = []
    for event_id, start, end in session.execute(select_by_event_id(*columns).where(*is_held)):
        request = held[event_id]
        is_unchanged = end - start == timedelta(
            seconds=compute_hold(request.message.timeout_seconds)
        )
        ends_sooner = end < now + timedelta(seconds=EVENT_LEASE_SECONDS)
        if ends_sooner or (request.is_finished and is_unchanged):
            renewal = Renew(event_id, not_null(request.event).generation, EVENT_LEASE_SECONDS)
            batches.append(SettleBatch(request.agent, [renewal]))
    return batches


def _is_outage(ending: Ending) -> bool:
    outcome, effect = ending.decision
    uses_attempt = outcome is DeliveryOutcome.USES_ATTEMPT
    return not uses_attempt and effect in (Effect.PAUSE, Effect.SLOW_DOWN)


def _build_settlement(session: Session, request: Request) -> Settlement:
    event, ending = not_null(request.event), request.ending
    claim = event.event_id, event.generation
    # A failure that has caused a challenge uses no attempt only if it is the free one.
    is_excused = ending is not None and _is_outage(ending) and request.challenge is not None
    note = FREE_FAILURE_NOTE if is_excused else None
    if ending and event.has_ordering_key and ending.busy_seconds:
        uses_attempt = ending.decision.outcome is DeliveryOutcome.USES_ATTEMPT
        return Abandon(
            *claim, math.ceil(ending.busy_seconds), uses_attempt=uses_attempt, outage_note=note
        )
    if ending is None or ending.decision.effect in (None, Effect.SUSPEND):
        return Release(*claim, max(ending.busy_seconds if ending else 0, RELEASE_SECONDS))
    if _is_outage(ending):
        return replace(_build_outage_release(session, event, ending), outage_note=note)
    if ending.reply.reported is not None:
        return _check_delay(session, ending.reply.reported.settlement)
    if ending.decision.outcome is DeliveryOutcome.DELIVERED:
        return Ack(*claim)
    failure = _describe_failure(ending.reply, request.message.timeout_seconds)
    return Release(*claim, error=failure, min_delay_seconds=ending.busy_seconds)


def _check_delay(session: Session, reported: Settlement) -> Settlement:
    delay = reported.delay_seconds if isinstance(reported, Release) else None
    if error := delay_error(session, delay, "/delay_seconds"):
        failure = describe_invalid_outcome(f"delay_seconds {error.members['errors'][0]['detail']}")
        return Release(
            reported.event_id, reported.claim_generation, error=failure, run=reported.run
        )
    return reported


def _build_outage_release(session: Session, event: HeldEvent, ending: Ending) -> Release:
    reply = ending.reply
    release = reply.reported and reply.reported.settlement
    if not isinstance(release, Release) or not release.outage:
        release = Release(event.event_id, event.generation)
    delay = compute_event_delay(count_outages(session, event.event_id), reply.retry_after_seconds)
    # The sender can read this error, so it has neither the network's cause nor the handler's reason.
    problem = "could not be reached" if reply.status is None else f"returned HTTP {reply.status}"
    message = f"The callback endpoint {problem}. This used no attempt."
    outcome = FailureOutcome.UNKNOWN if reply.was_sent else FailureOutcome.NONE
    error = Failure(f"callback_{reply.status or 'unreachable'}", message, outcome)
    return replace(release, delay_seconds=max(delay, ending.busy_seconds), outage_error=error)


def _describe_failure(reply: Reply, timeout_seconds: int) -> Failure:
    if reply.status is not None:
        message = f"The callback endpoint returned HTTP {reply.status}."
        is_certain = reply.status in EVENT_ERROR_STATUSES
        outcome = FailureOutcome.FAILED if is_certain else FailureOutcome.UNKNOWN
        return Failure(f"callback_{reply.status}", message, outcome)
    if reply.is_timeout:
        return Failure(
            "callback_timeout",
            f"The callback endpoint did not respond within {timeout_seconds} seconds. If the work "
            "takes longer, raise the timeout with `restante-agent callback update`. If requests "
            "wait for a free thread, lower max_in_flight.",
        )
    return NO_RESPONSE
