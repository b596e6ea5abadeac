"""The second rule: no run gets past a refusal that it has not read.

Changed code, a flag or a race can make a later run miss a question. Until the run has read every
answer that could forbid something, it starts no step, asks nothing new and cannot complete. Such a
call waits, because another branch may be on its way to the question.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from restante_agent.job.calls import Calls
from restante_agent.job.store import StepStore
from restante_agent.types import SavedAnswer
from restante_agent.types.outcomes import Reject

_BRIEF_SECONDS = 1
"""How long to wait for a branch that only replays, where nothing else depends on that branch."""
_MAX_LEASES = 10
"""How long a call waits for a step that works on its way to the question."""


class UnreadAnswers:
    """The answers that a run has not read. A refusal inside a saved step holds up nothing.

    Attributes:
        read: The names of the answers that the run has read, in that order.
        waits: How many calls are waiting for an answer to be read.
        call_count: How many steps and questions the run has called.

    """

    def __init__(self, delivery: Any, store: StepStore, calls: Calls) -> None:
        self._delivery, self._store, self._calls = delivery, store, calls
        self._answers: Mapping[str, SavedAnswer] = delivery.event.answers or {}
        steps = delivery.event.steps or {}
        self._unread = dict.fromkeys(self._answers)
        self._inside: dict[str, list[str]] = {}
        for name, answer in self._answers.items():
            for step in _list_enclosing(answer):
                self._inside.setdefault(step, []).append(name)
        self._saved = {name for step in steps for name in self.list_inside(step)}
        refusals = (name for name, answer in self._answers.items() if _is_refusal(answer))
        self._refusals = set(refusals) - self._saved
        self._owed: set[str] = set()  # A test's calls have not waited for these.
        self._abandoned: list[tuple[BaseException, list[str], str]] = []
        self.read: list[str] = []
        self.waits = self.call_count = 0

    def mark_read(self, names: Iterable[str]) -> None:
        """Note that the run has got these answers, or the result of a step that has got them."""
        for name in names:
            self.read.append(name)
            self._unread.pop(name, None)
            self._calls.notify()

    def list_unread(self, names: Collection[str] | None = None) -> list[str]:
        """Return the unread answers among `names`, or among the refusals."""
        names = self._refusals if names is None else names
        return [name for name in self._unread.copy() if name in names]

    def list_inside(self, step: str) -> list[str]:
        """Return the answers whose questions were asked inside a step."""
        return self._inside.get(step, [])

    def list_unsaved(self) -> list[str]:
        """Return the answers that are not inside a saved step."""
        return [name for name in self._answers if name not in self._saved]

    def list_reached(self, step: str) -> list[str]:
        """Return the answers that a replay must have read when it repeats a step's failure now."""
        wanted = {*self._refusals, *self.list_inside(step)}
        return sorted(wanted.intersection(self.read))

    async def wait_to_start(self, step: str, retry_after: Sequence[str], *, is_async: bool) -> None:
        """Wait until a new step may start. A step around an unread question may start at once."""
        unread = self.list_unread({*self._refusals, *retry_after})
        if not any(self._may_enclose(step, name) for name in unread):
            await self.wait(unread, f"start the step {step!r}", is_async=is_async)

    async def wait_to_ask(self, question: str, *, is_async: bool) -> None:
        """Wait until a new question may be asked."""
        if self._delivery.must_read_answers:
            names = [*self._refusals, *self._owed]
            await self._hold(names, f"ask the question {question!r}", is_async=is_async)

    async def wait_to_finish(self, step: str, *, is_async: bool) -> None:
        """Wait until a step may be saved, which would make the answers inside it count as read."""
        if unread := self.list_unread():
            inside = [name for name in self.list_inside(step) if name in unread]
            await self.wait(inside, f"finish the step {step!r}", is_async=is_async)

    async def wait_to_complete(self, *, is_async: bool) -> None:
        """Interrupt a run that is about to complete without having read a refusal."""
        names = {*self._refusals, *self._owed}
        await self.wait_briefly(names, is_async=is_async)
        if unread := self.list_unread(names):
            self._calls.record(self._refuse(unread[0], "complete the event"))

    async def wait(self, names: list[str], action: str, *, is_async: bool) -> None:
        """Wait until these answers are read. A test only has to read them before its run ends."""
        if self._store.is_test:
            self._owed.update(names)
        elif names:
            await self._hold(names, action, is_async=is_async)

    async def wait_briefly(self, names: Collection[str], *, is_async: bool) -> None:
        """Give the other branches a moment to read these answers."""
        if not self._store.is_test and self.list_unread(names):
            await self._wait_for(names, _BRIEF_SECONDS, is_async=is_async)

    def find_abandoned(self, causes: Sequence[object]) -> Reject | None:
        """Return the refusal of a wait whose timeout has left the handler, if there is one."""
        for error, names, action in self._abandoned:
            if any(error is cause for cause in causes) and (unread := self.list_unread(names)):
                return self._refuse(unread[0], action)
        return None

    async def _hold(self, names: list[str], action: str, *, is_async: bool) -> None:
        """Wait until these answers are read. After a lease without a call, refuse `action`."""
        idle_leases = 0
        while self.list_unread(names):
            count, seconds = self.call_count, self._store.get_grace_seconds(self._delivery)
            try:
                await self._wait_for(names, seconds, is_async=is_async)
            except BaseException as error:  # The handler's own timeout can end the wait.
                self._abandoned.append((error, names, action))
                raise
            await self._calls.raise_if_interrupted(is_async=is_async)
            self._calls.raise_if_ended()
            self._calls.raise_if_stopped()
            idle_leases = idle_leases + 1 if count == self.call_count else 0
            unread = self.list_unread(names)
            if unread and idle_leases >= (_MAX_LEASES if self._is_approached(unread) else 1):
                await self._calls.interrupt(self._refuse(unread[0], action), is_async=is_async)

    async def _wait_for(self, names: Collection[str], seconds: float, *, is_async: bool) -> None:
        def is_over() -> object:
            return self._calls.raised or self._calls.has_ended or not self.list_unread(names)

        with self._calls.lock:
            self.waits += 1
        try:
            with self._calls.holding():
                await self._calls.wait_until(is_over, seconds, is_async=is_async)
        finally:
            with self._calls.lock:
                self.waits -= 1

    def _may_enclose(self, step: str, name: str) -> bool:
        answer = self._answers[name]
        is_unknown = answer.step is not None and answer.enclosing_steps is None
        return is_unknown or name in self.list_inside(step)

    def _is_approached(self, names: list[str]) -> bool:
        """Return whether a step around one of these questions is still working."""
        with self._calls.lock:
            own = self._calls.list_enclosing()
            busy = [call.name for call in self._calls.running if not (call.holds or call in own)]
        return any(self._may_enclose(step, name) for step in busy for name in names)

    def _refuse(self, question: str, action: str) -> Reject:
        return Reject(
            f"answer_unread: The handler tried to {action} before it had read the answer to the"
            f" question {question!r}, which may forbid that. If its code has changed, restore the code"
            " that reaches this question first, and redrive the event. Otherwise, it has raised the"
            " error of a step that failed before the question, makes a choice outside a step, or"
            " reaches its questions in an order that depends on timing. Amend and redrive starts the"
            " job afresh, and so repeats its steps."
        )


def _list_enclosing(answer: SavedAnswer) -> Sequence[str]:
    return answer.enclosing_steps or ([answer.step] if answer.step else [])


def _is_refusal(answer: SavedAnswer) -> bool:
    """Return whether a question has ended with anything but an acceptance or an agent's result."""
    if answer.status != "completed" or answer.question is None:
        return True
    return answer.answered_by is not None and answer.result["decision"] != "accept"
