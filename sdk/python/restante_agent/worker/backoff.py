"""When to poll and when to reconnect, and the logs of server downtime and denied access."""

from __future__ import annotations

import math
from collections.abc import Callable
from datetime import UTC, datetime
from random import Random

from restante_agent import errors
from restante_agent._internal.clock import count_steps
from restante_agent._internal.http import add_jitter, choose_requested_wait
from restante_agent._internal.logs import log
from restante_agent._internal.process_state import ProcessLock
from restante_agent.types import Claim, Reconnect

MIN_POLL_SECONDS = 1.0
MAX_POLL_SECONDS = 300.0
MAX_BACKOFF_SECONDS = 60.0
SCOPE_RETRY_SECONDS = 20.0
"""The longest wait after a missing scope, so that a new grant applies within 30 seconds."""
STREAM_TRIAL_SECONDS = 10.0
"""A stream is trusted once a frame arrives this long after its first. A proxy may stall it earlier."""
RECONNECT_GRACE_SECONDS = 3.0
"""How long an idle worker waits for the next stream after an announced end, before it polls."""


def get_backoff_ceiling(failures: int, base_seconds: float = 1.0) -> float:
    """Return the longest wait after this many failures. It doubles each time, up to a minute."""
    return min(MAX_BACKOFF_SECONDS, base_seconds * 2.0 ** min(failures, 10))


def _limit_for_missing_scope(seconds: float, error: errors.RestanteError | None) -> float:
    lacks_scope = isinstance(error, errors.InsufficientScope | errors.InvalidScope)
    return min(seconds, SCOPE_RETRY_SECONDS) if lacks_scope else seconds


