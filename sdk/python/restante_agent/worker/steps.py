"""The steps of one run of a handler, which `Delivery.step` describes.

`Steps` has the rules, and a `StepStore` does the I/O for a worker, a receiver or a unit test. The
store works in the background, so that cancelling a handler does not discard a finished result.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from concurrent.futures import Future
from functools import partial
from threading import Lock
from typing import Any, NoReturn, Protocol

import anyio

from restante_agent import _json, errors
from restante_agent._internal.checks import is_async_function
from restante_agent._internal.event_loops import is_in_task, wait_until_done
from restante_agent._internal.logs import log
from restante_agent.client import run_blocking
from restante_agent.types import ClaimedEvent, Step, StopReason
from restante_agent.types.outcomes import Action, Reject

Job = Callable[[], Coroutine[Any, Any, None]]

MAX_STEPS, MAX_NAME_LENGTH = 100, 100
DEFAULT_LIMIT_BYTES = 256 * 1024

_SURROGATE = re.compile(r"[\ud800-\udfff]")
_INVALID_TYPE = re.compile(r" has type (\w+), which JSON cannot represent;[^;]*$")
_STORE_ELSEWHERE = "Return less, or store the result elsewhere and return its URL."
_RETURN_JSON = (
    "Return dicts, lists, valid Unicode strings, finite numbers, dataclasses or Pydantic models, nested"
    f" at most {_json.MAX_DEPTH} levels deep. The agent's log has the details."
)


class StepDelivery(Protocol):
    """The part of a `Delivery` that its steps use."""

    event: ClaimedEvent

    def raise_if_stopped(self) -> None: ...


class StepStore(Protocol):
    """Saves the steps of deliveries."""

    def is_ready(self, delivery: Any) -> bool:
        """Return whether a step may start without a call of `prepare`."""

    async def prepare(self, delivery: Any) -> None:
        """Wait until a step may start, or until the handler should stop."""

    async def save(self, delivery: Any, step: Step) -> None:
        """Save a step. Raises one of `CONTENT_ERRORS` if it is refused, or else a `HandlerExit`."""

    def stop_if_shutting_down(self, delivery: Any) -> None:
        """Stop a handler between two steps if a shutdown could cut off the next one."""

    def get_grace_seconds(self, delivery: Any) -> float:
        """Return how long a step may go on after its handler has ended."""

    def start(self, job: Job) -> None:
        """Run a job that calls `prepare` or `save` in the background. Any thread may call this."""


class Steps:
    """The steps that one run has started, read or saved.

    Attributes:
        rejection: Set once a result could not be saved.

    """

    def __init__(self, delivery: StepDelivery, store: StepStore) -> None:
        self._delivery, self._store, self._lock = delivery, store, Lock()
        self._used: set[str] = set()
        self._unfinished = self._running_functions = 0
        self._all_ended: Future[None] | None = None
        self._pending: set[Future[None]] = set()
        self._coroutines: list[tuple[str, Coroutine[Any, Any, Any]]] = []
        self.rejection: Reject | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether the steps only wait for the server, and so do no work that needs a lease."""
        with self._lock:
            return bool(self._pending) and not self._running_functions

    def run(self, name: str, function: Callable[[], Any]) -> Any:
        """Return the step's result, or in an async task a coroutine that returns it."""
        check_name(name)
        if not callable(function):
            raise TypeError(
                f"The step {name!r} needs a function, but got a value of type"
                f" {type(function).__name__}. Write delivery.step({name!r}, lambda: ...)."
            )
        if not is_in_task():
            if is_async_function(function):
                _refuse_async_function(name)
            return run_blocking(self._run(name, function, is_async=False))
        coroutine = self._run(name, function, is_async=True)
        self._coroutines.append((name, coroutine))
        return coroutine

    def check_awaited(self) -> None:
        """Raise TypeError if the handler has created a step that never started."""
        forgotten = [
            (name, coroutine)
            for name, coroutine in self._coroutines
            if inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED
        ]
        for _, coroutine in forgotten:
            coroutine.close()
        if forgotten:
            name = forgotten[0][0]
            raise TypeError(
                f"The step {name!r} was never awaited, so it did not run. In async code, write"
                f" await delivery.step({name!r}, ...)."
            )

    async def finish(
        self, on_stop: Callable[[Callable[[Any], None]], None], *, is_async: bool
    ) -> None:
        """Give the steps that the handler has left behind time to end, and wait for their saves.

        For example, `asyncio.gather` leaves the other steps running when one of them fails.
        `on_stop` registers a listener, so that a stop ends the wait for them.
        """
        with self._lock:
            all_ended = self._all_ended = Future() if self._unfinished else None
        try:
            if all_ended is not None:
                on_stop(lambda _: self._stop_waiting())
                seconds = self._store.get_grace_seconds(self._delivery)
                await wait_until_done(all_ended, is_async=is_async, timeout_seconds=seconds)
        finally:
            await self._wait_for_saves(is_async=is_async)

    def _stop_waiting(self) -> None:
        """Let `finish` wait for no further function."""
        with self._lock:
            all_ended, self._all_ended = self._all_ended, None
        if all_ended is not None:
            all_ended.set_result(None)

    async def _wait_for_saves(self, *, is_async: bool) -> None:
        """Wait until each finished step is saved or cannot be, even during a cancellation."""
        with self._lock:
            pending = list(self._pending)
        for future in pending:
            if is_async:
                with anyio.CancelScope(shield=True):
                    await wait_until_done(future, is_async=True)
            else:
                await wait_until_done(future, is_async=False)

    async def _run(self, name: str, function: Callable[[], Any], *, is_async: bool) -> Any:
        self._reserve(name)
        try:
            return await self._run_reserved(name, function, is_async=is_async)
        finally:
            with self._lock:
                self._unfinished -= 1
                was_last = not self._unfinished
            if was_last:
                self._stop_waiting()

    async def _run_reserved(self, name: str, function: Callable[[], Any], *, is_async: bool) -> Any:
        try:
            if name not in self._get_saved():
                await self._wait_for_lease(is_async=is_async)
            if name in self._get_saved():  # It can also arrive with a resumed lease.
                return _copy(self._get_saved()[name])
            result = await self._call(name, function, is_async=is_async)
        except BaseException:
            with self._lock:
                self._used.remove(name)
            raise
        step = Step(name=name, result=self._convert(name, result))
        await self._run_in_store(partial(self._save, step), is_async=is_async)
        return _copy(self._get_saved().get(name, step["result"]))

    def _get_saved(self) -> Mapping[str, Any]:
        return self._delivery.event.steps or {}

    def _reserve(self, name: str) -> None:
        with self._lock:
            if name in self._used:
                raise ValueError(
                    f"The step name {name!r} is already used in this run. Give each step its own"
                    ' name. In a loop, add the loop\'s index, as in f"page-{index}".'
                )
            saved = self._get_saved()
            if name not in saved and len(self._used.union(saved)) >= MAX_STEPS:
                raise ValueError(
                    f"The step {name!r} cannot start, because an event can have at most {MAX_STEPS}"
                    " steps. Do more work in each step, or split the work into several events."
                )
            self._used.add(name)
            self._unfinished += 1

    async def _wait_for_lease(self, *, is_async: bool) -> None:
        delivery = self._delivery
        if not self._running_functions:
            self._store.stop_if_shutting_down(delivery)
        while True:
            delivery.raise_if_stopped()
            if self._store.is_ready(delivery):
                return
            await self._run_in_store(partial(self._store.prepare, delivery), is_async=is_async)

    async def _call(self, name: str, function: Callable[[], Any], *, is_async: bool) -> Any:
        with self._lock:
            self._running_functions += 1
        try:
            result = function()
            if not inspect.isawaitable(result):
                return result
            if is_async:
                return await result
            if inspect.iscoroutine(result):
                result.close()
            _refuse_async_function(name)
        finally:
            with self._lock:
                self._running_functions -= 1

    def _convert(self, name: str, result: Any) -> Any:
        if isinstance(result, Action):  # As a dict, it would complete the event if it is returned.
            raise self._reject(
                f"step_invalid: The step {name!r} returned {type(result).__name__}, which is an"
                " outcome and cannot be saved. Return it from the handler, outside the step."
            )
        try:
            return _json.to_json_value(result, "result")
        except ValueError as error:
            # The error names the result's keys, which the sender must not read.
            found = _INVALID_TYPE.search(str(error))
            detail = f", because it has a value of type {found[1]}" if found else ""
            reason = f"step_invalid: The result of the step {name!r} is not JSON{detail}."
            raise self._reject(f"{reason} {_RETURN_JSON}", error) from error

    async def _save(self, step: Step) -> None:
        try:
            await self._store.save(self._delivery, step)
        except errors.CONTENT_ERRORS as error:
            raise self._reject(_describe_refusal(step, error)) from error

    def _reject(self, reason: str, cause: Exception | None = None) -> Reject:
        event_id, detail = self._delivery.event.event_id, f" error={cause}" if cause else ""
        log.warning("A step cannot be saved event_id=%s reason=%s%s", event_id, reason, detail)
        self.rejection = self.rejection or Reject(reason)
        return Reject(reason)

    async def _run_in_store(self, work: Callable[[], Awaitable[None]], *, is_async: bool) -> None:
        future: Future[None] = Future()

        async def job() -> None:
            failure: BaseException | None = errors.Stopped(StopReason.SHUTDOWN)  # if cancelled
            try:
                await work()
                failure = None
            except (Exception, errors.HandlerExit) as error:  # noqa: BLE001 - the handler gets it
                failure = error
            finally:
                with self._lock:
                    self._pending.remove(future)
                future.set_result(None) if failure is None else future.set_exception(failure)

        with self._lock:
            self._pending.add(future)
        try:
            self._store.start(job)
        except Exception:  # For example, the process cannot start another thread.
            with self._lock:
                self._pending.discard(future)
            raise
        await wait_until_done(future, is_async=is_async)
        future.result()


