"""What the adapters share: they name, save and approve the calls of an agent's run in the same way.

A call is named by its place, such as ``support:model:3`` or ``support:tool:3.1:send_mail``. The name
starts with the enclosing step, if there is one, because a replay skips the runs inside a saved step.
"""

from __future__ import annotations

import asyncio
import hashlib
import re
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from threading import Lock
from typing import Any, NamedTuple, NoReturn
from weakref import WeakKeyDictionary

from restante_agent.errors import AskFailed
from restante_agent.job.delivery import RunningDelivery
from restante_agent.job.error_copies import rebuild_error
from restante_agent.job.state import MAX_NAME_LENGTH
from restante_agent.job.step_results import ResultFormat
from restante_agent.types import RunReport
from restante_agent.types.outcomes import Reject

Function = Callable[[], Awaitable[Any]]

_APPROVAL = re.compile(r":tool:\d+\.")


class Verdict(NamedTuple):
    """The arguments that a person has approved for a tool, or else what to tell the model."""

    arguments: dict[str, Any] | None = None
    refusal: str = ""


@dataclass
class _Series:
    """The runs of one agent in one step or handler, which follow each other."""

    count: int = 0
    is_running: bool = False
    failed_runs: str = ""


_series: WeakKeyDictionary[RunningDelivery, dict[object, _Series]] = WeakKeyDictionary()
_lock = Lock()


@asynccontextmanager
async def start_run(
    delivery: RunningDelivery, agent_name: str, approvals: str
) -> AsyncIterator[AgentRun]:
    """Count the block as the next run of an agent. `approvals` is the inbox for its questions."""
    step = delivery.job.calls.current_step
    with _lock:
        series = _series.setdefault(delivery, {}).setdefault((step, agent_name), _Series())
        overlaps, series.is_running = series.is_running, True
    if overlaps:
        await refuse(
            delivery,
            f"Two runs of the agent {agent_name!r} overlap, so a replay could not tell them apart."
            ' Put each run in a step of its own, as in delivery.step(f"mail-{mail.id}", ...), or'
            " give the agents different names.",
        )
    series.count += 1
    # If a failed run succeeds in a replay, the handler can start other runs after it.
    number = f"#{series.count}{series.failed_runs}" if series.count > 1 else ""
    prefix = f"{step.name}/{agent_name}{number}" if step else f"{agent_name}{number}"
    run = AgentRun(delivery, prefix, approvals)
    try:
        yield run
        await run.end_tools(cancel=True)
    except BaseException as error:
        series.failed_runs += f"!{series.count}"
        await run.end_tools(cancel=isinstance(error, asyncio.CancelledError))
        raise
    finally:
        series.is_running = False


async def refuse(delivery: RunningDelivery, reason: str) -> NoReturn:
    """Move the event to quarantine, whatever the framework or the handler does with the exception."""
    await delivery.job.calls.interrupt(Reject(f"not_durable: {reason}"), is_async=True)


