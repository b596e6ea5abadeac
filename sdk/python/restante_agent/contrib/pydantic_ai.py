"""Make a Pydantic AI agent durable.

Give it a name and the capability: ``Agent(model, name="support", capabilities=[RestanteDurability()])``.
"""

from __future__ import annotations

import asyncio
import hashlib
import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from copy import deepcopy
from functools import cache, partial
from typing import Any

from pydantic import TypeAdapter
from pydantic_ai import (
    AbstractToolset,
    AgentRunResult,
    ApprovalRequired,
    BinaryContent,
    DeferredToolRequests,
    DeferredToolResults,
    FileUrl,
    ModelMessage,
    ModelResponse,
    RunContext,
    RunUsage,
    ToolApproved,
    ToolCallPart,
    ToolDenied,
    UserError,
    durable_exec,
)
from pydantic_ai.capabilities import WrapRunHandler, WrapToolExecuteHandler
from pydantic_ai.tools import AgentDepsT

from restante_agent.contrib.approvals import DEFAULT_INBOX, Approvals, check_open_approval
from restante_agent.contrib.runs import AgentRun, Function, start_run
from restante_agent.job.delivery import find_current_delivery
from restante_agent.types.outcomes import Reject

__all__ = ["RestanteDurability"]

_get_adapter: Callable[[Any], TypeAdapter[Any]] = cache(TypeAdapter)
"""Builds an adapter at its first use, because it knows only the event classes that exist by then."""
_current_run: ContextVar[AgentRun] = ContextVar("restante_agent_run")
_tool_place: ContextVar[str] = ContextVar("restante_tool_place", default="")
_ADDED_USAGE = "restante:usage"
_INPUT_PARTS = re.compile(r"user-prompt|text|file|compaction|speech|.*tool-(call|return)")
_PART_FIELDS = ("tool_name", "args", "content")
_REPEATABLE = (
    durable_exec.EventStreamHandlerId,
    durable_exec.ModelCountTokensId,
    durable_exec.ToolsetGetInstructionsId,
    durable_exec.ToolsetGetToolsId,
    durable_exec.ToolsetValidateToolArgumentsId,
)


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

    The agent needs a name, under which its calls are saved. Outside a handler, it works as it does
    without this capability.

    Args:
        approvals: The question inbox for tools that need approval. Or a function that gets a tool's
            name, its arguments and the run's `deps`, and returns the question's `to`, its `text` and
            other fields of `Delivery.ask`.
        **options: The `name`, `models` and `event_stream_handler` of any Pydantic AI engine.

    """

    engine_spec = durable_exec.DurabilityEngineSpec(
        engine_name="Restante",
        durable_unit_noun="step",
        durable_container_noun="handler",
        codec=_Codec(),
        unsupported_runtime_toolset_kinds=frozenset({"function", "mcp", "dynamic"}),
    )

    def __init__(self, *, approvals: Approvals = DEFAULT_INBOX, **options: Any) -> None:
        super().__init__(**options)
        self._approvals = approvals

    @property
    def in_durable_context(self) -> bool:
        return find_current_delivery() is not None

    def get_durable_operation_backend(self) -> durable_exec.DurableOperationBackend[None]:
        roles = dict.fromkeys(("model", "event", "capability", "tool"))
        return _Backend(agent_name="", config=durable_exec.RoleBasedOperationConfig[None](**roles))

    def get_wrapper_toolset(
        self, toolset: AbstractToolset[AgentDepsT]
    ) -> AbstractToolset[AgentDepsT] | None:
        with _refusing():
            if self.in_durable_context:
                toolset.apply(_check_toolset)
            return super().get_wrapper_toolset(toolset)

    async def wrap_run(
        self, ctx: RunContext[AgentDepsT], *, handler: WrapRunHandler
    ) -> AgentRunResult[Any]:
        if (delivery := find_current_delivery()) is None:
            return await handler()
        starting = start_run(
            delivery, self.name, self._approvals, prompt=_read_input(ctx), context=ctx.deps
        )
        async with starting as run:
            run_token, place_token = _current_run.set(run), _tool_place.set("")
            try:
                with _refusing():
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
        run, place = _current_run.get(), _locate(ctx, call)
        asks_itself = (run.peek(place) or {}).get("kind") == "approval_required"
        if run.was_asked(place) and not (ctx.tool_call_approved or asks_itself):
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
            if requests.approvals:
                check_open_approval()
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
        cache_key: tuple[Any, ...],
        **_: object,
    ) -> object:
        run, tool_place = _current_run.get(), _tool_place.get()
        if isinstance(operation_id, durable_exec.ModelRequestId):
            return await _call_model(run, body, messages=cache_key[1])
        if isinstance(operation_id, durable_exec.ToolsetCallToolId):
            ctx = next(item for item in cache_key if isinstance(item, RunContext))
            return await _call_tool(run, tool_place, body, ctx)
        if isinstance(operation_id, durable_exec.ModelCompactMessagesId):
            body = partial(_call_and_report, run, body)
        place = f"{tool_place or run.turn}:{name.removeprefix('__')}"
        return await run.call(place, body, can_repeat=isinstance(operation_id, _REPEATABLE))


async def _call_model(run: AgentRun, body: Function, messages: list[ModelMessage]) -> object:
    """Save a response. Of a job that runs at the provider, save only the start and the end."""
    call = partial(_call_and_report, run, body)
    if messages and _is_in_background(messages[-1]) and not run.has_next_response:
        await run.save_responses()
        polled = await call()
        if _is_in_background(_load_response(polled)):
            return polled
        call = partial(asyncio.sleep, 0, polled)
    return await run.call_model(call)


async def _call_tool(run: AgentRun, place: str, body: Function, ctx: RunContext[Any]) -> object:
    """Save a tool's result with the usage that it adds to the run's, such as that of another agent."""
    shared = ctx.usage

    async def call() -> object:
        before, ctx.usage = deepcopy(shared), deepcopy(shared)  # Other tools add to `shared`.
        try:
            result, added = await body(), ctx.usage - before
        finally:
            ctx.usage = shared
        if not added.has_values():
            return result
        return {**result, _ADDED_USAGE: durable_exec.JSON_CODEC.dump(RunUsage, added)}

    result = await run.call_tool(place, call)
    if _ADDED_USAGE in result:
        shared.incr(durable_exec.JSON_CODEC.load(RunUsage, result.pop(_ADDED_USAGE)))
    return result


def _read_input(ctx: RunContext[Any]) -> list[object]:
    """Return a run's history and prompt, without what a replay or a newer framework could change."""
    parts = (part for message in ctx.messages for part in message.parts)
    history = [
        [part.part_kind, *(_read_content(getattr(part, key, None)) for key in _PART_FIELDS)]
        for part in parts
        if _INPUT_PARTS.fullmatch(part.part_kind)
    ]
    return [*history, _read_content(ctx.prompt)]


