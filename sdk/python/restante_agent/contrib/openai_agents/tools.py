"""The tools that `Runner` gets in a handler, whose calls are approved and saved.

A person is asked in a guardrail of the tool. The runner has then accepted the model's response, and
it treats a refusal as it treats its own: without hooks, and whatever the tool's output schema is.
"""

from __future__ import annotations

import inspect
import json
from contextvars import ContextVar
from copy import copy, deepcopy
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import agents
from agents import (
    Agent,
    FunctionTool,
    ToolGuardrailFunctionOutput,
    ToolInputGuardrail,
    ToolInputGuardrailData,
    ToolOutputGuardrail,
    ToolOutputGuardrailData,
)
from agents.tool import (
    get_function_tool_origin,
    invoke_function_tool,
    resolve_function_tool_failure_error_function,
)
from agents.tool_context import ToolContext
from openai.types.responses import ResponseFunctionToolCall
from pydantic_core import from_json

from restante_agent.contrib.approvals import Verdict
from restante_agent.contrib.openai_agents.agent_tools import NestedRunner, redirect_runs
from restante_agent.contrib.openai_agents.tool_results import ResultForm, is_error_text
from restante_agent.contrib.runs import AgentRun, refuse

_OWN_GUARDRAIL = "restante"
_LOCAL_TOOLS = (
    agents.ApplyPatchTool,
    agents.ComputerTool,
    agents.CustomTool,
    agents.LocalShellTool,
)

_current_call: ContextVar[_Call | None] = ContextVar("restante_tool_call", default=None)


class QuestionError(agents.AgentsException):
    """Carries the error of an `approvals` function through the runner, which would replace it."""

    def __init__(self, error: Exception) -> None:
        super().__init__("A tool's approval could not be requested.")
        self.error = error


@dataclass
class _Call:
    """A tool call in a model's response."""

    item: ResponseFunctionToolCall
    place: str
    verdict: Verdict | None = None
    is_edited: bool = False
    nested_error: Exception | None = None

    @property
    def tool_name(self) -> str:
        name, namespace = self.item.name, self.item.namespace
        return name if namespace in (None, name) else f"{namespace}.{name}"

    @property
    def arguments(self) -> Any:
        try:
            return from_json(self.item.arguments or "{}", allow_inf_nan=False)
        except ValueError:
            return self.item.arguments


