"""The questions of one run, which `Delivery.ask` describes."""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import partial
from typing import Any, NoReturn

from restante_agent import _json, errors
from restante_agent.job.calls import Call
from restante_agent.job.state import RunState, check_name
from restante_agent.types import Answer, SavedAnswer
from restante_agent.types.outcomes import Reject, Waiting
from restante_agent.types.publishing import QUESTION_TYPE, build_publication

_MAX_ENCLOSING_STEPS = 100


class Questions:
    """Matches questions with their saved answers, and interrupts the run for a new one."""

    def __init__(self, state: RunState) -> None:
        self._state, self._calls = state, state.calls
        self._redriven: Waiting | None = None
        self._suspects: list[Call] = []  # These may enclose the open question of a plain thread.

    @property
    def to_repeat(self) -> Waiting | None:
        """The question to ask again instead of rejecting a redriven event for the same cause."""
        return None if self._state.new_results else self._redriven

    def ask(self, name: str, to: str, payload: object, fields: Mapping[str, Any]) -> Any:
        """Return the question's answer, or in an async task a coroutine that returns it."""
        with self._state.refusing():
            check_name("question", name)
            if not isinstance(to, str):
                raise TypeError(
                    f"The question {name!r} needs the name or ID of one recipient, not a value of type"
                    f' {type(to).__name__}. Write delivery.ask({name!r}, "approvals", {{"text": ...}}).'
                )
            asked = Waiting(build_publication(to, payload, fields, QUESTION_TYPE), name)
            _json.dumps(asked.question.as_json())
        return self._state.start(
            f"delivery.ask({name!r}, ...)", partial(self._ask, name, asked), is_question=True
        )

    def add_suspects(self, asked: Waiting) -> None:
        """Count the steps that a plain thread's question has interrupted as being around it."""
        names = [step.name for step in self._suspects if step.is_suspect]
        enclosing = dict.fromkeys([*(asked.enclosing_steps or ()), *names])
        asked.enclosing_steps = tuple(enclosing)[:_MAX_ENCLOSING_STEPS] or None

    async def _ask(self, name: str, asked: Waiting, *, is_async: bool) -> Answer:
        state = self._state
        await state.begin("question", name, is_async=is_async)
        if enclosing := tuple(step.name for step in self._calls.list_enclosing()):
            asked.step, asked.enclosing_steps = enclosing[0], enclosing
        if (saved := state.store.find_answer(state.delivery, asked)) is None:
            await state.unread.wait_to_ask(name, is_async=is_async)
            await state.check_copies(is_async=is_async)
            state.unawaited.check_dropped()
            await state.save_needed(is_async=is_async)
            self._calls.raise_if_stopped()
            await self._wait(asked, is_async=is_async)
        if mismatch := _find_mismatch(asked, saved):
            if saved.redriven and not state.new_results:
                await self._wait(asked, is_async=is_async)
            await self._calls.interrupt(mismatch, is_async=is_async)
        state.unread.mark_read([name])
        try:
            return _read_answer(name, saved)
        except errors.AskFailed:
            if saved.redriven:
                asked.enclosing_steps, self._redriven = saved.enclosing_steps, asked
            raise

    async def _wait(self, asked: Waiting, *, is_async: bool) -> NoReturn:
        with self._calls.lock:
            if self._calls.cause is None and self._calls.is_stray:
                self._suspects = list(self._calls.running)
            self._calls.record(asked)
        await self._calls.interrupt(asked, is_async=is_async)


def _find_mismatch(asked: Waiting, saved: SavedAnswer) -> Reject | None:
    """Return the rejection for an answer that was given to another question, or None."""
    if saved.question is None:  # It was erased.
        return None
    # A saved step is not run again, so the run cannot see that its function has used the name.
    if saved.step not in (None, asked.step):
        return Reject(
            f"question_changed: The question {asked.name!r} was asked in the step {saved.step!r}, so"
            " its answer does not count anywhere else. Give each question its own name."
        )
    is_same_payload = _to_canonical(asked.question.payload) == _to_canonical(saved.question)
    if is_same_payload and [saved.to] == list(asked.question.recipients):
        return None
    return Reject(
        f"question_changed: The question {asked.name!r} has another"
        f" {'recipient' if is_same_payload else 'payload'} than when it was asked, so its answer does"
        " not count. Compute the question in a step of its own, so that it is the same in every run."
    )


def _read_answer(name: str, saved: SavedAnswer) -> Answer:
    """Return an answer as a handler gets it. Raises AskFailed if the question has no result."""
    if saved.question is None or saved.status != "completed":
        status = "erased" if saved.question is None else saved.status
        reason = saved.quarantine_reason or ""
        raise errors.AskFailed(status, reason, event_id=saved.event_id, name=name)
    result = _json.copy(saved.result)
    if saved.answered_by is None:  # An agent can write any result.
        return Answer(value=result)
    return Answer(decision=result["decision"], value=result["value"], answered_by=saved.answered_by)


def _to_canonical(payload: object) -> str:
    return json.dumps(_json.copy(payload), sort_keys=True)