class AgentRun:
    """One run of a framework's agent in a handler.

    Attributes:
        turn: The number of the model calls that have finished.

    """

    def __init__(self, delivery: RunningDelivery, prefix: str, approvals: str) -> None:
        self.delivery, self.turn = delivery, 0
        self._prefix, self._approvals = prefix, approvals
        self._finished: Counter[str] = Counter()
        self._failed: list[str] = []
        self._tools: list[asyncio.Task[Any]] = []
        self._step = delivery.job.calls.current_step

    @property
    def is_in_call(self) -> bool:
        """Whether the caller is inside one of this run's calls, and so a part of that step."""
        return self.delivery.job.calls.current_step is not self._step

    def locate_tool(self, position: int | str, tool_name: str) -> str:
        """Return the place of the tool call at a position in the model's latest response."""
        return f"tool:{self.turn}.{position}:{tool_name}"

    async def call_model(self, function: Function) -> Any:
        """Return the JSON of the next model call. A retry or a fallback model takes the same place."""
        await self.end_tools(cancel=True)
        response = await self.call(f"model:{self.turn + 1}", function)
        with (
            self.delivery.job.calls.lock
        ):  # The response rests on the errors that the model has seen.
            self.delivery.job.state.failures.keep(self._failed)
        self.turn += 1
        return response

    async def call_tool(self, place: str, function: Function) -> Any:
        """Like `call`, but only `end_tools` can cancel it.

        When a tool's error ends the run, frameworks cancel its siblings. Each retry would repeat those.
        """
        self._tools.append(task := asyncio.create_task(self.call(place, function)))
        return await asyncio.shield(task)

    async def end_tools(self, *, cancel: bool) -> None:
        """Cancel the tools that the framework has abandoned, at once or after the job's usual wait."""
        tools, self._tools = self._tools, []
        job = self.delivery.job
        if tools and not cancel:
            await asyncio.wait(tools, timeout=job.calls.get_wait_seconds())
        for task in tools:
            task.cancel()
        await asyncio.gather(*tools, return_exceptions=True)

    async def call(self, place: str, function: Function) -> Any:
        """Return the JSON that `function` returns, as a step. A place can have several in turn."""
        earlier = self._finished[place]
        name = self._name(f"{place}#{earlier + 1}" if earlier else place)

        job, event = self.delivery.job, self.delivery.event

        async def call_function() -> dict[str, Any]:
            if not self._finished:  # A renamed agent would repeat what it has done.
                approvals = list(filter(_APPROVAL.search, job.state.unread.list_unsaved()))
                action = f"start the agent run {self._prefix!r}"
                await job.state.unread.wait(approvals, action, is_async=True)
            return {"result": await function()}

        saved = job.steps.saved.get(name)
        if saved and name in (event.answers or ()):  # Its rule may no longer ask for approval.
            job.state.unread.mark_read([name])
        if saved and "error" in saved:  # Stored events can have an error as a result.
            raise rebuild_error(saved["error"])
        try:
            is_model = place.startswith("model:")
            # A framework that has retried a model may not recognize the copies of its errors.
            saved = await job.steps.perform(
                name, call_function, ResultFormat(name), is_async=True, skips_failures=is_model
            )
        except Exception:
            self._failed.append(name)
            raise
        self._finished[place] += 1
        return saved["result"]

    def report(self, input_tokens: int, output_tokens: int, cost_usd: float | None = None) -> None:
        """Add a new model call to the run report. Call this in its step, which then carries it."""
        with _lock:
            old = self.delivery.run or RunReport()
            self.delivery.run = replace(
                old,
                turns=(old.turns or 0) + 1,
                input_tokens=(old.input_tokens or 0) + input_tokens,
                output_tokens=(old.output_tokens or 0) + output_tokens,
                cost_usd=old.cost_usd if cost_usd is None else (old.cost_usd or 0) + cost_usd,
            )

    def has_open_approval(self, place: str) -> bool:
        """Return whether a person was asked about a call that has no result yet.

        That answer counts even if the tool's own rule no longer requires an approval.
        """
        name, event = self._name(place), self.delivery.event
        return name in (event.answers or {}) and name not in (event.steps or {})

    async def ask_for_approval(self, place: str, tool_name: str, arguments: object) -> Verdict:
        """Ask a person whether a tool may run with these arguments."""
        question = {
            "text": f"Run the tool {tool_name} with these arguments?",
            "proposal": arguments,
        }
        try:
            answer = await self.delivery.ask(self._name(place), self._approvals, question)
        except AskFailed:
            return Verdict(refusal="The tool did not run, because nobody approved this call.")
        if answer.decision in ("accept", "edit") and isinstance(answer.value, dict):
            return Verdict(answer.value)
        reason = "a person declined it" if answer.decision == "decline" else "no person approved it"
        reply = f" The reply was: {answer.value}" if answer.decision and answer.value else ""
        return Verdict(refusal=f"The tool did not run, because {reason}.{reply}")

    def _name(self, place: str) -> str:
        name = f"{self._prefix}:{place}"
        if len(name) <= MAX_NAME_LENGTH:
            return name
        digest = hashlib.sha256(name.encode()).hexdigest()[:16]
        return f"{digest}…{name[len(digest) + 1 - MAX_NAME_LENGTH :]}"
