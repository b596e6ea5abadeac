"""The I/O of a run. A store works in the background, so that a cancellation discards no result."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import Any, Protocol

from restante_agent import errors
from restante_agent.job.save_queue import SaveQueue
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

    def start_saving(self, queue: SaveQueue) -> None:
        """Save a queue's steps in the background, until it is empty. Any thread may call this."""

    def find_answer(self, delivery: Any, asked: Waiting) -> SavedAnswer | None:
        """Return the answer that is saved under a question's name."""
        answers: Mapping[str, SavedAnswer] = delivery.event.answers or {}
        return answers.get(asked.name or "")

    def stop_if_shutting_down(self, delivery: Any) -> None:
        """Stop a handler between two steps if a shutdown could cut off the next one."""

    def get_grace_seconds(self, delivery: Any) -> float:
        """Return how long to wait for a step or a branch that may never end."""

    def start(self, work: Work) -> None:
        """Run work that calls `prepare` in the background. Any thread may call this."""


async def save_all(queue: SaveQueue, save: Callable[[Any, list[Step]], Awaitable[None]]) -> None:
    """Empty a queue with a function that raises one of `CONTENT_ERRORS`, or else a `HandlerExit`."""
    has_more = True
    while has_more:
        failure: BaseException | None = errors.Stopped(StopReason.SHUTDOWN)  # if it is cancelled
        try:
            await save(queue.delivery, queue.take())
            failure = None
        except (Exception, errors.HandlerExit) as error:  # noqa: BLE001 - the handler gets it
            failure = error
        finally:
            has_more = queue.finish(failure)


def describe_steps(steps: list[Step]) -> dict[str, Any]:
    """Return the argument of a renewal that saves these steps."""
    return {"step": steps[0]} if len(steps) == 1 else {"steps": steps}
