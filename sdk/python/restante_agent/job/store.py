"""The I/O of a run. A store works in the background, so that a cancellation discards no result."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping
from concurrent.futures import Future
from typing import Any, Protocol

import anyio

from restante_agent import errors
from restante_agent._internal.event_loops import wait_until_done
from restante_agent.job.calls import Calls
from restante_agent.types import SavedAnswer, Step, StopReason
from restante_agent.types.outcomes import Waiting

Work = Callable[[], Coroutine[Any, Any, None]]


class StepStore(Protocol):
    """Saves the steps of deliveries, for a worker, a receiver or a unit test.

    Attributes:
        is_test: Whether it is a unit test's, which has no redrive. A test can give answers without
            the steps before their questions, so its calls cannot wait for an answer to be read.

    """

    is_test: bool = False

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
        """Return how long to wait for a step or a branch that may never end."""

    def start(self, work: Work) -> None:
        """Run work that calls `prepare` or `save` in the background. Any thread may call this."""


class Background:
    """The work that one run has given to its store. Each error of that work interrupts the run."""

    def __init__(self, store: StepStore, calls: Calls) -> None:
        self._store, self._calls = store, calls
        self.pending: set[Future[None]] = set()

    async def run(self, work: Callable[[], Awaitable[None]], *, is_async: bool) -> None:
        """Run `work` in the store, and wait for it. A cancellation ends only the wait."""
        await self.wait_for(self.start(work), is_async=is_async)

    def start(self, work: Callable[[], Awaitable[None]]) -> Future[None]:
        """Run `work` in the store."""
        future: Future[None] = Future()

        async def run_work() -> None:
            failure: BaseException | None = errors.Stopped(StopReason.SHUTDOWN)  # if cancelled
            try:
                await work()
                failure = None
            except (Exception, errors.HandlerExit) as error:  # noqa: BLE001 - the handler gets it
                failure = error
            finally:
                self._end(future, failure)

        self.pending.add(future)
        try:
            self._store.start(run_work)
        except Exception as error:  # noqa: BLE001 - for example, the process has too many threads
            self._end(future, error)
        return future

    async def wait_for(self, future: Future[None], *, is_async: bool) -> None:
        """Wait for work that has started."""
        await wait_until_done(future, is_async=is_async)
        if (failure := future.exception()) is not None:
            await self._calls.interrupt(failure, is_async=is_async)

    async def wait(self, *, is_async: bool) -> None:
        """Wait until each finished step is saved or cannot be, even during a cancellation."""
        for future in self.pending.copy():
            if is_async:
                with anyio.CancelScope(shield=True):
                    await wait_until_done(future, is_async=True)
            else:
                await wait_until_done(future, is_async=False)

    def _end(self, future: Future[None], failure: BaseException | None) -> None:
        self.pending.discard(future)
        future.set_result(None) if failure is None else future.set_exception(failure)
