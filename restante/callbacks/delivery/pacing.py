"""Decide when a callback may send, and how many requests at once. This module does no I/O.

A callback starts with `max_in_flight` places. Each request that is unanswered or slows the callback
down takes away a quarter of them, and every two answers give one back. A request that pauses the
callback leaves one place, so an event that crashes the endpoint does not fail the same others again.

An endpoint with too few threads queues its requests, including challenges, until they time out. So
for a while after a timeout with a failed challenge, only the answers that took less than half of the
timeout count.
"""

from __future__ import annotations

import random
from datetime import datetime, timedelta
from http import HTTPStatus

from restante.callbacks.challenge import save_challenge
from restante.callbacks.delivery.reply import MAX_DELAY_SECONDS
from restante.callbacks.delivery.requests import Ending, Request
from restante.callbacks.delivery.rules import USES_ATTEMPT, Effect
from restante.models.callbacks import Callback, CallbackMode, Circuit

WAITS_SECONDS = (1, 2, 6, 20, 30)
"""How long a callback sends nothing after each consecutive failure. The last value repeats."""
LIMIT_FACTOR = 0.75
LIMIT_STEP = 0.5
CAUTION_TIMEOUTS = 20
"""How long slow answers give no place back, as a multiple of the callback's timeout."""


def apply_request(hook: Callback, request: Request, now: datetime) -> None:
    """Update a callback with a request that has finished."""
    if request.ending is not None and request.ending.decision.effect is not None:
        _apply_effect(hook, request.ending, now)
        _adjust_limit(hook, request.ending, now)
        if request.ending.decision.outcome.is_success:
            hook.delivered_at, hook.notified_cursor = now, request.cursor
    if request.challenge is not None:
        save_challenge(hook, request.challenge, now)
        if request.is_challenge and request.challenge.reason is None:
            hook.circuit, hook.retry_at = Circuit.HALF_OPEN, None
        elif request.is_challenge:
            pause(hook, now)


def apply_idle(hook: Callback, now: datetime) -> None:
    """Update a callback that has nothing to send. A passed challenge then ends its failures."""
    if hook.circuit is Circuit.HALF_OPEN and not compute_wait(hook, now):
        hook.clear_failures()


def pause(hook: Callback, now: datetime, requested_seconds: float = 0) -> None:
    """Let a callback send only challenges, with growing delays, until its endpoint passes one."""
    hook.circuit = Circuit.OPEN
    _wait(hook, now, requested_seconds)


def compute_wait(hook: Callback, now: datetime) -> float:
    """Return the seconds until the callback may send its next request, or 0."""
    return max(0.0, ((hook.retry_at or now) - now).total_seconds())


def compute_event_delay(earlier_outages: int, retry_after_seconds: float) -> float:
    """Return the seconds that an event waits after a failure that uses no attempt.

    The first time, the event keeps its turn. After that, the delay grows and other events pass.
    """
    return min(max(retry_after_seconds, 1) + 3.0**earlier_outages - 1, MAX_DELAY_SECONDS)


def _apply_effect(hook: Callback, ending: Ending, now: datetime) -> None:
    hook.last_duration_ms = round(ending.reply.seconds * 1000)
    # If the request carried an event, only a 429 makes the other events wait for Retry-After.
    applies_to_all = (
        hook.mode is CallbackMode.NOTIFY or ending.reply.status == HTTPStatus.TOO_MANY_REQUESTS
    )
    requested = ending.reply.retry_after_seconds if applies_to_all else 0
    is_waiting = hook.is_paused or compute_wait(hook, now) > 0
    match ending.decision.effect:
        case Effect.PAUSE:
            # Such an event has its own backoff, so the other events need not wait longer each time.
            if ending.decision.outcome is USES_ATTEMPT and not is_waiting:
                hook.failures = 0
            pause(hook, now, requested)
        case Effect.SLOW_DOWN:
            _wait(hook, now, requested)
        case Effect.GO_ON if is_waiting:
            hook.failures = 1  # The request started before this wait, so it cannot end it.
        case Effect.GO_ON:
            hook.clear_failures()


def _wait(hook: Callback, now: datetime, requested_seconds: float = 0) -> None:
    """Make the callback wait. Requests that fail during the same wait count as one failure."""
    seconds = compute_wait(hook, now)
    if not seconds:
        hook.failures += 1
        hook.failing_since = hook.failing_since or now
        jitter = random.uniform(1, 1.2)  # noqa: S311 - Jitter needs no secure randomness.
        seconds = WAITS_SECONDS[min(hook.failures, len(WAITS_SECONDS)) - 1] * jitter
    hook.retry_at = now + timedelta(seconds=max(seconds, requested_seconds))


def _adjust_limit(hook: Callback, ending: Ending, now: datetime) -> None:
    reply, limit = ending.reply, min(hook.reduced_limit or hook.max_in_flight, hook.max_in_flight)
    pauses = ending.decision.effect is Effect.PAUSE
    if reply.is_timeout and pauses:
        hook.timed_out_at = now
    caution = timedelta(seconds=CAUTION_TIMEOUTS * hook.timeout_seconds)
    is_cautious = hook.timed_out_at is not None and now < hook.timed_out_at + caution
    # A proxy reports a lost connection as 502.
    is_lost = reply.is_unanswered or reply.is_timeout or reply.status == HTTPStatus.BAD_GATEWAY
    if pauses:
        limit = 1
    elif is_lost or ending.decision.effect is not Effect.GO_ON:
        limit = max(1, limit * LIMIT_FACTOR)
    elif not is_cautious or reply.seconds < hook.timeout_seconds / 2:
        limit += LIMIT_STEP
    hook.reduced_limit = limit if limit < hook.max_in_flight else None