class PollSchedule:
    """Decides when the next claim is due. Times are monotonic seconds.

    With a trusted stream, notifications trigger claims. Once a claim has come back empty, every frame
    postpones the next poll, so an idle worker sends none. The server repeats lost notifications.

    Otherwise the interval doubles from one second to five minutes while the inbox is empty.
    The server's `next_poll_ms` shortens the interval, as for a retry. `Retry-After` is a minimum.
    """

    def __init__(self, *, random: Random, now: float) -> None:
        self.is_streaming = self.trusts_stream = False
        self.stream_covers_claims = True
        self._stream_opened_at = now
        self._relies_on_stream = False
        self._random = random
        self._poll_at, self._interval = now, MIN_POLL_SECONDS
        self._woken = False
        self._awaits_capacity = False
        self._retry_at = -math.inf
        self._failures, self._failing_since = 0, now
        self._clock_steps = count_steps()

    def due_at(self) -> float:
        """Return the time of the next claim. It may be in the past."""
        return max(self._retry_at, -math.inf if self._woken else self._poll_at)

    def wake(self) -> None:
        """Make a claim due now, or at the end of the backoff after a failure."""
        self._woken = True

    def lease_ended(self) -> None:
        """Make a claim due if the last one left all claimable events, as it does at `max_in_flight`."""
        if self._awaits_capacity:
            self.wake()

    def frame_received(self, now: float) -> None:
        """Record that the stream is open and has delivered a frame."""
        if not self.is_streaming:
            self.is_streaming, self._stream_opened_at = True, now
        if now - self._stream_opened_at >= STREAM_TRIAL_SECONDS:
            self.trusts_stream = True
        # A poll that became due during a sleep stays due, because the frame may be an old one.
        if self._relies_on_stream and self.stream_covers_claims and now < self._poll_at:
            self._poll_at = now + MAX_POLL_SECONDS

    def stream_lost(self, now: float, *, announced: bool = False) -> None:
        """Poll soon, because frames may be lost. After an `announced` end, trust carries over."""
        if self.is_streaming:
            self.is_streaming = False
            if not announced:
                self.trusts_stream = self._relies_on_stream = False
            self._interval = MIN_POLL_SECONDS
            delay = RECONNECT_GRACE_SECONDS if self._relies_on_stream else MIN_POLL_SECONDS
            self._poll_at = min(self._poll_at, now + self._add_jitter(delay))

    def claim_started(self) -> None:
        """Consume earlier wake-ups. A wake-up during the claim triggers another claim."""
        self._woken = False

    def claim_succeeded(self, claim: Claim, *, limit: int, now: float) -> None:
        """Schedule the next claim after one that asked for `limit` events."""
        self._failures = 0
        lost_race = claim.claimable and not (claim.events or claim.spent or claim.reason)
        if claim.events or lost_race:
            self._interval = MIN_POLL_SECONDS
        if (claim.claimable or len(claim.events) >= limit) if claim.events else claim.spent:
            self._woken = True
        suggested = (claim.next_poll_ms or 0) / 1000
        is_full = claim.reason == "in_flight" and claim.claimable
        # The server also holds events back from a consumer that runs a last attempt after a crash.
        self._awaits_capacity = bool(is_full or lost_race)
        # No frame announces another consumer's ack, or the end of a race or a throttle.
        needs_poll = self._awaits_capacity or claim.reason == "throttled"
        expects_frames = self.is_streaming and self.trusts_stream and not needs_poll
        # Only an empty claim advances the worker's saved position, so one follows the last event.
        self._relies_on_stream = expects_frames and not (claim.events or claim.reason)
        if expects_frames:
            delay = self._add_jitter(MAX_POLL_SECONDS)
        elif claim.reason and suggested:
            delay = suggested
        else:
            delay = min(self._add_jitter(self._interval), suggested or math.inf)
        self._poll_at = now + delay
        if not (claim.events or lost_race):
            self._interval = min(MAX_POLL_SECONDS, self._interval * 2)

    def claim_failed(self, error: errors.RestanteError, *, now: float) -> None:
        """Schedule a retry after `Retry-After`, or with exponential backoff."""
        if self._clock_steps != count_steps():  # The server was not tried during the sleep.
            self._clock_steps, self._failures = count_steps(), 0
        if (delay := choose_requested_wait(error, self._random)) is None:
            delay = self._random.uniform(0.1, get_backoff_ceiling(self._failures))
            delay = _limit_for_missing_scope(delay, error)
        if not self._failures:
            self._failing_since = now
        self._failures += 1
        self._retry_at, self._woken = now + delay, True

    def exceeds(self, timeout_seconds: float) -> bool:
        """Return whether the next retry would come more than this long after the first failure."""
        return self._failures > 0 and self.due_at() > self._failing_since + timeout_seconds

    def _add_jitter(self, seconds: float) -> float:
        return seconds * self._random.uniform(1.0, 1.2)  # Never less than the server asked for.


class ReconnectBackoff:
    """Computes the seconds to wait before the notification stream is opened again."""

    def __init__(self, *, random: Random) -> None:
        self._random, self._failures = random, 0

    def reset(self) -> None:
        self._failures = 0

    def after_loss(
        self, error: errors.RestanteError | None = None, *, retry_ms: int | None = None
    ) -> float:
        """Return the wait after a stream broke, ended without notice, or could not be opened."""
        if wait := choose_requested_wait(error, self._random):
            return wait
        base = max(1.0, (retry_ms or 0) / 1000)
        ceiling = max(base, get_backoff_ceiling(self._failures, base))
        self._failures += 1
        return self._random.uniform(0.0, ceiling)

    def after_denial(self, error: errors.RestanteError | None = None) -> float:
        """Return the wait after the server denied access. It is never close to zero."""
        ceiling = _limit_for_missing_scope(get_backoff_ceiling(self._failures), error)
        self._failures += 1
        return self._random.uniform(ceiling / 2, ceiling)

    def after_reconnect_frame(self, frame: Reconnect) -> float:
        """Return the wait after the server closed the stream with a `reconnect` frame."""
        delay = add_jitter(frame.retry_after_ms / 1000, self._random)
        if frame.reason == "replaced":
            # The agent has too many streams. Poll for a while, or they would keep evicting each other.
            return max(delay, self._random.uniform(MAX_BACKOFF_SECONDS, 2 * MAX_BACKOFF_SECONDS))
        return delay


