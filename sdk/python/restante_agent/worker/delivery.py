"""A delivery whose lease a worker renews."""

from __future__ import annotations

import math
from collections.abc import Callable

from restante_agent._internal.clock import elapsed_seconds
from restante_agent.job.delivery import RunningDelivery
from restante_agent.types import ClaimedEvent
from restante_agent.worker.journal import CompletedEvent

_CONFIRM_POLL_SECONDS = 0.25


class WorkerDelivery(RunningDelivery):
    """A delivery with the state of its claim and its renewals."""

    def __init__(
        self,
        event: ClaimedEvent,
        *,
        claim_id: str = "",
        monotonic: Callable[[], float] = elapsed_seconds,
    ) -> None:
        super().__init__(event, monotonic=monotonic)
        self.claim_id = claim_id  # Never save this, or an event that kills its worker could resume.
        self.renewed_at = -math.inf  # When the last successful renewal was sent.
        self.wants_renewal = self._is_paused = False
        self._pause_listener: Callable[[bool], None] | None = None
        self.stops_if_superseded = False  # `listen` sets this if the work would be thrown away.
        self.completed: CompletedEvent | None = None  # The journal entry from an earlier delivery.

    @property
    def can_pause(self) -> bool:
        """Whether the handler has called `on_pause`."""
        return self._pause_listener is not None

    def on_pause(self, listener: Callable[[bool], None]) -> None:
        """Call `listener` with True when the lease runs out, and with False when it is resumed.

        The handler is then not stopped while the server is unreachable. The listener replaces any
        earlier one, and must not block.
        """
        with self._lock:
            self._pause_listener = listener
            if self._is_paused:
                listener(self._is_paused)

    def set_paused(self, is_paused: bool) -> None:  # noqa: FBT001 - a setter
        """Pause or continue a handler that is not stopped. The worker calls this."""
        with self._lock:
            if is_paused != self._is_paused and self.stop_reason is None:
                self._is_paused = is_paused
                if self._pause_listener is not None:
                    self._pause_listener(is_paused)

    def confirm_lease(self) -> bool:
        """Block until the server has renewed the lease. Return False if the handler should stop."""
        asked_at = self._monotonic()
        while not (self.stopped or (self.renewed_at >= asked_at and self.lease_remaining_ms)):
            self.wants_renewal = True
            self.wait_stopped(_CONFIRM_POLL_SECONDS)
        return not self.stopped
