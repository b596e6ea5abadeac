"""The steps and questions of one run of a handler, which `Delivery.step` and `Delivery.ask` describe.

`Steps` has the rules, and a `StepStore` does the I/O for a worker, a receiver or a unit test. The
store works in the background, so that cancelling a handler does not discard a finished result.
Every refusal interrupts the run (see `interruptions`).
"""

from __future__ import annotations

import inspect
import re
from collections import ChainMap
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from threading import Lock
from typing import Any, NoReturn, Protocol

import anyio

from restante_agent import _json, errors
from restante_agent._internal.checks import is_async_function
from restante_agent._internal.event_loops import is_cancelling, is_in_task, wait_until_done
from restante_agent.client import run_blocking
from restante_agent.job import questions
from restante_agent.job.failures import CaughtErrors
from restante_agent.job.interruptions import Interruptions, RunningStep
from restante_agent.job.step_results import (
    MAX_STEPS,
    ResultFormat,
    describe_refusal,
    describe_step_limit,
)
from restante_agent.types import Answer, ClaimedEvent, SavedAnswer, Step, StopReason
from restante_agent.types.outcomes import Action, Waiting
from restante_agent.types.publishing import QUESTION_TYPE, build_publication

Job = Callable[[], Coroutine[Any, Any, None]]

MAX_NAME_LENGTH = 100
_SURROGATE = re.compile(r"[\ud800-\udfff]")


class NameReusedError(ValueError):
    """A run has used a name twice. A retry could hide that, so the event moves to quarantine."""

    def __init__(self, kind: str, name: str) -> None:
        super().__init__(
            f"The {kind} name {name!r} is already used in this run. Give each {kind} its own name. In"
            f' a loop, add the item\'s ID, as in f"mail-{{mail.id}}". An index is safe only if the'
            " list comes from a step."
        )


class StepDelivery(Protocol):
    """The part of a `Delivery` that its steps use."""

    event: ClaimedEvent
    stop_reason: StopReason | None

    def raise_if_stopped(self) -> None: ...


class StepStore(Protocol):
    """Saves the steps of deliveries."""

    def is_ready(self, delivery: Any) -> bool:
        """Return whether a step may start without a call of `prepare`."""

    async def prepare(self, delivery: Any) -> None:
        """Wait until a step may start or the handler should stop, or raise a `HandlerExit`."""

    async def save(self, delivery: Any, step: Step) -> None:
        """Save a step. Raises one of `CONTENT_ERRORS` if it is refused, or else a `HandlerExit`."""

    def find_answer(self, delivery: Any, asked: Waiting) -> SavedAnswer | None:
        """Return the answer that is saved under a question's name."""
        answers: Mapping[str, SavedAnswer] = delivery.event.answers or {}
        return answers.get(asked.name or "")

    def stop_if_shutting_down(self, delivery: Any) -> None:
        """Stop a handler between two steps if a shutdown could cut off the next one."""

    def get_grace_seconds(self, delivery: Any) -> float:
        """Return how long to wait for a step that may never end."""

    def start(self, job: Job) -> None:
        """Run a job that calls `prepare` or `save` in the background. Any thread may call this."""


