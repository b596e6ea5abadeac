"""Make an agent of the OpenAI Agents SDK durable: replace `Runner` with `RestanteRunner`."""

from __future__ import annotations

import asyncio
import inspect
import json
from collections.abc import AsyncIterator
from contextlib import suppress
from copy import copy
from dataclasses import replace
from functools import partial
from typing import Any

import agents
from agents import (
    Agent,
    FunctionTool,
    Handoff,
    InputGuardrail,
    Model,
    ModelResponse,
    RunContextWrapper,
    RunResult,
)
from agents.tool import get_function_tool_origin, invoke_function_tool
from agents.tool_context import ToolContext
from openai.types.responses import Response, ResponseFunctionToolCall
from pydantic import TypeAdapter
from pydantic_core import from_json, to_jsonable_python

from restante_agent.contrib.runs import AgentRun, refuse, start_run
from restante_agent.job.delivery import find_current_delivery

__all__ = ["RestanteRunner"]

_FINAL_OUTPUT = "restante:final_output"
"""Marks a tool's result that can end the run, and so must return as the agent's `output_type`."""
_USAGE = TypeAdapter(agents.Usage)
_LOCAL_TOOLS = (
    agents.ApplyPatchTool,
    agents.ComputerTool,
    agents.CustomTool,
    agents.LocalShellTool,
    agents.ShellTool,
)


class RestanteRunner:
    """Saves each model call and tool call as a step, and asks a person to approve marked tools.

    Outside a handler, it only calls `Runner`.
    """

    @staticmethod
    async def run(
        starting_agent: Agent[Any], input: Any, *, approvals: str = "approvals", **options: Any
    ) -> RunResult:
        """Run an agent like `Runner.run`. `approvals` is the question inbox for its tools."""
        if (delivery := find_current_delivery()) is None:
            return await agents.Runner.run(starting_agent, input, **options)
        config = options.pop("run_config", None) or agents.RunConfig()
        config = agents.RunConfig(**config) if isinstance(config, dict) else config
        if options.get("session") is not None or config.sandbox is not None:
            await refuse(
                delivery,
                "Each replay would change the session or the sandbox again. Read and write a"
                " session in steps, or put a whole run of Runner into one step.",
            )
        async with start_run(delivery, starting_agent.name, approvals) as run:
            adapter = _Adapter(run, config.model_provider)
            config = replace(config, model=adapter.wrap_model(config.model), model_provider=adapter)
            config.input_guardrails = _run_first(config.input_guardrails or [])
            agent = adapter.wrap_agent(starting_agent)
            try:
                result = await agents.Runner.run(agent, input, run_config=config, **options)
            finally:
                adapter.unwrap_agents()
        if result.interruptions:
            await refuse(
                delivery,
                "A hosted MCP tool needs approval. Give it an on_approval_request function that"
                " calls current_delivery().ask.",
            )
        return result

    @staticmethod
    def run_sync(starting_agent: Agent[Any], input: Any, **options: Any) -> RunResult:
        """Run an agent like `Runner.run_sync`."""
        with asyncio.Runner() as runner:
            return runner.run(RestanteRunner.run(starting_agent, input, **options))