def _read_content(content: object) -> object:
    if isinstance(content, list | tuple):
        return list(map(_read_content, content))
    if isinstance(content, BinaryContent):
        return hashlib.sha256(content.data).hexdigest()
    return content.url if isinstance(content, FileUrl) else content


def _locate(ctx: RunContext[Any], call: ToolCallPart) -> str:
    """Return a tool call's place. A call that another tool makes has its ID as its position."""
    responses = (m for m in reversed(ctx.messages) if isinstance(m, ModelResponse))
    ids = [other.tool_call_id for other in next(responses, ModelResponse([])).tool_calls]
    position = ids.index(call.tool_call_id) + 1 if call.tool_call_id in ids else call.tool_call_id
    return _current_run.get().locate_tool(position, call.tool_name)


def _load_response(saved: Any) -> ModelResponse:
    response: ModelResponse = durable_exec.JSON_CODEC.load(
        ModelResponse,
        saved.get("response", saved),  # A stream can wrap it.
    )
    return response


def _is_in_background(message: ModelMessage) -> bool:
    """Return whether a response only names a job of the provider, which the framework then polls."""
    if not isinstance(message, ModelResponse) or message.state != "suspended":
        return False
    return bool((message.provider_details or {}).get("background"))


async def _call_and_report(run: AgentRun, body: Function) -> object:
    response = _load_response(saved := await body())
    if _is_in_background(response):
        return saved
    cost = response.usage.cost
    if cost is None:
        with suppress(Exception):  # The model has no known price.
            cost = response.cost().total_price
    usage = response.usage
    run.report(usage.input_tokens, usage.output_tokens, None if cost is None else float(cost))
    return saved


@contextmanager
def _refusing() -> Iterator[None]:
    """Move the event to quarantine if Pydantic AI finds that a run cannot be durable."""
    try:
        yield
    except UserError as error:
        delivery = find_current_delivery()
        if delivery is None or not re.search("Restante|durable", str(error)):
            raise
        delivery.job.calls.record(refusal := Reject(f"not_durable: {error}"))
        raise refusal from error


def _check_toolset(toolset: AbstractToolset[Any]) -> None:
    """Refuse a toolset that Pydantic AI runs outside any step, because each replay would repeat it."""
    kinds = type(toolset).__mro__
    own_kinds = kinds[: kinds.index(AbstractToolset)]
    if not any(kind.__module__.startswith("pydantic_ai") for kind in own_kinds):
        raise UserError(
            f"Restante cannot save the calls of a {type(toolset).__name__} as steps. Wrap it, as in"
            ' DynamicToolset(lambda ctx: toolset, id="my-tools").'
        )
