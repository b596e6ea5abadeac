"""The `Delivery` that a handler receives."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from dataclasses import replace
from threading import Event, Lock
from typing import TYPE_CHECKING, Any, TypeVar, overload

from restante_agent import _json
from restante_agent._internal.clock import elapsed_seconds
from restante_agent.errors import Stopped
from restante_agent.types import Answer, ClaimedEvent, RunReport, StopReason
from restante_agent.types.claims import wrap_progress
from restante_agent.types.outcomes import Reject
from restante_agent.worker.journal import CompletedEvent
from restante_agent.worker.steps import MemoryStepStore, Steps, StepStore

T = TypeVar("T")

PROGRESS_LIMIT_BYTES = 4 * 1024
_CONFIRM_POLL_SECONDS = 0.25


class Delivery:
    """A claimed event, as passed to a handler.

    A long-running handler should check `stopped` or call `raise_if_stopped`. If it has seen
    `stopped` and returns None, the event is not acknowledged. Return ``Ack()`` if the work is done.

    Attributes:
        event: The event, with its `event_id`, `type`, `producer` and `attempts` (1 for the first).
        traceparent: The W3C Trace Context header to send to other services.
        progress: The last value passed to `report`, in this attempt or an earlier one.
        stop_reason: Why the handler should stop, or None.
        skipped: Set this if the handler acknowledges the event without doing its usual work. The
            event then does not count as proof that an outage has ended.

    """

    def __init__(self, event: ClaimedEvent) -> None:
        self.event, self.traceparent = event, event.traceparent
        self.progress: Mapping[str, Any] | None = event.progress
        self.stop_reason: StopReason | None = None
        self.skipped = self._stop_seen = False
        self._run: RunReport | None = None
        self._first_generation = event.claim_generation
        self._lock = Lock()
        self._stop_event: Event | None = None  # Created on demand, because few handlers wait.
        self._steps: Steps | None = None  # Also created on demand.
        self._step_store: StepStore | None = None
        self._has_ended = False

    def __dir__(self) -> list[str]:
        return list(object.__dir__(Delivery(self.event)))  # Without the worker's own members.

    def __str__(self) -> str:
        return str(self.event)

    if not TYPE_CHECKING:  # Type checkers must still report misspelled attributes.

        def __getattr__(self, name: str) -> Any:
            if not name.startswith("_") and hasattr(ClaimedEvent, name):
                return getattr(self.event, name)
            raise AttributeError(
                f"A Delivery has no attribute {name!r}. The data is in delivery.event.payload, the ID"
                " in delivery.event.event_id, and the attempt number in delivery.event.attempts."
                " To settle the event, return a result, Release() or Reject(reason). To ask a"
                " person or an agent, return Ask(to, payload), and then read delivery.answer."
            )

        def __getitem__(self, key: object) -> Any:
            return self.event[key]  # Its error names the attribute to use.

    @property
    def payload(self) -> Any:
        """The event's payload, which is a JSON object. Treat it as untrusted data."""
        return self.event.payload

    @property
    def answer(self) -> Answer | None:
        """The answer to the event's latest `Ask`, or None if it has not asked."""
        return self.event.answer

    @property
    def ordering_gap(self) -> int:
        """How many events of the ordering key were skipped just before this one."""
        return self.event.ordering_gap

    @property
    def generation(self) -> int:
        """The fencing token of the event. It increases with every claim and resumption."""
        return self.event.claim_generation

    @property
    def fence(self) -> int | None:
        """The fencing token of the ordering key, or None if the event has no key."""
        return self.event.fence

    @property
    def stopped(self) -> bool:
        """Whether the handler should stop."""
        self._stop_seen = self._stop_seen or self.stop_reason is not None
        return self.stop_reason is not None

    @property
    def run(self) -> RunReport | None:
        """A report for the console, which is sent with the next renewal and the settlement."""
        if self._run is None or self.generation == self._first_generation:
            return self._run
        return replace(self._run, since_generation=self._first_generation)

    @run.setter
    def run(self, report: RunReport | None) -> None:
        self._run = report

    def wait_stopped(self, timeout_seconds: float | None = None) -> bool:
        """Block until the handler should stop. Return False if the timeout passes first."""
        with self._lock:
            stop_event = self._stop_event = self._stop_event or Event()
        if self.stop_reason is None:
            stop_event.wait(timeout_seconds)
        return self.stopped

    def raise_if_stopped(self) -> None:
        """Raise `Stopped` if the handler should stop."""
        if self.stopped:
            raise Stopped(str(self.stop_reason))

    def report(self, progress: object) -> None:
        """Record progress for the producer's receipt and for the next attempt of the event.

        It is sent with the next renewal, or before the event is settled.

        Args:
            progress: A mapping, dataclass or Pydantic model of at most 4 KiB as JSON. A text
                is stored as ``{"message": text}``.

        Raises:
            ValueError: It is not a text or a JSON object, or it is too large.

        """
        plain = _json.to_json_value(wrap_progress(progress), "progress")
        if not isinstance(plain, dict):
            message = f"progress must be a JSON object or a text, not {type(progress).__name__}."
            raise ValueError(message)  # noqa: TRY004 - one error type for callers
        if (size := len(_json.dumps(plain))) > PROGRESS_LIMIT_BYTES:
            raise ValueError(
                f"progress has {size} bytes, and the limit is {PROGRESS_LIMIT_BYTES}. Store"
                " large state in the agent's memory."
            )
        self._store_progress(plain)

    @overload
    def step(self, name: str, function: Callable[[], Awaitable[T]]) -> Coroutine[Any, Any, T]: ...
    @overload
    def step(self, name: str, function: Callable[[], T]) -> T: ...
    def step(self, name: str, function: Callable[[], Any]) -> Any:
        """Run `function` once for this event, save its result on the server, and return it.

        A later run of the handler gets the saved result without calling the function, also after a
        crash, a retry, an `Ask` or a redrive. A crash before the save repeats the step.

        >>> draft = delivery.step("draft", lambda: model.write(delivery.payload))
        >>> draft = await delivery.step("draft", lambda: model.write_async(delivery.payload))

        In async code, await the call. Anywhere else, such as in a thread, it blocks.

        Args:
            name: From 1 to 100 characters, and unique in a run. An event can have 100 steps.
            function: Takes no arguments. In async code, it may be async or return a coroutine. If
                it raises an exception, nothing is saved, and the name can be used again.

        Returns:
            The result as plain JSON, also in the first run. For example, a dataclass becomes a dict.

        Raises:
            TypeError: An argument has the wrong type, or blocking code passed an async function.
            ValueError: The name is invalid or already used, or the event has 100 steps.
            Stopped: The handler should stop, so the function was not called, or the lease was lost.
            Reject: The result is not JSON, or all results together exceed the payload limit.
            Outage: A `Receiver` lacks the agent's credentials, or cannot reach the server.

        """
        if self._has_ended:
            raise Stopped(str(self.stop_reason or StopReason.LEASE_LOST))
        with self._lock:
            if self._steps is None:
                store = self._step_store or MemoryStepStore(self.event.steps or {})
                self._steps, self._step_store = Steps(self, store), store
        return self._steps.run(name, function)

    def _store_progress(self, progress: Mapping[str, Any]) -> None:
        self.progress = progress


