"""What the adapters share: they name, save and approve the calls of an agent's run in the same way.

A call is named by its place, such as ``support:model:3`` or ``support:tool:3.1:send_mail``. The name
starts with the enclosing step, if there is one, because a replay skips the runs inside a saved step.
"""

from __future__ import annotations

import asyncio
import hashlib
import re
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass, replace
from functools import partial
from itertools import count
from threading import Lock
from typing import Any, NoReturn
from weakref import WeakKeyDictionary

from restante_agent import _json
from restante_agent.contrib import approvals, context_changes
from restante_agent.contrib.approvals import Approvals, Verdict
from restante_agent.contrib.run_inputs import Input, describe_input, find_difference
from restante_agent.job.delivery import RunningDelivery
from restante_agent.job.error_copies import rebuild_error
from restante_agent.job.state import MAX_NAME_LENGTH
from restante_agent.job.step_results import ResultFormat
from restante_agent.types import RunReport
from restante_agent.types.outcomes import Reject

Function = Callable[[], Awaitable[Any]]

_APPROVAL = re.compile(r":tool:\d+\.")


@dataclass
class _Series:
    """The runs of one agent in one step or handler, which follow each other."""

    name: str
    count: int = 0
    is_running: bool = False
    failed_runs: str = ""


_series: WeakKeyDictionary[RunningDelivery, dict[object, _Series]] = WeakKeyDictionary()
_lock = Lock()
_ticks = count()
current_runs: ContextVar[tuple[AgentRun, ...]] = ContextVar("restante_agent_runs", default=())
"""The runs that the caller is in, innermost first."""


@asynccontextmanager
async def start_run(
    delivery: RunningDelivery,
    agent_name: str,
    approvals: Approvals,
    *,
    prompt: object,
    context: object,
) -> AsyncIterator[AgentRun]:
    """Count the block as the next run of an agent.

    Args:
        delivery: The handler's delivery.
        agent_name: The start of the names of the run's steps.
        approvals: The inbox for its questions, or a function that describes each one.
        prompt: Its prompt and history, without instructions, timestamps or generated IDs.
        context: The object that its tools get.

    """
    step = delivery.job.calls.current_step
    name = f"{step.name}/{agent_name}" if step else agent_name
    with _lock:
        series = _series.setdefault(delivery, {}).setdefault((step, agent_name), _Series(name))
        overlaps, series.is_running = series.is_running, True
    if overlaps:
        await refuse(
            delivery,
            f"Two runs of the agent {agent_name!r} overlap, so a replay could not tell them apart."
            ' Put each run in a step of its own, as in delivery.step(f"mail-{mail.id}", ...), or'
            " give the agents different names.",
        )
    series.count += 1
    run = AgentRun(delivery, series, approvals, prompt, context)
    token = current_runs.set((run, *current_runs.get()))
    try:
        yield run
        await run.end_tools(cancel=True)
        await delivery.job.state.release(run.held)
    except BaseException as error:
        series.failed_runs += f"!{series.count}"
        run.held.has_failed = isinstance(error, Exception)
        await run.end_tools(cancel=isinstance(error, asyncio.CancelledError))
        raise
    finally:
        series.is_running = False
        current_runs.reset(token)


async def refuse(delivery: RunningDelivery, reason: str) -> NoReturn:
    """Move the event to quarantine, whatever the framework or the handler does with the exception."""
    await delivery.job.calls.interrupt(Reject(f"not_durable: {reason}"), is_async=True)


