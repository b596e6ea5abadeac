"""Start a delivery loop for each callback that has work.

The dispatcher subscribes to the inbox of every active callback, as a stream does. A poll finds new
callbacks, ended pauses and expired leases, and makes up for lost notifications. Any number of
dispatchers can share the work, because they coordinate through the callbacks' rows.
"""

from __future__ import annotations

import logging
import math
import random
import threading
from collections.abc import Callable
from datetime import datetime
from functools import partial

from restante.callbacks.delivery import scheduler
from restante.callbacks.delivery.capacity import Capacity
from restante.callbacks.delivery.loop import DeliveryLoop, StartThread
from restante.callbacks.delivery.sender import Sender
from restante.callbacks.registration.manage import DEFAULT_IN_FLIGHT
from restante.notifications.hub import Hub, Subscription
from restante.notifications.notify import NO_PROJECT, InboxSignal

log = logging.getLogger("restante.callbacks")

SWEEP_SECONDS = (6, 10)
"""The range of the time after which an idle callback is checked without a notification."""
BATCH_SIZE = 200
MAX_OPEN_REQUESTS = 2_000
"""Beyond this many open requests in a process, each callback gets at most `DEFAULT_IN_FLIGHT`."""
TURN_SECONDS = 10.0
"""After this time, a loop stops claiming if another callback waits for its slot."""


class _Watch(Subscription):
    """A callback's subscription to its agent's inbox, and its state at the last poll."""

    def __init__(self, hub: Hub, agent_id: bytes, on_work: Callable[[], None]) -> None:
        super().__init__(hub, agent_id, ())
        self._on_work = on_work
        self.due_at: datetime | None = None
        self.sweep_at = -math.inf
        hub.add(self)

    def deliver(self, notification: InboxSignal) -> bool:
        if notification.project_id != NO_PROJECT:
            self._on_work()
        return False

    def request_recheck(self) -> None:
        self._on_work()


class Dispatcher:
    """The delivery loops of one process. Call `poll` and `dispatch` from a single thread.

    Attributes:
        on_work: Called from any thread when `dispatch` should run.
        limits_turns: Whether every loop stops claiming after `TURN_SECONDS`.
    """

    def __init__(self, sender: Sender, hub: Hub, start_thread: StartThread) -> None:
        self.sender = sender
        self.on_work: Callable[[], None] = lambda: None
        self.limits_turns = False
        self._hub, self.start_thread = hub, start_thread
        self._watches: dict[bytes, _Watch] = {}
        self._lock = threading.Lock()
        self._loops: set[DeliveryLoop] = set()
        self._holders: dict[bytes, DeliveryLoop] = {}
        """The loop that has each callback's lease. The other loops only finish their requests."""
        self._woken: dict[bytes, None] = {}
        self._without_slot: dict[bytes, bytes] = {}
        """The tenant of each callback that waits for a slot, by callback id, longest wait first."""
        self._has_free_slot = False

    @property
    def loops(self) -> list[DeliveryLoop]:
        """The loops that are running."""
        with self._lock:
            return list(self._loops)

    def poll(self) -> None:
        """Update the subscriptions, and wake the callbacks that have changed or need a sweep."""
        self.sender.egress.pool.close_expired()
        active, now = self.sender.run_transaction(scheduler.list_active), self.sender.clock()
        for callback_id in self._watches.keys() - {row.callback_id for row in active}:
            self._watches.pop(callback_id).close()
        for callback_id, agent_id, due_at in active:
            if (watch := self._watches.get(callback_id)) is None:
                watch = _Watch(self._hub, agent_id, partial(self._wake, callback_id))
                self._watches[callback_id] = watch
            if due_at is not None and (due_at != watch.due_at or now >= watch.sweep_at):
                watch.due_at = due_at
                watch.sweep_at = now + random.uniform(*SWEEP_SECONDS)  # noqa: S311 - Jitter needs no secure randomness.
                with self._lock:
                    self._holders.pop(callback_id, None)  # A callback that is due has no lease.
                self._wake(callback_id)

    def dispatch(self) -> list[DeliveryLoop]:
        """Lease the woken callbacks that have work, and start and return their loops."""
        with self._lock:
            retried = self._without_slot if self._has_free_slot else {}
            ids = [id_ for id_ in {**retried, **self._woken} if id_ not in self._holders]
            self._woken, self._has_free_slot = {}, False
        started = []
        for first in range(0, len(ids), BATCH_SIZE):
            started += self._start_loops(ids[first : first + BATCH_SIZE])
        return started

    def _wake(self, callback_id: bytes) -> None:
        with self._lock:
            if loop := self._holders.get(callback_id):
                loop.wake()
                return
            self._woken[callback_id] = None
        self.on_work()

    def _start_loops(self, ids: list[bytes]) -> list[DeliveryLoop]:
        capacity = Capacity.from_running(loop.lease for loop in self.loops)
        leases, left, full_ids = self.sender.run_transaction(
            lambda s: scheduler.lease_callbacks(s, ids, capacity)
        )
        for callback_id in full_ids & self._watches.keys():
            # Nothing announces the ack that frees a place, so the next poll checks again.
            self._watches[callback_id].sweep_at = -math.inf
        loops = [
            DeliveryLoop(lease, self.sender, self.start_thread, self._get_allowance)
            for lease in leases
        ]
        with self._lock:
            self._loops.update(loops)
            self._holders |= {loop.lease.callback.id: loop for loop in loops}
            self._without_slot |= {hook.id: hook.tenant_id for hook in left}
            for callback_id in set(ids) - {hook.id for hook in left}:
                self._without_slot.pop(callback_id, None)
        for loop in loops:
            self.start_thread(partial(self._run_loop, loop))
        return loops

    def _run_loop(self, loop: DeliveryLoop) -> None:
        hook = loop.lease.callback
        try:
            loop.run()
        except Exception:
            fields = {"tag": "callback_send_failed", "callback": hook.public_id}
            log.exception("A callback's deliveries stopped until its lease expires.", extra=fields)
        with self._lock:
            self._loops.remove(loop)
            if self._holders.get(hook.id) is loop:
                del self._holders[hook.id]
            self._has_free_slot = True
        if loop.is_woken or self._without_slot:
            self._wake(hook.id)

    def _get_allowance(self, loop: DeliveryLoop) -> int:
        has_had_turn = self.sender.clock() - loop.started_at >= TURN_SECONDS
        if has_had_turn and (self.limits_turns or self._is_slot_needed(loop)):
            return 0
        others = sum(len(other.requests) for other in self.loops if other is not loop)
        return max(MAX_OPEN_REQUESTS - others, DEFAULT_IN_FLIGHT)

    def _is_slot_needed(self, loop: DeliveryLoop) -> bool:
        """Return whether a callback waits for the share of the loop's tenant, or for any slot."""
        with self._lock:
            tenant_ids = set(self._without_slot.values())
        if not tenant_ids:
            return False
        capacity = Capacity.from_running(other.lease for other in self.loops)
        return loop.lease.tenant_id in tenant_ids or min(capacity.free, capacity.free_degraded) <= 0
