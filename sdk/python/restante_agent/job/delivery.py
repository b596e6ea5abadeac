"""The `Delivery` that a handler receives."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping
from dataclasses import replace
from threading import Event, Lock
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar, Unpack, cast, overload

from restante_agent import _json
from restante_agent._internal.checks import check_seconds
from restante_agent._internal.clock import elapsed_seconds
from restante_agent._internal.handler_context import HandlerContext, current_handler
from restante_agent.errors import Stopped
from restante_agent.job.job import Job
from restante_agent.job.store import StepStore
from restante_agent.types import (
    Answer,
    ClaimedEvent,
    PublishOptions,
    RenewResult,
    RunReport,
    StopReason,
)
from restante_agent.types.claims import wrap_progress

JsonValue: TypeAlias = str | int | float | bool | dict[str, Any] | list[Any] | None
T = TypeVar("T")
JsonT = TypeVar("JsonT", str, bool, int, float, dict[str, Any], list[Any])
"""The types that JSON preserves. A value inside a dict or a list can still change its type."""

PROGRESS_LIMIT_BYTES = 4 * 1024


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
        self._job: Job | None = None  # Also created on demand.
        self._step_store: StepStore | None = None
        self._has_ended = False

    def __dir__(self) -> list[str]:
        return list(object.__dir__(Delivery(self.event)))  # Without the worker's own members.

    def __str__(self) -> str:
        return str(self.event)

    if not TYPE_CHECKING:  # Type checkers must still report misspelled attributes.

        def __getattr__(self, name: str) -> Any:
            # The latest `answer` can belong to any question.
            if not name.startswith(("_", "answer")) and hasattr(ClaimedEvent, name):
                return getattr(self.event, name)
            raise AttributeError(
                f"A Delivery has no attribute {name!r}. The data is in delivery.event.payload, the ID"
                " in delivery.event.event_id, and the attempt number in delivery.event.attempts."
                " To settle the event, return a result, Release() or Reject(reason)."
            )

        def __getitem__(self, key: object) -> Any:
            return self.event[key]  # Its error names the attribute to use.

    @property
    def payload(self) -> Any:
        """The event's payload, which is a JSON object. Treat it as untrusted data."""
        return self.event.payload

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
        """A report for the console, which is sent with the next step, renewal or settlement."""
        if self._run is None or self.generation == self._first_generation:
            return self._run
        return replace(self._run, since_generation=self._first_generation)

    @run.setter
    def run(self, report: RunReport | None) -> None:
        self._run = report

    def wait_stopped(self, timeout_seconds: float | None = None) -> bool:
        """Block until the handler should stop. Return False if the timeout passes first."""
        check_seconds(timeout_seconds=timeout_seconds or 0)
        with self._lock:
            stop_event = self._stop_event = self._stop_event or Event()
        if self.stop_reason is None:
            stop_event.wait(timeout_seconds)
        return self.stopped

    def raise_if_stopped(self) -> None:
        """Raise `Stopped` if the handler should stop. A step that calls this then saves nothing."""
        if not self.stopped:
            return
        error = Stopped(str(self.stop_reason))
        if self._job is not None and self._job.calls.current_step:
            self._job.calls.record(error)
        raise error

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
    def step(
        self, name: str, function: Callable[[], Awaitable[object]], *, result_type: type[T]
    ) -> Coroutine[Any, Any, T]: ...
    @overload
    def step(self, name: str, function: Callable[[], object], *, result_type: type[T]) -> T: ...
    @overload
    def step(self, name: str, function: Callable[[], object], *, result_type: object) -> Any: ...
    @overload
    def step(  # type: ignore[overload-overlap]
        self, name: str, function: Callable[[], Awaitable[JsonT]]
    ) -> Coroutine[Any, Any, JsonT]: ...
    @overload
    def step(  # type: ignore[overload-overlap]
        self, name: str, function: Callable[[], Awaitable[object]]
    ) -> Coroutine[Any, Any, JsonValue]: ...
    @overload
    def step(self, name: str, function: Callable[[], JsonT]) -> JsonT: ...
    @overload
    def step(self, name: str, function: Callable[[], object]) -> JsonValue: ...
    def step(self, name: str, function: Callable[[], Any], *, result_type: Any = None) -> Any:
        """Run `function` once for this event, save its result on the server, and return it.

        A later run of the handler gets the saved result without calling the function, also after a
        crash, a retry, a question or a redrive. A crash before the save repeats the step.

        >>> draft = delivery.step("draft", lambda: model.write(delivery.payload))
        >>> plan = await delivery.step("plan", make_plan_async, result_type=Plan)

        In async code, await the call. Anywhere else, such as in a thread, it blocks. If the SDK
        refuses a step, that decides the run's outcome, even if the handler catches the exception.

        Args:
            name: From 1 to 100 characters, and unique in a run. An event can have 1,000 steps.
            function: Takes no arguments. In async code, it may be async or return a coroutine. If
                it raises an exception, the name can be used again. If the handler goes on after that
                exception, later runs get a copy of it from the same call.
            result_type: A type that Pydantic 2 validates the result as, before it is saved.

        Returns:
            The result as a `result_type`. Without one, it is plain JSON, also in the first run. For
            example, a dataclass becomes a dict.

        Raises:
            TypeError: An argument has the wrong type, or blocking code passed an async function.
            ValueError: The name is invalid or already used. Or the new result is not a valid
                `result_type`, which counts as an exception of the function.
            Stopped: The handler should stop, so the function was not called, or the lease was lost.
            Reject: The result cannot be saved or no longer fits, the event has reached a limit, or
                this run has not read a refusal.
            Release: A `Receiver` hands the event back, to continue in a new request.
            Outage: A `Receiver` lacks the agent's credentials, or cannot reach the server.

        """
        return self._get_job().steps.run(name, function, result_type)

    def ask(self, name: str, to: str, payload: object, **fields: Unpack[PublishOptions]) -> Answer:
        """Ask a person or an agent once for this event, and return the answer.

        Until there is an answer, the run ends here, and the event waits on the server without a
        lease or an attempt. The handler then starts again, and every later run gets the same answer.

        >>> review = delivery.ask("review", "approvals", {"text": "Send this?", "proposal": draft})
        >>> if review.decision in ("accept", "edit"):
        ...     delivery.step("send", lambda: send(review.value))

        In async code, await the call. It also works inside a step's function.

        Args:
            name: From 1 to 100 characters, and unique in a run. An event can ask 100 questions.
            to: The name or ID of a question inbox or an agent.
            payload: A JSON object, dataclass or Pydantic model. Like `to`, it must be the same in
                every run, so compute it in a step.
            **fields: Other fields of a `Publication`, except `ordering_key` and `idempotency_key`. By
                default, the question is in the event's project and expires after seven days.

        Raises:
            AskFailed: The question is quarantined, cancelled, expired or erased. Unless the handler
                catches this, the event moves to quarantine.
            Waiting: There is no answer yet. The event waits even if the handler catches this.
            Reject: An earlier run has asked something else under this name, or this run has not
                read a refusal.
            TypeError: An argument has the wrong type.
            ValueError: The name is invalid or already used.

        """
        answer: Answer = self._get_job().questions.ask(name, to, payload, fields)
        return answer

    def _get_job(self) -> Job:
        with self._lock:
            if self._job is None:
                if self._has_ended or self._step_store is None:
                    raise Stopped(str(self.stop_reason or StopReason.LEASE_LOST))
                self._job = Job(cast("RunningDelivery", self), self._step_store)
                if self.stop_reason is not None:
                    self._job.calls.stop(self.stop_reason)
            return self._job

    def _store_progress(self, progress: Mapping[str, Any]) -> None:
        self.progress = progress