class MemoryStepStore:
    """Keeps the steps of a delivery that has no server, within the server's default limit."""

    def __init__(self, saved: Mapping[str, Any]) -> None:
        self.saved, self._lock = dict(saved), Lock()

    def is_ready(self, delivery: StepDelivery) -> bool:
        return True

    async def prepare(self, delivery: StepDelivery) -> None:
        pass

    async def save(self, delivery: StepDelivery, step: Step) -> None:
        with self._lock:
            results = [*self.saved.values(), step["result"]]
            if sum(len(_json.dumps(result)) for result in results) > DEFAULT_LIMIT_BYTES:
                problem = {"pointer": "/step/result", "limit_bytes": DEFAULT_LIMIT_BYTES}
                raise errors.build_api_error(problem, status=413)
            self.saved[step["name"]] = step["result"]

    def stop_if_shutting_down(self, delivery: StepDelivery) -> None:
        pass

    def get_grace_seconds(self, delivery: StepDelivery) -> float:
        return 0

    def start(self, job: Job) -> None:
        run_blocking(job())


def check_name(name: object) -> None:
    """Raise TypeError or ValueError unless the server accepts `name` for a step."""
    if not isinstance(name, str):
        raise TypeError(
            f"A step's name must be a string, not {type(name).__name__}. Write"
            ' delivery.step("name", function).'
        )
    if not 1 <= len(name) <= MAX_NAME_LENGTH:
        raise ValueError(
            f"A step's name must have 1 to {MAX_NAME_LENGTH} characters, but it has {len(name)}."
        )
    if _SURROGATE.search(name):
        raise ValueError(f"The step name {name!r} has a lone surrogate. Use valid Unicode.")


