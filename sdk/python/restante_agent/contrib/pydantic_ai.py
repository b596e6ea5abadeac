"""Make a Pydantic AI agent durable: ``Agent(model, capabilities=[RestanteDurability()])``."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from copy import copy
from functools import cache
from typing import Any

from pydantic import TypeAdapter
from pydantic_ai import (
    AbstractToolset,
    AgentRunResult,
    ApprovalRequired,
    DeferredToolRequests,
    DeferredToolResults,
    ModelResponse,
    RunContext,
    ToolApproved,
    ToolCallPart,
    ToolDenied,
    UserError,
    durable_exec,
)
from pydantic_ai.agent import AbstractAgent
from pydantic_ai.capabilities import AbstractCapability, WrapRunHandler, WrapToolExecuteHandler
from pydantic_ai.tools import AgentDepsT

from restante_agent.contrib.runs import AgentRun, start_run
from restante_agent.job.delivery import find_current_delivery

__all__ = ["RestanteDurability"]

_get_adapter: Callable[[Any], TypeAdapter[Any]] = cache(TypeAdapter)
"""Builds an adapter at its first use, because it knows only the event classes that exist by then."""
_current_run: ContextVar[AgentRun] = ContextVar("restante_agent_run")
_tool_place: ContextVar[str] = ContextVar("restante_tool_place", default="")


class _Codec(durable_exec.DurabilityCodec):
    """Saves a tool's result with its fields' aliases, which the model reads outside a handler too."""

    def dump(self, tp: Any, value: Any) -> Any:
        if tp is durable_exec.CallToolResult:
            return _get_adapter(tp).dump_python(value, mode="json", by_alias=True)
        return durable_exec.JSON_CODEC.dump(tp, value)

    def load(self, tp: Any, payload: Any) -> Any:
        return durable_exec.JSON_CODEC.load(tp, payload)


class RestanteDurability(durable_exec.BaseDurabilityCapability[AgentDepsT]):
    """Saves each model call and tool call as a step, and asks a person to approve marked tools.

    Outside a handler, the agent works as it does without this capability.

    Args:
        approvals: The question inbox for tools that need approval.
        **options: The `name`, `models` and `event_stream_handler` of any Pydantic AI engine.

    """

    engine_spec = durable_exec.DurabilityEngineSpec(
        engine_name="Restante",
        durable_unit_noun="step",
        durable_container_noun="handler",
        codec=_Codec(),
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
    )

    def __init__(self, *, approvals: str = "approvals", **options: Any) -> None:
        super().__init__(**options)
        self._approvals = approvals

    @property
    def in_durable_context(self) -> bool:
        return find_current_delivery() is not None

    def for_agent(self, agent: AbstractAgent[AgentDepsT, Any]) -> AbstractCapability[AgentDepsT]:
        if self.name or agent.name:
            return super().for_agent(agent)
        named = copy(self)
        named.name = "agent"
        return named.for_agent(agent)

    def get_durable_operation_backend(self) -> durable_exec.DurableOperationBackend[None]:
        roles = dict.fromkeys(("model", "event", "capability", "tool"))
        return _Backend(agent_name="", config=durable_exec.RoleBasedOperationConfig[None](**roles))

    def get_wrapper_toolset(
        self, toolset: AbstractToolset[AgentDepsT]
    ) -> AbstractToolset[AgentDepsT] | None:
        if self.in_durable_context:
            toolset.apply(_check_toolset)
        return super().get_wrapper_toolset(toolset)

    async def wrap_run(
        self, ctx: RunContext[AgentDepsT], *, handler: WrapRunHandler
    ) -> AgentRunResult[Any]:
        if (delivery := find_current_delivery()) is None:
            return await handler()
        async with start_run(delivery, self.name, self._approvals) as run:
            run_token, place_token = _current_run.set(run), _tool_place.set("")
            try:
                return await super().wrap_run(ctx, handler=handler)
            finally:
                _current_run.reset(run_token)
                _tool_place.reset(place_token)

    async def wrap_tool_execute(
        self,
        ctx: RunContext[AgentDepsT],
        *,
        call: ToolCallPart,
        handler: WrapToolExecuteHandler,
        **arguments: Any,
    ) -> Any:
        if not self.in_durable_context:
            return await handler(arguments["args"])
        place = _locate(ctx, call)
        if not ctx.tool_call_approved and _current_run.get().has_open_approval(place):
            raise ApprovalRequired
        token = _tool_place.set(place)
        try:
            return await super().wrap_tool_execute(ctx, call=call, handler=handler, **arguments)
        finally:
            _tool_place.reset(token)

    async def handle_deferred_tool_calls(
        self, ctx: RunContext[AgentDepsT], *, requests: DeferredToolRequests
    ) -> DeferredToolResults | None:
        if not self.in_durable_context:
            return None
        results: dict[str, ToolApproved | ToolDenied] = {}
        for call in requests.approvals:
            proposed = call.args_as_dict()
            ask = _current_run.get().ask_for_approval
            arguments, refusal = await ask(_locate(ctx, call), call.tool_name, proposed)
            if arguments is None:
                results[call.tool_call_id] = ToolDenied(refusal)
            elif arguments == proposed:
                results[call.tool_call_id] = ToolApproved()
            else:
                results[call.tool_call_id] = ToolApproved(override_args=arguments)
                call.args = arguments  # The model then sees the call that was made.
        return requests.build_results(approvals=results)


class _Backend(durable_exec.JournalCallableOperationBackend[None]):
    async def execute(
        self,
        *,
        operation_id: durable_exec.DurableOperationId,
        name: str,
        body: Callable[[], Awaitable[object]],
        **_: object,
    ) -> object:
        run, tool_place = _current_run.get(), _tool_place.get()

        async def call_model() -> object:
            _report(run, response := await body())
            return response

        if isinstance(operation_id, durable_exec.ModelRequestId):
            return await run.call_model(call_model)
        if isinstance(operation_id, durable_exec.ToolsetCallToolId):
            return await run.call_tool(tool_place, body)
        is_paid = isinstance(operation_id, durable_exec.ModelCompactMessagesId)
        place = f"{tool_place or run.turn}:{name.removeprefix('__')}"
        return await run.call(place, call_model if is_paid else body)


def _locate(ctx: RunContext[Any], call: ToolCallPart) -> str:
    """Return a tool call's place. A call that another tool makes has its ID as its position."""
    responses = (m for m in reversed(ctx.messages) if isinstance(m, ModelResponse))
    ids = [other.tool_call_id for other in next(responses, ModelResponse([])).tool_calls]
    position = ids.index(call.tool_call_id) + 1 if call.tool_call_id in ids else call.tool_call_id
    return _current_run.get().locate_tool(position, call.tool_name)


def _report(run: AgentRun, saved: Any) -> None:
    saved = saved.get("response", saved)  # A stream can wrap it.
    response = durable_exec.JSON_CODEC.load(ModelResponse, saved)
    cost = response.usage.cost
    if cost is None:
        with suppress(Exception):  # The model has no known price.
            cost = response.cost().total_price
    usage = response.usage
    run.report(usage.input_tokens, usage.output_tokens, None if cost is None else float(cost))


def _check_toolset(toolset: AbstractToolset[Any]) -> None:
    """Refuse a toolset that Pydantic AI runs outside any step, because each replay would repeat it."""
    kinds = type(toolset).__mro__
    own_kinds = kinds[: kinds.index(AbstractToolset)]
    if not any(kind.__module__.startswith("pydantic_ai") for kind in own_kinds):
        raise UserError(
            f"The calls of a {type(toolset).__name__} cannot be saved as steps. Wrap it, as in"
            ' DynamicToolset(lambda ctx: toolset, id="my-tools").'
        )