class Tools:
    """Wraps the tools of one run. `nested` runs the agents that are its tools."""

    def __init__(self, run: AgentRun, nested: NestedRunner, *, has_hooks: bool) -> None:
        self._run, self._nested, self._has_hooks = run, nested, has_hooks
        self._calls: dict[str, _Call] = {}
        self._outer_call = _current_call.get()

    @property
    def is_in_call(self) -> bool:
        """Whether the caller is one of these tools, or its guardrail or hook."""
        call = _current_call.get()
        return call is not None and self._calls.get(call.item.call_id) is call

    async def wrap(self, tool: agents.Tool, agent: Agent[Any]) -> agents.Tool:
        """Return a copy of a tool whose calls are steps, or refuse the tool."""
        is_local_shell = isinstance(tool, agents.ShellTool) and tool.executor is not None
        if is_local_shell or isinstance(tool, _LOCAL_TOOLS):
            await refuse(
                self._run.delivery,
                f"The calls of the tool {tool.name!r} cannot be saved as steps. Use a function tool,"
                " or put a whole run of Runner into one step.",
            )
        if not isinstance(tool, FunctionTool):  # The provider runs it, within the model call.
            return tool
        wrapped = copy(tool)
        wrapped.on_invoke_tool = partial(self._call, tool, agent)
        wrapped.needs_approval, wrapped.timeout_seconds = False, None
        wrapped.tool_input_guardrails = [
            ToolInputGuardrail(partial(self._approve, tool), _OWN_GUARDRAIL),
            *map(self._wrap_guardrail, tool.tool_input_guardrails or []),
        ]
        checks = list(map(self._wrap_guardrail, tool.tool_output_guardrails or []))
        if tool.output_json_schema is not None:
            checks.append(ToolOutputGuardrail(partial(_pass_error, tool), _OWN_GUARDRAIL))
        wrapped.tool_output_guardrails = checks
        return wrapped

    async def read_calls(self, response: agents.ModelResponse) -> None:
        """Give each call its place, and apply a person's edit before the runner reads the call."""
        items = [item for item in response.output if isinstance(item, ResponseFunctionToolCall)]
        calls = [
            _Call(item, self._run.locate_tool(n, item.name)) for n, item in enumerate(items, 1)
        ]
        for call in calls:
            self._calls[call.item.call_id] = call
            if self._run.was_asked(call.place):
                await self._ask(call)

    def add_edits(self, items: Any) -> Any:
        """Return a request's input, and state the edits of calls that the provider has stored."""
        edited = [call for call in self._calls.values() if call.is_edited]
        sent = {(item.get("type"), item.get("call_id")) for item in items} if edited else set()
        notes = [
            f"A person has edited the call {call.item.call_id} of the tool {call.tool_name}."
            f" It was made with these arguments instead: {call.item.arguments}"
            for call in edited
            if ("function_call_output", call.item.call_id) in sent
            and ("function_call", call.item.call_id) not in sent
        ]
        return [*items, *({"role": "user", "content": note} for note in notes)] if notes else items

    def remove_own_guardrails(self, result: agents.RunResult) -> None:
        """Leave only the results of the user's guardrails in a run's result."""
        lists: list[Any] = [
            result.tool_input_guardrail_results,
            result.tool_output_guardrail_results,
        ]
        for results in lists:
            results[:] = [item for item in results if item.guardrail.name != _OWN_GUARDRAIL]

    async def _approve(
        self, tool: FunctionTool, data: ToolInputGuardrailData
    ) -> ToolGuardrailFunctionOutput:
        context, call = data.context, self._calls[data.context.tool_call_id]
        _current_call.set(call)  # The runner gives each call a task of its own.
        is_new = call.verdict is None and not self._run.is_saved(call.place)
        if is_new and await _needs_approval(tool, context, call):
            execution = context.run_config and context.run_config.tool_execution
            if execution and execution.pre_approval_tool_input_guardrails:
                for guardrail in tool.tool_input_guardrails or []:
                    output = await self._check(guardrail, data)
                    if output.behavior["type"] != "allow":
                        return output
            try:
                await self._ask(call)
            except Exception as error:
                raise self._carry(error) from error
            context.tool_arguments = call.item.arguments
        if call.verdict and call.verdict.arguments is None:
            return ToolGuardrailFunctionOutput.reject_content(
                await _word_refusal(call.verdict.refusal, context)
            )
        return ToolGuardrailFunctionOutput.allow()

    async def _ask(self, call: _Call) -> None:
        call.verdict = await self._run.ask_for_approval(call.place, call.tool_name, call.arguments)
        approved = call.verdict.arguments
        # JSON, because 1 equals True in Python. The model's own spelling stays unless it is edited.
        if approved is not None and _canonical(approved) != _canonical(call.arguments):
            call.item.arguments, call.is_edited = json.dumps(approved, ensure_ascii=False), True

    def _carry(self, error: Exception) -> QuestionError:
        """Return a question's error for the runner. It also ends the tool that started this run."""
        if self._outer_call is not None:
            self._outer_call.nested_error = error
        return QuestionError(error)

    def _wrap_guardrail(self, guardrail: Any) -> Any:
        check = partial(self._check, guardrail)
        return replace(guardrail, guardrail_function=check, name=guardrail.get_name())

    async def _check(
        self, guardrail: Any, data: ToolInputGuardrailData
    ) -> ToolGuardrailFunctionOutput:
        """Run a guardrail. A replay keeps its first decision, on which the model's responses rest."""
        output: ToolGuardrailFunctionOutput = await guardrail.run(data)
        tool_place, kind = self._calls[data.context.tool_call_id].place, output.behavior["type"]
        is_input = isinstance(guardrail, ToolInputGuardrail)
        place = f"{tool_place}:{'input' if is_input else 'output'}:{guardrail.get_name()}"
        if is_input and self._run.is_saved(tool_place):
            return ToolGuardrailFunctionOutput.allow(output.output_info)

        async def get_behavior() -> Any:
            return output.behavior

        # A call that has not run yet is checked again, and so is one that has failed the run.
        is_final = kind == "reject_content" or (kind == "allow" and not is_input)
        if self._run.is_saved(place) or (is_final and not self._run.has_next_response):
            behavior = await self._run.call(place, get_behavior, can_repeat=True)
            return replace(output, behavior=behavior)
        return output

    async def _call(
        self, tool: FunctionTool, agent: Agent[Any], context: ToolContext[Any], _: str
    ) -> Any:
        call, usage = self._calls[context.tool_call_id], context.usage
        form = ResultForm(tool, agent, call.item, has_hooks=self._has_hooks or bool(agent.hooks))
        origin = get_function_tool_origin(tool)
        is_agent = origin is not None and origin.type == agents.ToolOriginType.AGENT_AS_TOOL

        async def invoke() -> Any:
            context.usage, before = deepcopy(usage), deepcopy(usage)  # A nested run adds to it.
            try:
                with redirect_runs(self._nested if is_agent else None):
                    result = await invoke_function_tool(
                        function_tool=tool, context=context, arguments=call.item.arguments
                    )
                return form.dump(result, before, context.usage)
            finally:
                context.usage = usage
                if call.nested_error is not None:  # The tool would pass it on to the model.
                    raise self._carry(call.nested_error) from call.nested_error

        if _fails_before_start(tool, context, call):  # A step would make the response final.
            return await invoke()
        saved = await self._run.call_tool(call.place, invoke)
        if reason := form.explain_loss(saved):
            await refuse(self._run.delivery, reason)
        return form.load(saved, usage)


