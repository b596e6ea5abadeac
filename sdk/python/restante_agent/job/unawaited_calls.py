"""Find the steps and questions that async code has forgotten to await, before the job acts."""

from __future__ import annotations

import inspect
from collections.abc import Coroutine, Generator
from types import CoroutineType
from typing import Any, NoReturn

import anyio.lowlevel

from restante_agent.job.calls import Call, Calls

_START_TURNS = 10
"""How many turns of the event loop a call gets to start in a task of its own."""
_Created = tuple[str, Coroutine[Any, Any, Any]]


class UnawaitedCalls:
    """The coroutines that `step` and `ask` have returned in one run, until they start."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls
        self._created: dict[Call | None, list[_Created]] = {}
        self._questions: list[_Created] = []
        self.dropped: list[str] = []  # Nothing refers to them any more.

    def track(
        self, text: str, coroutine: Coroutine[Any, Any, Any], *, is_question: bool
    ) -> Coroutine[Any, Any, Any]:
        """Return what the handler awaits for a call, whose source code is about `text`."""
        self._created.setdefault(self._calls.current_step, []).append((text, coroutine))
        if is_question:
            self._questions.append((text, coroutine))
        return _Awaitable(text, coroutine, self)

    def check_dropped(self) -> None:
        """Interrupt the run if a call can no longer be awaited."""
        if self.dropped:
            self.refuse(self.dropped[0])

    async def check_questions(self, *, is_async: bool) -> None:
        """Interrupt the run if a new step could act before a question that has not started."""
        self.check_dropped()
        for _ in range(_START_TURNS):
            unstarted = [created for created in self._questions if _is_new(created[1])]
            if not (unstarted and is_async and self._calls.cause is None):
                return
            await anyio.lowlevel.checkpoint()
        self._refuse_first(unstarted)

    async def check_returned(self, step: Call | None, *, is_async: bool) -> None:
        """Interrupt the run if a step's function or the handler has left a call that has not started."""
        if is_async and self._list_unstarted(step):
            await anyio.lowlevel.checkpoint()  # A new task starts now.
        unstarted = self._list_unstarted(step)
        self._created.pop(step, None)
        self._refuse_first(unstarted)
        self.check_dropped()

    def refuse(self, text: str) -> NoReturn:
        """Interrupt the run because of a call that was not awaited."""
        error = TypeError(
            f"{text} was never awaited, so it did not run. In async code, write await {text}."
        )
        self._calls.record(error)
        raise error

    def _refuse_first(self, unstarted: list[_Created]) -> None:
        for _, coroutine in unstarted:
            coroutine.close()
        if unstarted:
            self.refuse(unstarted[0][0])

    def _list_unstarted(self, step: Call | None) -> list[_Created]:
        return [created for created in self._created.get(step, ()) if _is_new(created[1])]


class _Awaitable(Coroutine[Any, Any, Any]):
    """A coroutine that reports its misuse."""

    def __init__(
        self, text: str, coroutine: Coroutine[Any, Any, Any], owner: UnawaitedCalls
    ) -> None:
        self._text, self._coroutine, self._owner = text, coroutine, owner

    @property  # type: ignore[misc]
    def __class__(self) -> type:  # Libraries await only what passes `inspect.iscoroutine`.
        return CoroutineType

    def __await__(self) -> Generator[Any, Any, Any]:
        return (yield from self._coroutine.__await__())

    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()

    def __bool__(self) -> bool:
        if _is_new(self._coroutine):
            self._refuse()
        return True

    def __getattr__(self, name: str) -> Any:
        if name in ("decision", "value", "answered_by"):
            self._refuse()
        return getattr(self._coroutine, name)

    def __del__(self) -> None:
        if _is_new(self._coroutine):
            self._owner.dropped.append(self._text)
            self._coroutine.close()

    def _refuse(self) -> NoReturn:
        self._coroutine.close()
        self._owner.refuse(self._text)


def _is_new(coroutine: Coroutine[Any, Any, Any]) -> bool:
    return inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED
