"""Results that are saved only once something rests on them.

A model's response can make its agent's run fail. If it were saved at once, every retry would get it
again. So it is held until a step or a question follows it, and is lost if the handler fails first.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from threading import Lock
from typing import Any

from restante_agent.job.store import Background
from restante_agent.types import Step


class HeldResults:
    """The unsaved results of one agent's run.

    Args:
        background: Saves them.
        save: Saves one of them.
        is_needed: Returns whether the caller's new step or question can rest on them.

    Attributes:
        results: The results by name, oldest first.
        has_failed: Whether the run has raised an error, which they may have caused.

    """

    def __init__(
        self,
        background: Background,
        save: Callable[[Step], Awaitable[None]],
        is_needed: Callable[[], bool],
    ) -> None:
        self._background, self._save, self.is_needed = background, save, is_needed
        self._lock = Lock()
        self._saving: Future[None] | None = None
        self.results: dict[str, Any] = {}
        self.has_failed = False

    def add(self, step: Step) -> None:
        """Hold a step's result."""
        with self._lock:
            self.results[step["name"]] = step["result"]

    def start_saving(self) -> None:
        """Save the results in the background."""

        async def save_in_order() -> None:
            for name, result in results.items():
                await self._save(Step(name=name, result=result))

        with self._lock:
            results, self.results = self.results, {}
            if results:
                self._saving = self._background.start(save_in_order)

    async def save(self, *, is_async: bool) -> None:
        """Return once all results are saved, also those that another call has started to save."""
        await self.wait(is_async=is_async)
        self.start_saving()
        await self.wait(is_async=is_async)

    async def wait(self, *, is_async: bool) -> None:
        """Wait for a save that has started."""
        if self._saving is not None:
            await self._background.wait_for(self._saving, is_async=is_async)