def _refuse_async_function(name: str) -> NoReturn:
    raise TypeError(
        f"The function of the step {name!r} is async, but the step was called from blocking code."
        f" Await the step in an async handler, or write delivery.step({name!r}, lambda:"
        " asyncio.run(...))."
    )


def _describe_refusal(step: Step, error: errors.ApiError) -> str:
    """Return the reason for a rejection. It omits the server's text, which can quote the result."""
    name = step["name"]
    if isinstance(error, errors.PayloadTooLarge):
        size = len(_json.dumps(step["result"]))
        # Without a pointer, `limit_bytes` is the limit for the whole request.
        limit = error.member("limit_bytes") if error.member("pointer") else None
        cause = (
            "a proxy refuses a request of that size"
            if error.slug == errors.PROXY_LIMIT
            else "together with the event's earlier steps, it must fit into the server's payload limit"
            + (f" of {limit} bytes" if limit else " (256 KiB by default)")
        )
        return (
            f"step_too_large: The result of the step {name!r} has {size} bytes, but {cause}."
            f" {_STORE_ELSEWHERE}"
        )
    details = error.errors if isinstance(error, errors.ValidationFailed) else ()
    pointers = {item.get("pointer") for item in details}
    if "/step" in pointers:
        return (
            f"step_unsupported: The step {name!r} cannot be saved, because the server is older than"
            " this SDK. Upgrade the server, and then redrive the event."
        )
    if "/step/name" in pointers:
        return (
            f"step_invalid: The step {name!r} cannot be saved, because an event can have at most"
            f" {MAX_STEPS} steps. Do more work in each step."
        )
    return (
        f"step_invalid: The server refused the result of the step {name!r}. Return JSON with less"
        " nesting and smaller numbers, or store the result elsewhere and return its URL."
    )


def _copy(value: Any) -> Any:
    return _json.loads(_json.dumps(value))
