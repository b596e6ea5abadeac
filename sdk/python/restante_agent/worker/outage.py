"""Waiting out an outage of a service that the handler needs (a circuit breaker).

After a handler reports an outage, the worker runs one event at a time: the probe. The worker cannot
tell a real outage from an event that always reports one, so it claims with `probe`, and the server returns
a different event each time.

An event that reports an outage again after a probe has succeeded is postponed alone.

Times are monotonic seconds, and the caller does the locking.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import NamedTuple

from restante_agent._internal.logs import log
from restante_agent.errors import RestanteError
from restante_agent.job.outcomes import MAX_WAIT_SECONDS
from restante_agent.types.outcomes import Ack, AttemptFailed, Ending, Outage, Waiting
from restante_agent.worker.backoff import format_now
from restante_agent.worker.delivery import WorkerDelivery

FIRST_WAIT_SECONDS = 5.0
MAX_DOUBLED_SECONDS = 300.0
MAX_REMEMBERED = 1000


class OutageError(Outage, RestanteError):
    """The outage that ends `Agent.run`. Outside a handler, it is an ordinary error."""


class HandlerStart(NamedTuple):
    """When a handler started. Its result is out of date if the `step` has changed since."""

    step: int
    at: float


class _Report(NamedTuple):
    """The first report of an outage by one event, and how often it was postponed afterwards."""

    step: int
    reason: str
    postponements: int = 0


class OutageWait:
    """Decides when a worker may claim during an outage.

    Attributes:
        is_active: Whether the worker is waiting out an outage.
        probe: The event that is being tried.

    """

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self.is_active = False
        self.probe: WorkerDelivery | None = None
        self._monotonic = monotonic
        self._reason = ""
        self._since = self._probe_at = 0.0
        self._step = self._recovered_step = 0  # Each new wait and each recovery is a step.
        self._suspects_event = False  # The only report is from an event that was released before.
        self._reports: dict[str, _Report] = {}

    def due_at(self, *, probe_is_asking: bool) -> float:
        """Return the earliest time for the next claim."""
        if not self.is_active:
            return -math.inf
        if self.probe is None:
            return self._probe_at
        return self._probe_at + (FIRST_WAIT_SECONDS if probe_is_asking else MAX_WAIT_SECONDS)

    def start_probe(self, delivery: WorkerDelivery) -> None:
        """Record which event is being tried."""
        self.probe, self._probe_at = delivery, self._monotonic()

    def start_handler(self, delivery: WorkerDelivery) -> HandlerStart | None:
        """Return the value to pass on with the handler's result, or None if it must not start."""
        if self.is_active and delivery is not self.probe:
            return None
        return HandlerStart(self._step, self._monotonic())

    def record_outage(
        self, delivery: WorkerDelivery, start: HandlerStart, reason: str, seconds: float | None
    ) -> float | None:
        """Record that a handler reported an outage, and return the delay for its event, if any."""
        event_id, now = delivery.event.event_id, self._monotonic()
        if delivery is self.probe:
            self.probe = None
        report = self._reports.setdefault(event_id, _Report(self._step, reason))
        if report.step < self._recovered_step:
            return self._postpone(event_id, seconds, handler_seconds=now - start.at)
        if len(self._reports) > MAX_REMEMBERED:
            del self._reports[next(iter(self._reports))]
        if start.step == self._step:
            was_released = delivery.generation > delivery.event.attempts
            self._suspects_event = was_released and not self.is_active
            self._wait(reason, seconds)
        elif seconds and self.probe is None:
            self._probe_at = max(self._probe_at, now + seconds)
        return None

    def record_result(
        self, delivery: WorkerDelivery, start: HandlerStart, ending: Ending | None
    ) -> None:
        """Record any other end of a delivery. Only real work that acks or asks ends the wait."""
        self._reports.pop(delivery.event.event_id, None)
        if not self.is_active:
            return
        did_work = isinstance(ending, Ack | Waiting) and not (
            delivery.skipped or delivery.completed
        )
        if did_work and start.step == self._step:
            self._recover()
        elif delivery is self.probe:
            self.probe = None
            # The outage may be the cause of a failure, so attempts are used slowly.
            if isinstance(ending, AttemptFailed):
                self._probe_at = self._monotonic() + FIRST_WAIT_SECONDS

    def limit_wait(self, seconds: float) -> None:
        """Raise `Outage` if the next probe comes more than `seconds` after the outage began.

        If the same event may have ended an earlier run, allow one probe at once instead. Otherwise
        short runs would never get past that event.
        """
        now = self._monotonic()
        if self.is_active and self._probe_at > max(now, self._since + seconds):
            if not self._suspects_event:
                raise OutageError(self._reason, self._probe_at - now)
            self._suspects_event, self._probe_at = False, now

    def raise_if_postponed(self) -> None:
        """Raise `Outage` if an event was postponed and has not finished since."""
        for report in self._reports.values():
            if report.postponements:
                raise OutageError(report.reason)

    def _wait(self, reason: str, seconds: float | None) -> None:
        now = self._monotonic()
        seconds = seconds or _double(FIRST_WAIT_SECONDS, self._step - self._recovered_step)
        if not self.is_active:
            self.is_active, self._since = True, now
            message = "An outage began at %s. Events wait, and one is tried in %.0f s. Cause: %s"
            log.warning(message, format_now(), seconds, reason)
        self._step += 1
        self._reason, self.probe, self._probe_at = reason, None, now + seconds

    def _recover(self) -> None:
        self._step = self._recovered_step = self._step + 1
        self.is_active, self.probe = False, None
        seconds = self._monotonic() - self._since
        log.warning("The outage ended at %s, after %.0f s.", format_now(), seconds)

    def _postpone(self, event_id: str, seconds: float | None, *, handler_seconds: float) -> float:
        report = self._reports[event_id]
        count = report.postponements
        self._reports[event_id] = report._replace(postponements=count + 1)
        if not count:
            message = "Postponing an event that still reports an outage event_id=%s reason=%s"
            log.warning(message, event_id, report.reason)
        # Without the second term, a few events that fail slowly could keep every handler busy.
        delay = max(_double(seconds or FIRST_WAIT_SECONDS, count), count * handler_seconds)
        return min(delay, MAX_WAIT_SECONDS)


def _double(seconds: float, times: int) -> float:
    return max(seconds, min(seconds * 2.0 ** min(times, 10), MAX_DOUBLED_SECONDS))