class Steps:
    """The steps and questions that one run has started, read or saved."""

    def __init__(self, delivery: StepDelivery, store: StepStore) -> None:
        self._delivery, self._store, self._lock = delivery, store, Lock()
        self.interruptions = Interruptions(partial(store.get_grace_seconds, delivery))
        self._used: set[tuple[str, str]] = set()
        self._counted = set(delivery.event.steps or ())  # The steps that are saved or running.
        self._caught = CaughtErrors(delivery.event.steps or {})
        self._running_functions = 0
        self._new_results: dict[str, Any] = {}
        self._redriven_question: Waiting | None = None
        self._pending: set[Future[None]] = set()
        self._coroutines: list[tuple[str, Coroutine[Any, Any, Any]]] = []

    @property
    def is_waiting(self) -> bool:
        """Whether the steps only wait for the server, and so do no work that needs a lease."""
        with self._lock:
            return bool(self._pending) and not self._running_functions

    @property
    def question_to_repeat(self) -> Waiting | None:
        """The question to ask again instead of rejecting a redriven event for the same cause."""
        return None if self._new_results else self._redriven_question

    def run(self, name: str, function: Callable[[], Any], result_type: Any) -> Any:
        """Return the step's result, or in an async task a coroutine that returns it."""
        with self._refusing():
            check_name("step", name)
            if not callable(function):
                raise TypeError(
                    f"The step {name!r} needs a function, but got a value of type"
                    f" {type(function).__name__}. Write delivery.step({name!r}, lambda: ...)."
                )
            if is_async_function(function) and not is_in_task():
                _refuse_async_function(name)
            form = ResultFormat(name, result_type)
        return self._start(
            f"delivery.step({name!r}, ...)", partial(self._run, name, function, form)
        )

    def ask(self, name: str, to: str, payload: object, fields: Mapping[str, Any]) -> Any:
        """Return the question's answer, or in an async task a coroutine that returns it."""
        with self._refusing():
            check_name("question", name)
            if not isinstance(to, str):
                raise TypeError(
                    f"The question {name!r} needs the name or ID of one recipient, not a value of type"
                    f' {type(to).__name__}. Write delivery.ask({name!r}, "approvals", {{"text": ...}}).'
                )
            asked = Waiting(build_publication(to, payload, fields, QUESTION_TYPE), name)
            _json.dumps(asked.question.as_json())
        return self._start(f"delivery.ask({name!r}, ...)", partial(self._ask, asked))

    def check_awaited(self) -> None:
        """Raise TypeError if the handler has created a step or a question that never started."""
        forgotten = [
            (call, coroutine)
            for call, coroutine in self._coroutines
            if inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED
        ]
        for _, coroutine in forgotten:
            coroutine.close()
        if forgotten:
            call = forgotten[0][0]
            raise TypeError(
                f"{call} was never awaited, so it did not run. In async code, write await {call}."
            )

    async def finish(self, uncaught: Collection[object], *, is_async: bool) -> None:
        """Give the steps that the handler has left behind time to end, and wait for their saves.

        For example, `asyncio.gather` leaves the other steps running when one of them fails.
        `uncaught` has the exception that has ended the handler, and its causes.
        """
        try:
            await self.interruptions.wait_for_steps(is_async=is_async)
            answers = (self._delivery.event.answers or {}).values()
            if uncaught and (step := self._caught.forget(uncaught, answers)):
                with suppress(errors.HandlerExit):  # The next run then tries this again.
                    await self._run_in_store(partial(self._save, step), is_async=is_async)
        finally:
            await self._wait_for_saves(is_async=is_async)

    def _start(self, call: str, work: Callable[..., Coroutine[Any, Any, Any]]) -> Any:
        if not is_in_task():
            return run_blocking(work(is_async=False))
        coroutine = work(is_async=True)
        self._coroutines.append((call, coroutine))
        return coroutine

    @contextmanager
    def _refusing(self) -> Iterator[None]:
        """Interrupt the run if the block finds a mistake in the handler's call."""
        try:
            yield
        except Exception as error:
            self.interruptions.record(error)
            raise

    async def _ask(self, asked: Waiting, *, is_async: bool) -> Answer:
        await self.interruptions.raise_if_interrupted(is_async=is_async)
        name = asked.name or ""
        self._use_name("question", name)
        if step := self.interruptions.current_step:
            asked.step = step.name
        if (saved := self._store.find_answer(self._delivery, asked)) is None:
            reason = self._delivery.stop_reason
            if reason is None and self.interruptions.cause is None:
                self.interruptions.record(asked)
                await self._keep_caught_errors(is_async=is_async)
            refusal = asked if reason is None else errors.Stopped(str(reason))
            await self.interruptions.interrupt(refusal, is_async=is_async)
        if mismatch := questions.find_mismatch(asked, saved):
            may_repeat = saved.redriven and not self._new_results
            await self.interruptions.interrupt(asked if may_repeat else mismatch, is_async=is_async)
        try:
            return questions.read_answer(name, saved)
        except errors.AskFailed:
            self._redriven_question = asked if saved.redriven else self._redriven_question
            raise

    async def _keep_caught_errors(self, *, is_async: bool) -> None:
        with self._lock:
            step = self._caught.keep(self._get_saved())
        if step is not None:
            with self.interruptions.running(step["name"]):  # Other questions wait for it.
                save = self._run_in_store(partial(self._save, step), is_async=is_async)
                await self._interrupt_on_exit(save, is_async=is_async)

    async def _run(
        self, name: str, function: Callable[[], Any], form: ResultFormat, *, is_async: bool
    ) -> Any:
        await self.interruptions.raise_if_interrupted(is_async=is_async)
        self._use_name("step", name)
        with self.interruptions.running(name) as step:
            try:
                return await self._run_step(step, function, form, is_async=is_async)
            except BaseException as error:
                reason = self._delivery.stop_reason
                if reason and not isinstance(
                    error, Exception | Action
                ):  # The stop has cancelled it.
                    self.interruptions.record(errors.Stopped(str(reason)))
                raise

    async def _run_step(
        self, step: RunningStep, function: Callable[[], Any], form: ResultFormat, *, is_async: bool
    ) -> Any:
        name, guard = step.name, partial(self._interrupt_on_exit, is_async=is_async)
        result = None
        try:
            self._caught.raise_saved(name)
            if name not in self._get_saved():
                await guard(self._prepare(name, is_async=is_async))
            if name not in self._get_saved():  # It can also arrive with a resumed lease.
                result = form.validate(await self._call(step, function, is_async=is_async))
        except BaseException as error:
            if isinstance(error, Exception):
                self._caught.record(name, error)
            self._free_names(step)
            raise
        return await guard(self._keep(name, result, form, is_async=is_async))

    async def _interrupt_on_exit(self, work: Awaitable[Any], *, is_async: bool) -> Any:
        """Await the SDK's own part of a step, in which every `HandlerExit` is an interruption."""
        try:
            return await work
        except errors.HandlerExit as refusal:
            await self.interruptions.interrupt(refusal, is_async=is_async)

    async def _prepare(self, name: str, *, is_async: bool) -> None:
        """Wait until a new step may start."""
        delivery = self._delivery
        with self._lock:
            if len(self._counted) >= MAX_STEPS:
                raise describe_step_limit(name)
            self._counted.add(name)
        if not self._running_functions:
            self._store.stop_if_shutting_down(delivery)
        while True:
            delivery.raise_if_stopped()
            if self._store.is_ready(delivery):
                return await self.interruptions.raise_if_interrupted(is_async=is_async)
            await self._run_in_store(partial(self._store.prepare, delivery), is_async=is_async)

    async def _call(self, step: RunningStep, function: Callable[[], Any], *, is_async: bool) -> Any:
        """Return the result of a step's function, unless that has caught an interruption."""
        with self._lock:
            self._running_functions += 1
        try:
            result = function()
            if inspect.isawaitable(result) and is_async:
                result = await result
                if is_cancelling():
                    self._delivery.raise_if_stopped()
        finally:
            with self._lock:
                self._running_functions -= 1
        if inspect.isawaitable(result) and not is_async:
            if inspect.iscoroutine(result):
                result.close()
            with self._refusing():
                _refuse_async_function(step.name)
        if step.is_interrupted and (cause := self.interruptions.cause):
            await self.interruptions.interrupt(cause, is_async=is_async)
        return result

    async def _keep(self, name: str, result: Any, form: ResultFormat, *, is_async: bool) -> Any:
        """Save a result unless the step has one. Return the saved result."""
        if name not in self._get_saved():
            save = partial(self._save, Step(name=name, result=form.dump(result)))
            await self._run_in_store(save, is_async=is_async)
        return form.load(self._get_saved()[name])

    async def _save(self, step: Step) -> None:
        try:
            await self._store.save(self._delivery, step)
        except errors.CONTENT_ERRORS as error:
            refusal = describe_refusal(step, error)
            self.interruptions.record(refusal)  # The handler may no longer wait for the step.
            raise refusal from error
        self._new_results[step["name"]] = step["result"]

    def _get_saved(self) -> Mapping[str, Any]:
        return ChainMap(self._delivery.event.steps or {}, self._new_results)  # type: ignore[arg-type]

    def _use_name(self, kind: str, name: str) -> None:
        with self._refusing(), self._lock:
            if (kind, name) in self._used:
                raise NameReusedError(kind, name)
            self._used.add((kind, name))
        if step := self.interruptions.current_step:
            step.names.append((kind, name))

    def _free_names(self, step: RunningStep) -> None:
        """Let the handler call a step again that has failed, with the calls in its function."""
        with self._lock:
            self._used -= {("step", step.name), *step.names}
            if step.name not in self._get_saved():
                self._counted.discard(step.name)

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
            with self._refusing():
                self._store.start(job)
        except Exception:  # For example, the process cannot start another thread.
            with self._lock:
                self._pending.discard(future)
            raise
        await wait_until_done(future, is_async=is_async)
        with self._refusing():
            future.result()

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


def check_name(kind: str, name: object) -> None:
    """Raise TypeError or ValueError unless the server accepts `name` for a step or a question."""
    if not isinstance(name, str):
        raise TypeError(
            f"A {kind}'s name must be a string, not {type(name).__name__}. It is the first argument."
        )
    if not 1 <= len(name) <= MAX_NAME_LENGTH:
        raise ValueError(
            f"A {kind}'s name must have 1 to {MAX_NAME_LENGTH} characters, but it has {len(name)}."
        )
    if _SURROGATE.search(name):
        raise ValueError(f"The {kind} name {name!r} has a lone surrogate. Use valid Unicode.")


def _refuse_async_function(name: str) -> NoReturn:
    raise TypeError(
        f"The function of the step {name!r} is async, but the step was called from blocking code."
        f" Await the step in an async handler, or write delivery.step({name!r}, lambda:"
        " asyncio.run(...))."
    )