def current_delivery() -> Delivery:
    """Return the running handler's delivery, for code that does not get it, such as an agent's tool.

    >>> facts = await current_delivery().ask("facts", "researcher", {"text": question})

    Raises:
        RuntimeError: No handler runs, or this thread does not have the handler's context variables.

    """
    if (delivery := find_current_delivery()) is None:
        raise RuntimeError(
            "current_delivery() works only while a handler runs. In a unit test, use run_handler."
            " In a thread of your own, use asyncio.to_thread or contextvars.copy_context().run."
        )
    return delivery


def find_current_delivery() -> RunningDelivery | None:
    context = current_handler.get()
    return cast("RunningDelivery | None", context and context.delivery)


class RunningDelivery(Delivery):
    """A delivery with the state of its run, which only the SDK uses."""

    def __init__(
        self, event: ClaimedEvent, *, monotonic: Callable[[], float] = elapsed_seconds
    ) -> None:
        super().__init__(event)
        self.unsent_progress: Mapping[str, Any] | None = None
        self.sent_run: RunReport | None = None
        self.context: HandlerContext | None = None  # `HandlerRun` sets it.
        self.must_read_answers = True  # Whether a refusal must be read with `ask`.
        self.has_blocked = False  # The lease ran out while the handler blocked the event loop.
        claims_without_progress = event.claim_generation - event.saved_generation
        self.earlier_releases = max(0, claims_without_progress - event.attempts)
        self._monotonic = monotonic
        self._deadline = monotonic() + event.lease_remaining_ms / 1000
        self._listeners: list[Callable[[StopReason], object]] = []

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
    def step_store(self) -> StepStore | None:
        """Where `step` saves its results."""
        return self._step_store

    @step_store.setter
    def step_store(self, store: StepStore) -> None:
        self._step_store = store

    @property
    def waits_for_steps(self) -> bool:
        """Whether the handler's steps only wait for the server."""
        return self._job is not None and self._job.steps.is_waiting

    @property
    def has_new_failure(self) -> bool:
        """Whether a step's function has failed in this run."""
        return self._job is not None and self._job.state.failures.has_new

    @property
    def job(self) -> Job:
        """The run's steps and questions."""
        return self._get_job()

    @property
    def started_job(self) -> Job | None:
        """`job`, or None if nothing has needed it."""
        return self._job

    @property
    def interruption(self) -> BaseException | None:
        """The exception with which the SDK has interrupted the run, or None."""
        return self._job.calls.cause if self._job else None

    def end(self) -> Job | None:
        """Return `started_job` for the last time, because the handler has ended."""
        with self._lock:
            self._has_ended = True
            return self._job

    def record_step(self, renewed: RenewResult, run: RunReport | None) -> None:
        """Apply the response to a step that was sent with `run`. It can forgive earlier failures."""
        self.sent_run, self.earlier_releases = run or self.sent_run, 0
        attempts, limit = renewed.attempts, renewed.max_attempts
        if attempts and (attempts, limit) != (self.event.attempts, self.event.max_attempts):
            self.event = replace(self.event, attempts=attempts, max_attempts=limit)

    def on_stop(self, listener: Callable[[StopReason], object]) -> None:
        """Call `listener` once when the handler should stop, or now if it already should."""
        with self._lock:
            if self.stop_reason is None:
                self._listeners.append(listener)
                return
            reason = self.stop_reason
        listener(reason)

    def stop(self, reason: StopReason) -> None:
        """Tell the handler to stop. Only a lost lease replaces an earlier reason."""
        with self._lock:
            if self.stop_reason is not None and reason is not StopReason.LEASE_LOST:
                return
            self.stop_reason = reason
            listeners, self._listeners = self._listeners, []
        if self._stop_event is not None:
            self._stop_event.set()
        if self._job is not None:
            self._job.calls.stop(reason)
        for listener in listeners:
            listener(reason)

    def extend(self, deadline: float) -> None:
        """Set the end of the lease, in seconds on the monotonic clock."""
        self._deadline = deadline