class _Adapter(agents.ModelProvider):
    """Gives one run copies of its agents, models and tools, whose calls are steps."""

    def __init__(self, run: AgentRun, provider: agents.ModelProvider) -> None:
        self._run, self._provider = run, provider
        self._agents: dict[int, tuple[Agent[Any], Agent[Any]]] = {}
        self._tools: dict[str, tuple[FunctionTool, RunContextWrapper[Any]]] = {}
        self._calls: dict[str, tuple[str, FunctionTool | None]] = {}
        self._refusals: dict[str, str] = {}

    def get_model(self, model_name: str | None) -> Model:
        return _SavedModel(self._provider.get_model(model_name), self)

    def wrap_model(self, model: str | Model | None) -> str | Model | None:
        return _SavedModel(model, self) if isinstance(model, Model) else model

    def wrap_agent(self, agent: Agent[Any]) -> Agent[Any]:
        if id(agent) not in self._agents:
            self._agents[id(agent)] = agent, (wrapped := copy(agent))
            wrapped.model = self.wrap_model(agent.model)
            wrapped.input_guardrails = _run_first(agent.input_guardrails)
            wrapped.handoffs = [self._wrap_handoff(target) for target in agent.handoffs]
            wrapped.get_all_tools = partial(self._list_tools, agent)  # type: ignore[method-assign]
        return self._agents[id(agent)][1]

    def unwrap_agents(self) -> None:
        """Make the copies equal to their originals, because a caller can run `last_agent` again."""
        for agent, wrapped in self._agents.values():
            wrapped.__dict__ = dict(vars(agent))

    def _wrap_handoff(self, target: Agent[Any] | Handoff[Any, Any]) -> Any:
        if isinstance(target, Agent):
            return self.wrap_agent(target)

        async def invoke(context: RunContextWrapper[Any], arguments: str) -> Agent[Any]:
            return self.wrap_agent(await target.on_invoke_handoff(context, arguments))

        return replace(target, on_invoke_handoff=invoke)

    async def _list_tools(self, agent: Agent[Any], context: RunContextWrapper[Any]) -> list[Any]:
        tools = await agent.get_all_tools(context)
        return [await self._wrap_tool(tool, agent, context) for tool in tools]

    async def _wrap_tool(
        self, tool: agents.Tool, agent: Agent[Any], context: RunContextWrapper[Any]
    ) -> agents.Tool:
        origin = get_function_tool_origin(tool) if isinstance(tool, FunctionTool) else None
        is_agent = origin is not None and origin.type == agents.ToolOriginType.AGENT_AS_TOOL
        if is_agent or isinstance(tool, _LOCAL_TOOLS):
            await refuse(
                self._run.delivery,
                f"The calls of the tool {tool.name!r} cannot be saved as steps. Use a function tool,"
                " which can also run another agent with RestanteRunner.run.",
            )
        if not isinstance(tool, FunctionTool):  # The provider runs it, within the model call.
            return tool
        self._tools[tool.qualified_name] = tool, context
        wrapped = copy(tool)
        wrapped.on_invoke_tool = partial(self._call_tool, tool, agent)
        wrapped.needs_approval, wrapped.timeout_seconds = False, None
        return wrapped

    async def _call_tool(
        self, tool: FunctionTool, agent: Agent[Any], context: ToolContext[Any], text: str
    ) -> Any:
        output_type: Any = agent.output_type

        async def call() -> Any:
            result = await invoke_function_tool(function_tool=tool, context=context, arguments=text)
            if agent.tool_use_behavior != "run_llm_again" and type(result) is output_type:
                dumped = TypeAdapter(output_type).dump_json(result, by_alias=True)
                return {_FINAL_OUTPUT: dumped.decode()}
            return _dump_result(tool, context, result)

        place, checked_tool = self._calls[context.tool_call_id]
        if tool.needs_approval and tool is not checked_tool:
            return "The tool did not run, because its name is ambiguous and it may need approval."
        saved = self._refusals.get(place) or await self._run.call_tool(place, call)
        if isinstance(saved, dict) and _FINAL_OUTPUT in saved:
            return TypeAdapter(output_type).validate_json(saved[_FINAL_OUTPUT])
        return saved

    async def call_model(self, model: Model, *arguments: Any, **options: Any) -> ModelResponse:
        if self._run.is_in_call:  # A tool has borrowed its agent's model.
            return await model.get_response(*arguments, **options)

        async def call() -> dict[str, Any]:
            response = await model.get_response(*arguments, **options)
            self._run.report(response.usage.input_tokens, response.usage.output_tokens)
            return {
                "output": [item.to_dict(mode="json", warnings=False) for item in response.output],
                "usage": _USAGE.dump_python(response.usage, mode="json"),
                "response_id": response.response_id,
                "end_turn": response.end_turn,
            }

        saved = await self._run.call_model(call)
        output = Response.model_construct(output=saved.pop("output")).output
        calls = [item for item in output if isinstance(item, ResponseFunctionToolCall)]
        for position, item in enumerate(calls, 1):
            await self._approve(item, self._run.locate_tool(position, item.name))
        response = ModelResponse(output=[], **saved)
        response.output = output  # Like the provider's client, accept items with missing fields.
        return response

    async def _approve(self, call: ResponseFunctionToolCall, place: str) -> None:
        """Ask before the runner reads the call, so that guardrails and the model see any edit."""
        name = call.name if call.namespace in (None, call.name) else f"{call.namespace}.{call.name}"
        tool, context = self._tools.get(name, (None, None))
        self._calls[call.call_id] = place, tool
        if tool is None or context is None:
            return
        try:
            proposed = from_json(call.arguments or "{}", allow_inf_nan=False)
        except ValueError:
            proposed = call.arguments
        if self._run.has_open_approval(place) or await _needs_approval(
            tool, context, call, proposed
        ):
            approved, self._refusals[place] = await self._run.ask_for_approval(
                place, name, proposed
            )
            if approved is not None:
                call.arguments = json.dumps(approved, ensure_ascii=False)