class AgentRun:
    """One run of a framework's agent in a handler.

    Attributes:
        turn: The number of the model calls that have finished.
        held: The responses that no tool or question has followed yet.

    """

    def __init__(
        self,
        delivery: RunningDelivery,
        series: _Series,
        approvals: Approvals,
        prompt: object,
        context: object,
    ) -> None:
        self.delivery, self.turn = delivery, 0
        self._series, self._approvals, self._context = series, approvals, context
        # If a failed run succeeds in a replay, the handler can start other runs after it.
        number = f"#{series.count}{series.failed_runs}" if series.count > 1 else ""
        self._prefix = f"{series.name}{number}"
        self._input = describe_input(delivery, prompt, context)
        self._finished: Counter[str] = Counter()
        self._failed: list[str] = []
        self._tools: dict[asyncio.Task[Any], str] = {}
        self._step, self._outer_runs = delivery.job.calls.current_step, current_runs.get()
        self._started_at = self._responded_at = next(_ticks)
        self.held = delivery.job.state.hold(self._can_caller_see_responses)

    @property
    def is_in_call(self) -> bool:
        """Whether the caller is inside one of this run's calls, and so a part of that step."""
        return self.delivery.job.calls.current_step is not self._step

    @property
    def has_next_response(self) -> bool:
        """Whether the next model call is a replay."""
        return self.is_saved(f"model:{self.turn + 1}")

    def locate_tool(self, position: int | str, tool_name: str) -> str:
        """Return the place of the tool call at a position in the model's latest response."""
        return f"tool:{self.turn}.{position}:{tool_name}"

    async def call_model(self, function: Function) -> Any:
        """Return the JSON of the next model call. A retry or a fallback model takes the same place."""

        async def call() -> dict[str, Any]:
            return {"result": await function(), "input": self._input}

        await self.end_tools(cancel=True)
        saved = await self._perform(f"model:{self.turn + 1}", call, is_held=True)
        with self.delivery.job.calls.lock:  # The response rests on the errors that it has seen.
            self.delivery.job.state.failures.keep(self._failed)
        self.turn, self._responded_at = self.turn + 1, next(_ticks)
        return saved["result"]

    async def save_responses(self) -> None:
        """Make the responses so far final."""
        state = self.delivery.job.state
        await state.wait_for(state.save_held(self.held), is_async=True)

    async def call_tool(self, place: str, function: Function) -> Any:
        """Like `call`, but refuse a change of the context. Only `end_tools` can cancel it.

        When a tool's error ends the run, frameworks cancel its siblings. Each retry would repeat those.
        """
        tool_name = place.split(":", 2)[-1]

        async def call() -> Any:
            if not (is_replay := self.is_saved(place)):
                await self._check_renaming(tool_name)
            saved = await self._perform(place, partial(self._watch_context, place, function))
            if changed := saved.get("changed"):
                fields = changed["fields"]
                lost = context_changes.list_lost(fields, self._context) if is_replay else fields
                await self._refuse_changes(place, lost, changed["tools"])
            return saved["result"]

        self._tools[task := asyncio.create_task(call())] = tool_name
        return await asyncio.shield(task)

    async def end_tools(self, *, cancel: bool) -> None:
        """Cancel the tools that the framework has abandoned, at once or after the job's usual wait."""
        tools = list(self._tools)
        if tools and not cancel:
            await asyncio.wait(tools, timeout=self.delivery.job.calls.get_wait_seconds())
        for task in tools:
            task.cancel()
        await asyncio.gather(*tools, return_exceptions=True)
        self._tools.clear()

    async def call(self, place: str, function: Function, *, can_repeat: bool = False) -> Any:
        """Return the JSON that `function` returns, as a step. A place can have several in turn.

        If it `can_repeat` without harm, it is forgotten with the response before it.
        """

        async def call() -> dict[str, Any]:
            return {"result": await function()}

        saved = await self._perform(place, call, is_held=can_repeat and bool(self.held.steps))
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

    def was_asked(self, place: str) -> bool:
        """Return whether a person has answered about a call. That counts even if no rule asks for it."""
        return self._name(place) in (self.delivery.event.answers or {})

    def is_saved(self, place: str) -> bool:
        """Return whether the next call at a place is a replay."""
        return self._name_next(place) in self.delivery.job.steps.saved

    def peek(self, place: str) -> Any:
        """Return the saved result of the next call at a place, or None."""
        return self.delivery.job.steps.saved.get(self._name_next(place), {}).get("result")

    async def ask_for_approval(self, place: str, tool_name: str, arguments: Any) -> Verdict:
        """Ask a person whether a tool may run with these arguments."""
        name = self._name(place)
        answer = (self.delivery.event.answers or {}).get(name)
        if answer is None and self.is_saved(place):  # It ran before its rule asked for approval.
            return Verdict(arguments)
        if answer and answer.question:  # A deployment may have changed `approvals` since then.
            fields = {"to": answer.to, "text": answer.question.get("text")}
        elif isinstance(self._approvals, str):
            fields = {"to": self._approvals}
        else:
            given = (self._approvals, tool_name, _json.copy(arguments), self._context)
            fields = await self.call(f"{place}:question", partial(approvals.call_describe, *given))
        return await approvals.ask(self.delivery, name, tool_name, arguments, fields)

    async def _perform(self, place: str, function: Function, *, is_held: bool = False) -> Any:
        """Return the next step at a place: its `result`, and perhaps its `input` or what it `changed`."""
        name, job = self._name_next(place), self.delivery.job

        async def call() -> Any:
            if not self._finished:  # A renamed agent would repeat what it has done.
                approvals = list(filter(_APPROVAL.search, job.state.unread.list_unsaved()))
                action = f"start the agent run {self._prefix!r}, whose agent may have been renamed,"
                await job.state.unread.wait(approvals, action, is_async=True)
            return await function()

        if saved := job.steps.saved.get(name):
            await self._check_input(saved.get("input"))
            if "error" in saved:  # Stored events can have an error as a result.
                raise rebuild_error(saved["error"])
        try:
            saved = await job.steps.perform(
                name,
                call,
                ResultFormat(name),
                is_async=True,
                # A framework that has retried a model may not recognize the copies of its errors.
                skips_failures=place.startswith("model:"),
                held=self.held if is_held else None,
            )
        except Exception:
            self._failed.append(name)
            raise
        self._finished[place] += 1
        return saved

    async def _check_input(self, saved: Input | None) -> None:
        if saved is None or saved["event"] not in ("", self.delivery.event.event_id):
            return
        if part := find_difference(saved, self._input, self._list_saved_inputs()):
            await refuse(
                self.delivery,
                f"The agent run {self._prefix!r} has another {part} than when it was saved, so its"
                " saved responses do not count. Build the input in a step, and also any list that"
                " the handler goes through. If a deployment has changed the input, restore the old"
                " code and redrive the event, or send the event again from a step.",
            )

    def _list_saved_inputs(self) -> Iterator[Input]:
        """Yield the inputs of all runs of this agent in this step or handler."""
        first_call = re.compile(rf"{re.escape(self._series.name)}(#[\d!]+)?:model:1")
        for name, saved in (self.delivery.event.steps or {}).items():
            if first_call.fullmatch(name) and "input" in saved:
                yield saved["input"]

    async def _check_renaming(self, tool_name: str) -> None:
        """Refuse to call a tool that an agent has called which this run of the handler has not started."""
        scope = f"{self._step.name}/" if self._step else ""
        call = re.compile(rf"{re.escape(scope)}([^/]+?)(#[\d!]+)?:tool:\d+\.[^/]+")
        names = (name for name in self.delivery.event.steps or () if name.endswith(f":{tool_name}"))
        agents = {found[1] for name in names if (found := call.fullmatch(name))}

        def list_missing() -> list[str]:
            # A shortened name does not show its agent.
            known = (agent for agent in agents if "…" not in agent)
            return [agent for agent in known if (self._step, agent) not in _series[self.delivery]]

        if not list_missing():
            return
        job = self.delivery.job
        with job.calls.holding():  # A parallel branch may be on its way to that agent.
            seconds = job.state.get_grace_seconds()
            await job.calls.wait_until(lambda: not list_missing(), seconds, is_async=True)
        job.calls.raise_if_stopped()
        if missing := list_missing():
            await refuse(
                self.delivery,
                f"The agent run {self._prefix!r} could repeat the tool {tool_name!r}, which the agent"
                f" {min(missing)!r} has called in an earlier run of the handler. If a deployment has"
                " renamed that agent, restore its name and redrive the event.",
            )

    async def _watch_context(self, place: str, function: Function) -> dict[str, Any]:
        """Call a tool, and return its result with what has changed in the context meanwhile."""
        before = context_changes.read_values(self._context)
        ended = {task for task in self._tools if task.done()}

        def find_changes() -> dict[str, Any] | None:
            after = context_changes.read_values(self._context)
            if not (fields := context_changes.find_changes(before, after)):
                return None
            tools = {name for task, name in self._tools.items() if task not in ended}
            return {"fields": fields, "tools": sorted(tools)}

        try:
            saved = {"result": await function()}
        except Exception:
            if changed := find_changes():
                await self._refuse_changes(place, **changed)
            raise
        return saved | {"changed": changed} if (changed := find_changes()) else saved

    async def _refuse_changes(self, place: str, fields: Collection[str], tools: list[str]) -> None:
        if fields:
            reason = context_changes.describe_changes(list(fields), tools, self._name(place))
            await refuse(self.delivery, reason)

    def _can_caller_see_responses(self) -> bool:
        """Return False if the caller is in another run that was already going on beside this one."""
        others = (run for run in current_runs.get() if run not in (self, *self._outer_runs))
        return all(run._started_at > self._responded_at for run in others)  # noqa: SLF001

    def _name_next(self, place: str) -> str:
        earlier = self._finished[place]
        return self._name(f"{place}#{earlier + 1}" if earlier else place)

    def _name(self, place: str) -> str:
        name = f"{self._prefix}:{place}"
        if len(name) <= MAX_NAME_LENGTH:
            return name
        digest = hashlib.sha256(name.encode()).hexdigest()[:16]
        return f"{digest}…{name[len(digest) + 1 - MAX_NAME_LENGTH :]}"
