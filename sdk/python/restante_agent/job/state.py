"""What the steps and the questions of one run share."""

from __future__ import annotations

import re
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Protocol

from restante_agent import errors
from restante_agent._internal.event_loops import is_in_task, wait_until_done
from restante_agent._internal.handler_context import HandlerContext
from restante_agent.client import run_blocking
from restante_agent.job.calls import Call, Calls
from restante_agent.job.failures import Failures
from restante_agent.job.held_results import HeldResults
from restante_agent.job.save_queue import SaveQueue
from restante_agent.job.step_results import describe_changed_error
from restante_agent.job.store import StepStore
from restante_agent.job.unawaited_calls import UnawaitedCalls
from restante_agent.job.unread_answers import UnreadAnswers
from restante_agent.types import ClaimedEvent, Step, StopReason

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
    """The part of a delivery that its steps and questions use."""

    event: ClaimedEvent
    stop_reason: StopReason | None
    context: HandlerContext | None


class RunState:
    """The calls, failures and answers of one run.

    Attributes:
        new_results: The results that this run has saved, by name.
        held: The results that are not saved yet, by the step in whose function they were held.

    """

    def __init__(self, delivery: StepDelivery, store: StepStore) -> None:
        self.delivery, self.store = delivery, store
        self.get_grace_seconds = partial(store.get_grace_seconds, delivery)
        self.calls = Calls(self.get_grace_seconds)
        self.saves = SaveQueue(delivery, self.calls)
        self.preparing: Future[None] | None = None
        self.unawaited = UnawaitedCalls(self.calls)
        self.unread = UnreadAnswers(delivery, store, self.calls)
        self.failures = Failures(delivery.event, self.unread.read)
        self.new_results = self.saves.results
        self.held: dict[Call | None, list[HeldResults]] = {}
        self.used_names: set[tuple[str, str]] = set()
        self._saving_failures: Future[None] | None = None

    def start(
        self, text: str, work: Callable[..., Coroutine[Any, Any, Any]], *, is_question: bool = False
    ) -> Any:
        """Return the result of a call, or in an async task a coroutine that returns it."""
        if not is_in_task():
            return run_blocking(work(is_async=False))
        return self.unawaited.track(text, work(is_async=True), is_question=is_question)

    async def begin(self, kind: str, name: str, *, is_async: bool) -> None:
        """Admit the call of a step or a question, and reserve its name."""
        await self.calls.raise_if_interrupted(is_async=is_async)
        self.calls.raise_if_ended()
        with self.refusing(), self.calls.lock:
            if (kind, name) in self.used_names:
                raise NameReusedError(kind, name)
            self.used_names.add((kind, name))
            self.calls.add_name(kind, name)
            self.failures.note_call(name, self.calls.list_enclosing())
            self.unread.call_count += 1
        self.calls.notify()

    async def check_copies(self, *, is_async: bool) -> None:
        """Interrupt a run that is about to act on another path than that of an error's original."""

        def find_strayed() -> tuple[str, str] | None:
            with self.calls.lock:
                return self.failures.find_strayed()

        if find_strayed() is None:
            return
        with self.calls.holding():  # The branch that has got the copy may still be on its way.
            seconds = self.get_grace_seconds()
            await self.calls.wait_until(lambda: not find_strayed(), seconds, is_async=is_async)
        if strayed := find_strayed():
            self.calls.raise_if_stopped()
            await self.calls.interrupt(describe_changed_error(*strayed), is_async=is_async)

    @contextmanager
    def refusing(self) -> Iterator[None]:
        """Interrupt the run if the block finds a mistake in the handler's call."""
        try:
            yield
        except Exception as error:
            self.calls.record(error)
            raise

    def hold(self, is_needed: Callable[[], bool]) -> HeldResults:
        """Return a place for results that the next new call in the caller's step saves."""
        held = HeldResults(is_needed)
        with self.calls.lock:
            self.held.setdefault(self.calls.current_step, []).append(held)
        return held

    async def release(self, held: HeldResults) -> None:
        """Save the results of a run that has ended well."""
        if self.calls.has_ended:  # `Job.finish` saves them.
            return
        await self.wait_for(self.save_held(held), is_async=True)
        with self.calls.lock, suppress(ValueError):
            self.held.get(self.calls.current_step, []).remove(held)

    async def save_needed(self, own: HeldResults | None = None, *, is_async: bool) -> None:
        """Save the results that a new call rests on, unless it joins them because they are its `own`."""
        for step in (*self.calls.list_enclosing(), None) if self.held else ():
            for held in self.held.get(step, []).copy():
                if held is own:
                    await self.wait_for(held.saving, is_async=is_async)
                elif held.is_needed():
                    await self.wait_for(self.save_held(held), is_async=is_async)

    def save_held(self, held: HeldResults) -> Future[None] | None:
        """Start to save held results. Return the latest save of any of them."""
        with self.calls.lock:
            while held.steps:
                held.saving = self._add_result(held.steps.pop(0))
        self._start_saving()
        return held.saving

    def save_result(self, step: Step) -> Future[None]:
        """Start to save a step's result."""
        with self.calls.lock:
            saving = self._add_result(step)
        self._start_saving()
        return saving

    def save_failures(self, *, has_ended: bool = False) -> Future[None] | None:
        """Start to save the next row of failures, if there is one. Return the latest row's save."""
        with self.calls.lock:
            self._add_failures(has_ended=has_ended)
        self._start_saving()
        return self._saving_failures

    def has_unsaved_failures(self, before: str | None = None) -> bool:
        """Return whether `save_failures` has work that is due, perhaps `before` a step's start."""
        with self.calls.lock:
            is_saving = self._saving_failures is not None and not self._saving_failures.done()
            return is_saving or self.failures.is_unsaved(before)

    def prepare(self) -> Future[None]:
        """Let the store get ready for a step, in the background. Parallel steps share that work."""
        with self.calls.lock:
            if self.preparing is not None and not self.preparing.done():
                return self.preparing
            done = self.preparing = Future[None]()

        async def prepare() -> None:
            failure: BaseException | None = errors.Stopped(StopReason.SHUTDOWN)  # if cancelled
            try:
                await self.store.prepare(self.delivery)
                failure = None
            except (Exception, errors.HandlerExit) as error:  # noqa: BLE001 - the handler gets it
                failure = error
            finally:
                done.set_result(None) if failure is None else done.set_exception(failure)

        try:
            self.store.start(prepare)
        except RuntimeError as error:  # For example, the process has too many threads.
            done.set_exception(error)
        return done

    async def wait_for(self, work: Future[None] | None, *, is_async: bool) -> None:
        """Wait for the store. Its error interrupts the run, and a cancellation ends only the wait."""
        if work is not None:
            await wait_until_done(work, is_async=is_async)
            if (failure := work.exception()) is not None:
                await self.calls.interrupt(failure, is_async=is_async)

    def _add_result(self, step: Step) -> Future[None]:
        self._add_failures()  # The result may belong to their fallback.
        return self.saves.add(step)

    def _add_failures(self, *, has_ended: bool = False) -> None:
        if row := self.failures.take_row(has_ended=has_ended):
            self._saving_failures = self.saves.add(row)

    def _start_saving(self) -> None:
        if self.saves.needs_store():
            try:
                self.store.start_saving(self.saves)
            except RuntimeError as error:  # For example, the process has too many threads.
                self.saves.finish(error)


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