class _SavedModel(Model):
    def __init__(self, model: Model, adapter: _Adapter) -> None:
        self._model, self._adapter = model, adapter

    async def get_response(self, *arguments: Any, **options: Any) -> ModelResponse:
        return await self._adapter.call_model(self._model, *arguments, **options)

    def stream_response(self, *arguments: Any, **options: Any) -> AsyncIterator[Any]:
        return self._model.stream_response(*arguments, **options)

    def get_default_model_settings(self) -> agents.ModelSettings | None:
        return self._model.get_default_model_settings()

    def get_retry_advice(self, request: Any) -> agents.ModelRetryAdvice | None:
        return self._model.get_retry_advice(request)

    def _get_request_settings(self, *arguments: Any, **options: Any) -> agents.ModelSettings:
        return self._model._get_request_settings(*arguments, **options)  # noqa: SLF001 - a proxy


def _run_first(guardrails: list[InputGuardrail[Any]]) -> list[InputGuardrail[Any]]:
    """Check the input before the model. A replay would otherwise start a tool during the check."""
    return [replace(guardrail, run_in_parallel=False) for guardrail in guardrails]


def _dump_result(tool: FunctionTool, context: ToolContext[Any], result: object) -> Any:
    """Return JSON that the model reads as it would read `result`, whose text can omit private fields."""
    with suppress(TypeError, ValueError):
        if str(saved := json.loads(json.dumps(result, allow_nan=False))) == str(result):
            return saved
    if tool.output_json_schema is None and context.tool_call:
        output = agents.ItemHelpers.tool_call_output_item(context.tool_call, result)["output"]
        if isinstance(output, str):
            return output
    return to_jsonable_python(result, fallback=str)


async def _needs_approval(
    tool: FunctionTool, context: RunContextWrapper[Any], call: ResponseFunctionToolCall, parsed: Any
) -> bool:
    """Apply a tool's rule as `Runner` does, which asks whenever validation could change the arguments."""
    if not callable(tool.needs_approval):
        return tool.needs_approval
    prepare = getattr(tool.on_invoke_tool, "prepare_arguments", None)
    prepared = prepare and prepare(call.arguments, tool.name)
    if not isinstance(parsed, dict) or (prepared and not prepared.unchanged):
        return True
    is_needed: Any = tool.needs_approval(context, parsed, call.call_id)
    return bool(await is_needed if inspect.isawaitable(is_needed) else is_needed)