class WorkerDelivery(Delivery):
    """A delivery with the state of its lease, which only the SDK uses."""

    def __init__(
        self,
        event: ClaimedEvent,
        *,
        claim_id: str = "",
        monotonic: Callable[[], float] = elapsed_seconds,
    ) -> None:
        super().__init__(event)
        self.claim_id = claim_id  # Never save this, or an event that kills its worker could resume.
        self.renewed_at = -math.inf  # When the last successful renewal was sent.
        self.wants_renewal = self._is_paused = False
        self._pause_listener: Callable[[bool], None] | None = None
        self.unsent_progress: Mapping[str, Any] | None = None
        self.sent_run: RunReport | None = None
        self.stops_if_superseded = False  # `listen` sets this if the work would be thrown away.
        self.has_blocked = False  # The lease ran out while the handler blocked the event loop.
        questions = 1 if event.answer else 0
        self.earlier_releases = max(0, event.claim_generation - event.attempts - questions)
        self.completed: CompletedEvent | None = None  # The journal entry from an earlier delivery.
        self._monotonic = monotonic
        self._deadline = monotonic() + event.lease_remaining_ms / 1000
        self._listeners: list[Callable[[StopReason], None]] = []

    def _store_progress(self, progress: Mapping[str, Any]) -> None:
        self.progress = self.unsent_progress = progress

    @property
    def stop_seen(self) -> bool:
        """Whether the handler has noticed that it should stop."""
        return self._stop_seen

    @property
    def lease_remaining_ms(self) -> int:
        """The time left on the lease by the local clock, including renewals."""
        return max(0, round((self._deadline - self._monotonic()) * 1000))

    @property
    def unsent_run(self) -> RunReport | None:
        """`run`, unless a renewal has already delivered it."""
        return None if self.run == self.sent_run else self.run

    @property
    def can_pause(self) -> bool:
        """Whether the handler has called `on_pause`."""
        return self._pause_listener is not None

    @property
    def step_store(self) -> StepStore | None:
        """Where `step` saves its results. Without a store, they stay in memory."""
        return self._step_store

    @step_store.setter
    def step_store(self, store: StepStore) -> None:
        self._step_store = store

    @property
    def waits_for_steps(self) -> bool:
        """Whether the handler's steps only wait for the server."""
        return self._steps is not None and self._steps.is_waiting

    @property
    def step_rejection(self) -> Reject | None:
        """The rejection for a step that could not be saved, or None."""
        return self._steps.rejection if self._steps else None

    def check_steps_awaited(self) -> None:
        """Raise TypeError if the handler has forgotten to await a step."""
        if self._steps is not None:
            self._steps.check_awaited()

    async def end_steps(self, *, is_async: bool) -> None:
        """Refuse further steps, and wait until those that have started are saved."""
        self._has_ended = True
        if self._steps is not None:
            await self._steps.finish(self.on_stop, is_async=is_async)

    def on_stop(self, listener: Callable[[StopReason], None]) -> None:
        """Call `listener` once when the handler should stop, or now if it already should."""
        with self._lock:
            if self.stop_reason is None:
                self._listeners.append(listener)
                return
            reason = self.stop_reason
        listener(reason)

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

    def stop(self, reason: StopReason) -> None:
        """Tell the handler to stop. Only a lost lease replaces an earlier reason."""
        with self._lock:
            if self.stop_reason is not None and reason is not StopReason.LEASE_LOST:
                return
            self.stop_reason = reason
            listeners, self._listeners = self._listeners, []
        if self._stop_event is not None:
            self._stop_event.set()
        for listener in listeners:
            listener(reason)

    def extend(self, deadline: float) -> None:
        """Set the end of the lease, in seconds on the monotonic clock. The worker calls this."""
        self._deadline = deadline