def _canonical(arguments: object) -> str:
    return json.dumps(arguments, sort_keys=True)


def _fails_before_start(tool: FunctionTool, context: ToolContext[Any], call: _Call) -> bool:
    """Return whether a call's broken JSON ends the run before the tool's function gets it."""
    try:
        json.loads(call.item.arguments or "{}")
    except ValueError:
        is_handled = resolve_function_tool_failure_error_function(tool, context) is not None
        return hasattr(tool, "__wrapped__") and not is_handled
    return False


async def _word_refusal(refusal: str, context: ToolContext[Any]) -> str:
    """Return what to tell the model, which the run's `tool_error_formatter` can decide."""
    if not (formatter := context.run_config and context.run_config.tool_error_formatter):
        return refusal
    text: Any = formatter(
        agents.ToolErrorFormatterArgs(
            kind="approval_rejected",
            tool_type="function",
            tool_name=context.qualified_tool_name,
            call_id=context.tool_call_id,
            default_message=refusal,
            run_context=context,
        )
    )
    text = await text if inspect.isawaitable(text) else text
    return text if isinstance(text, str) else refusal


def _pass_error(tool: FunctionTool, data: ToolOutputGuardrailData) -> ToolGuardrailFunctionOutput:
    """Exempt the runner's own error texts from a tool's output schema, as the runner does."""
    if is_error_text(data.output, tool, data.context):
        return ToolGuardrailFunctionOutput.reject_content(data.output)
    return ToolGuardrailFunctionOutput.allow()


async def _needs_approval(tool: FunctionTool, context: ToolContext[Any], call: _Call) -> bool:
    """Apply a tool's rule as `Runner` does, which asks whenever validation could change the arguments."""
    if not callable(tool.needs_approval):
        return tool.needs_approval
    if not isinstance(arguments := call.arguments, dict):
        return True
    prepare = getattr(tool.on_invoke_tool, "prepare_arguments", None)
    prepared = prepare and prepare(call.item.arguments, tool.name)
    if prepared and not prepared.unchanged:
        return True
    is_needed: Any = tool.needs_approval(context, arguments, call.item.call_id)
    return bool(await is_needed if inspect.isawaitable(is_needed) else is_needed)
