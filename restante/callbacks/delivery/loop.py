"""Deliver the events of one leased callback, as a worker would.

The loop settles and claims in one transaction, and gives each request a thread. It runs again
whenever a request finishes or a notification arrives, and ends when no request is open.
"""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from restante.callbacks.delivery.exchange import Exchange, NextStep
from restante.callbacks.delivery.reply import Reply
from restante.callbacks.delivery.requests import TRANSIT_SECONDS, Ending, Request
from restante.callbacks.delivery.rules import USES_NO_ATTEMPT, Decision, Effect
from restante.callbacks.delivery.scheduler import CallbackLease
from restante.callbacks.delivery.sender import Sender
from restante.errors import OutcomeUnknown, Overloaded
from restante.models.callbacks import NetworkCause

log = logging.getLogger("restante.callbacks")

SHUTDOWN_SECONDS = 2.0
"""How long a loop that stops waits for its open requests, before it releases their events."""
DATABASE_RETRY_SECONDS = 0.5
GATHER_SECONDS = 0.02
"""How long after their start the requests of a backlog wait for each other, to share a commit."""
FAST_SECONDS = 0.1
"""They wait only after a request that took less, so that slow handlers are not kept idle."""

StartThread = Callable[[Callable[[], None]], None]


class DeliveryLoop:
    """The loop of one lease. Other threads may call `wake` and `stop`.

    Args:
        get_allowance: Returns how many requests the loop may have open, as far as the process is
            concerned.

    Attributes:
        requests: The requests whose results are not stored yet, oldest first.
        sent: The number of deliveries that have started.
    """

    def __init__(
        self,
        lease: CallbackLease,
        sender: Sender,
        start_thread: StartThread,
        get_allowance: Callable[[DeliveryLoop], int],
    ) -> None:
        self.lease, self.started_at = lease, sender.clock()
        self.requests: list[Request] = []
        self.sent = 0
        self._sender, self._start_thread, self._get_allowance = sender, start_thread, get_allowance
        self._woken = threading.Event()
        self._is_full = False
        self._stops_at = math.inf

    @property
    def is_woken(self) -> bool:
        """Whether work may have arrived since the last exchange began."""
        return self._woken.is_set()

    def run(self) -> None:
        """Deliver until nothing is left to send, or the callback has to wait."""
        while True:
            self._is_full = False
            self._woken.clear()
            try:
                step = self._exchange()
            except (Overloaded, OutcomeUnknown):
                if self._sender.clock() >= self._stops_at:
                    raise
                # The results are kept until then. If they did commit, their claim generations keep
                # the next exchange from settling an event twice.
                self._woken.wait(DATABASE_RETRY_SECONDS)
                continue
            started_at = self._sender.clock()
            for request in step.requests:
                self._start(request)
            if not self.requests:
                return
            self._is_full = step.is_full
            self._woken.wait(max(0, min(step.wait_seconds, self._stops_at - self._sender.clock())))
            if step.is_full and self._has_fast_result():
                self._wait_for_others(step.requests, until=started_at + GATHER_SECONDS)

    def wake(self) -> None:
        """Make the loop claim, because an event has become claimable."""
        if not self._is_full:
            self._woken.set()

    def stop(self) -> None:
        """Start no more requests, and make `run` return within `SHUTDOWN_SECONDS`."""
        self._stops_at = min(self._stops_at, self._sender.clock() + SHUTDOWN_SECONDS)
        self._woken.set()

    def _has_fast_result(self) -> bool:
        since = self._sender.clock() - FAST_SECONDS
        return any(request.is_finished and request.sent_at > since for request in self.requests)

    def _wait_for_others(self, started: Sequence[Request], *, until: float) -> None:
        """Let the requests that started together share an exchange, if their endpoint is fast."""
        while self._stops_at == math.inf and (seconds := until - self._sender.clock()) > 0:
            self._woken.clear()
            if all(request.is_finished for request in started) or not self._woken.wait(seconds):
                return

    def _exchange(self) -> NextStep:
        """Store the finished requests, and remove them from `requests`."""
        sender = self._sender
        copies = {request: self._copy(request) for request in self.requests}
        still_open = [request for request, copy in copies.items() if not copy.is_finished]
        allowance = self._get_allowance(self) - len(still_open) if self._stops_at == math.inf else 0
        exchange = Exchange(self.lease, sender.keys, sender.secrets, [*copies.values()], allowance)
        step = sender.run_transaction(exchange.run, self.lease.tenant_id)
        self.requests = still_open
        return step

    def _copy(self, request: Request) -> Request:
        """Return a request as it is now. At the end of a shutdown, an open one counts as unanswered."""
        if request.is_finished:
            return request
        now = self._sender.clock()
        copy = Request(request.message, request.agent, request.event, request.cursor)
        copy.is_finished = now >= self._stops_at
        if copy.is_finished and not request.is_challenge:
            reply = Reply(None, now - request.sent_at, NetworkCause.SHUTDOWN)
            copy.ending = self._sender.build_ending(request, reply, Decision(USES_NO_ATTEMPT, None))
        return copy

    def _start(self, request: Request) -> None:
        request.sent_at = self._sender.clock()
        self.requests.append(request)
        if not request.is_challenge:
            self.sent += 1
        self._start_thread(partial(self._send, request))

    def _send(self, request: Request) -> None:
        try:
            self._sender.send(self.lease, request)
            _wait_for_late_handler(request)
        except Exception:  # The event must not pay for a bug, and the loop must not spin.
            fields = {"tag": "callback_send_failed", "callback": self.lease.callback.public_id}
            log.exception("Could not send a request to a callback.", extra=fields)
            reply = Reply(None, 0, was_sent=False)
            request.ending = Ending(reply, Decision(USES_NO_ATTEMPT, Effect.PAUSE))
        finally:
            request.is_finished = True
            self._woken.set()


def _wait_for_late_handler(request: Request) -> None:
    """After a timeout, keep a request with an ordering key open until its handler's deadline.

    Settling earlier would have to abandon the lease, which loses the timeout's error and retry delay.
    """
    event, ending = request.event, request.ending
    if event and event.has_ordering_key and ending and 0 < ending.busy_seconds <= TRANSIT_SECONDS:
        threading.Event().wait(ending.busy_seconds)
        request.ending = replace(ending, busy_seconds=0)
