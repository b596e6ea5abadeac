"""Stop a callback's handler when the server stops waiting for its request."""

from __future__ import annotations

import re
from collections.abc import Mapping
from threading import Timer

from restante_agent._internal.clock import elapsed_seconds
from restante_agent._internal.logs import log
from restante_agent.job.delivery import RunningDelivery
from restante_agent.types import FailureOutcome, StopReason
from restante_agent.types.outcomes import AttemptFailed

_DEFAULT_TIMEOUT_SECONDS = 60
_RESPONSE_SECONDS = 2.0
"""How much earlier a very late handler stops, so that the server still waits for the explanation."""
_TIMED_OUT = (
    "The handler reached the callback's timeout. It had {seconds:.0f} seconds. Increase"
    " timeout_seconds. If that is already longer, the receiver has too few threads or a wrong clock."
)
_STOPPED_EARLY = (
    "The handler was stopped after {seconds:.0f} of its {timeout} seconds, because the request was"
    " about {late:.0f} seconds late. Either the clock of the receiver or of the server's database is"
    " wrong, or the request waited for a free thread or a cold start."
)


class Deadline:
    """The end of the timeout of one verified request.

    Args:
        headers: The request headers. Names are case-insensitive.
        received_at: When the request arrived, in `elapsed_seconds`.
        unix_time: The receiver's current time.

    Attributes:
        failure: The error to report if the handler is stopped. It is set only if the handler got
            less than half of the timeout.

    """

    def __init__(self, headers: Mapping[str, str], received_at: float, unix_time: float) -> None:
        headers = {name.lower(): value.strip() for name, value in headers.items()}
        text = headers.get("restante-timeout", "")
        self._timeout = int(text) if re.fullmatch(r"[0-9]{1,3}", text) else _DEFAULT_TIMEOUT_SECONDS
        # The timestamp is rounded down to a second. A clock that is behind must not add time.
        age = unix_time - (int(headers["webhook-timestamp"]) + 1)
        self._ends_at = min(elapsed_seconds() - age, received_at) + self._timeout
        self._half_over_at = self._ends_at
        self._timer: Timer | None = None
        self.failure: AttemptFailed | None = None

    @property
    def has_passed(self) -> bool:
        """Whether it is too late to start the handler."""
        return self._ends_at <= elapsed_seconds()

    @property
    def is_half_over(self) -> bool:
        """Whether the handler has used half of its time."""
        return self._half_over_at <= elapsed_seconds()

    def start_timer(self, delivery: RunningDelivery) -> None:
        """Stop a delivery whose handler starts now at the deadline. The server holds it until then."""
        now = elapsed_seconds()
        seconds = max(0.0, self._ends_at - now)
        message, late = _TIMED_OUT.format(seconds=seconds), self._timeout - seconds
        if late > seconds:
            seconds -= min(_RESPONSE_SECONDS, seconds / 2)
            message = _STOPPED_EARLY.format(seconds=seconds, timeout=self._timeout, late=late)
            self.failure = AttemptFailed("callback_late", message, outcome=FailureOutcome.UNKNOWN)

        def log_timeout(reason: StopReason) -> None:
            if reason is StopReason.TIMEOUT:
                log.warning("%s event_id=%s", message, delivery.event.event_id)

        delivery.on_stop(log_timeout)
        delivery.extend(now + seconds)
        self._half_over_at = now + seconds / 2
        self._timer = Timer(seconds, delivery.stop, [StopReason.TIMEOUT])
        self._timer.daemon = True
        self._timer.start()

    def cancel_timer(self) -> None:
        """Cancel the timer, if the handler has started."""
        if self._timer is not None:
            self._timer.cancel()