class DowntimeLog:
    """Logs one line when the server becomes unavailable, and one when it responds again.

    The lines include the time, because Python's default log format has none.
    """

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._lock = ProcessLock()
        self._since: float | None = None

    @property
    def is_ongoing(self) -> bool:
        return self._since is not None

    def record_failure(self, error: errors.RestanteError) -> bool:
        """Return whether `error` is part of server downtime. The caller logs any other error."""
        if not is_downtime(error):
            return False
        with self._lock:
            if self._since is None:
                self._since = self._monotonic()
                message = "The server became unavailable at %s. Retrying. Cause: %s"
                log.warning(message, format_now(), error)
        return True

    def record_success(self) -> None:
        with self._lock:
            if self._since is not None:
                seconds, self._since = self._monotonic() - self._since, None
                message = "The server is available again at %s, after %.0f s."
                log.warning(message, format_now(), seconds)


def is_downtime(error: errors.RestanteError) -> bool:
    """Return whether `error` means that the server is unreachable or unavailable."""
    if isinstance(error, errors.ApiError | errors.IntermediaryError):
        return error.status in (502, 503, 504)
    return isinstance(error, errors.Unreachable) and not isinstance(error, errors.LoginBusy)


def format_now() -> str:
    """Return the current time in UTC, for a log line."""
    return f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"


class BrokenStreamLog:
    """Warns once if streams keep failing before a heartbeat, although the server is available."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._failures, self._warn_at = 0, math.inf

    def record_loss(self, now: float) -> None:
        self._failures += 1
        if self._failures == 1:  # By then, a claim has shown whether the server is down.
            self._warn_at = now + STREAM_TRIAL_SECONDS
        if self._failures >= 3 and now >= self._warn_at:
            self._warn_at = math.inf
            log.warning(
                "The stream keeps failing, so events can arrive up to five minutes late. A proxy"
                " may buffer it or close idle connections. To find out, run `restante doctor"
                " --url URL --patient` on the server."
            )


class AccessLog:
    """Logs when an activity loses or regains access, once for each change and not at every retry."""

    def __init__(self, activity: str) -> None:
        self._activity = activity
        self._reason: str | None = None

    def denied(self, error: errors.RestanteError) -> None:
        reason = _describe_denial(error)
        if reason != self._reason:
            self._reason = reason
            message = "Access denied for %s: %s. Retrying at least once a minute until access is restored."
            log.warning(message, self._activity, reason.rstrip("."))

    def granted(self) -> None:
        if self._reason is not None:
            self._reason = None
            log.warning("Access restored for %s", self._activity)


def _describe_denial(error: errors.RestanteError) -> str:
    """Return the reason without the request ID, which changes with every attempt."""
    if isinstance(error, errors.InsufficientScope):
        return f"missing scope {error.required_scope}" if error.required_scope else error.slug
    if isinstance(error, errors.OAuthError):
        return error.description or error.error
    return (
        (error.problem.detail or error.slug) if isinstance(error, errors.ApiError) else str(error)
    )


def describe_cursor_gone(error: errors.CursorGone) -> str:
    """Explain why the agent cannot continue from its saved position."""
    if error.reason == "epoch":
        cause = "The server was restored from a backup, so recent events may be missing or repeated"
    else:
        cause = "Events reached the end of the retention period while this agent was away"
        if (lost := error.lost) and "count" in lost:
            cause += f" ({lost['count']} in total, {lost.get('unsettled', 0)} unfinished)"
    return f"{cause}. Continuing from the server's current state."


def describe_throttle(until: datetime) -> str:
    """Explain why a throttled agent gets no events. `until` is in UTC."""
    return (
        f"This agent is throttled until {until:%Y-%m-%d %H:%M:%S} UTC, because it has reached its"
        " max_claims_per_hour. Events wait in the inbox. An administrator can raise the limit."
    )
