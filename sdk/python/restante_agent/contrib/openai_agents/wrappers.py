"""The agents and models that `Runner` gets in a handler, whose calls are steps."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any, cast

import agents
from agents import Agent, Handoff, InputGuardrail, Model, ModelResponse, RunContextWrapper
from openai.types.responses import Response
from pydantic import TypeAdapter

from restante_agent.contrib.openai_agents.tools import Tools
from restante_agent.contrib.runs import AgentRun, refuse

_USAGE = TypeAdapter(agents.Usage)
_RESPONSE_FIELDS = ("response_id", "request_id", "raw_usage", "end_turn", "checkpoint_reason")


class Wrappers(agents.ModelProvider):
    """Wraps the agents and models of one run.

    Attributes:
        has_ended: Whether the run has ended.

    """

    def __init__(self, run: AgentRun, tools: Tools, provider: agents.ModelProvider) -> None:
        self.tools, self.has_ended = tools, False
        self._run, self._provider = run, provider
        self._agents: dict[int, _AgentView] = {}

    @property
    def is_active(self) -> bool:
        """False for code that has borrowed a wrapper, such as a tool. It acts like its original there."""
        return not (self.has_ended or self._run.is_in_call or self.tools.is_in_call)

    def get_model(self, model_name: str | None) -> Model:
        """Return a model of the run's own provider."""
        return _SavedModel(self._provider.get_model(model_name), self)

    def wrap_model(self, model: str | Model | None) -> str | Model | None:
        """Return a model whose calls are saved. A name is left to `get_model`."""
        return _SavedModel(model, self) if isinstance(model, Model) else model

    def wrap_config(self, config: agents.RunConfig) -> agents.RunConfig:
        """Return a copy of the run's settings."""
        model, guardrails = self.wrap_model(config.model), _run_first(config.input_guardrails or [])
        return replace(config, model=model, model_provider=self, input_guardrails=guardrails)

    def wrap_agent(self, agent: Agent[Any]) -> Agent[Any]:
        """Return the run's view of an agent."""
        agent = _unwrap(agent)
        return cast("Agent[Any]", self._agents.setdefault(id(agent), _AgentView(agent, self)))

    def wrap_handoff(self, target: Agent[Any] | Handoff[Any, Any]) -> Any:
        """Return a handoff to the run's view of its agent."""
        if isinstance(target, Agent):
            return self.wrap_agent(target)

        async def invoke(context: RunContextWrapper[Any], arguments: str) -> Agent[Any]:
            return self.wrap_agent(await target.on_invoke_handoff(context, arguments))

        return replace(target, on_invoke_handoff=invoke)

    def unwrap_agents(self, result: agents.RunResult) -> None:
        """Put the original agents into a result, so that ``result.last_agent is agent`` holds."""
        for holder in (result, *result.new_items):
            vars(holder).update({name: _unwrap(value) for name, value in vars(holder).items()})

    async def call_model(self, model: Model, *arguments: Any, **options: Any) -> ModelResponse:
        """Return the model's next response, or the saved one."""
        if not self.is_active:
            return await model.get_response(*arguments, **options)
        options["input"] = self.tools.add_edits(options["input"])

        async def call() -> dict[str, Any]:
            response = await model.get_response(*arguments, **options)
            self._run.report(response.usage.input_tokens, response.usage.output_tokens)
            if len(response.to_input_items()) > len(response.output):
                await refuse(
                    self._run.delivery,
                    "A response with a configuration_update cannot be saved. Use model_settings"
                    " instead of such input items, or put a whole run of Runner into one step.",
                )
            return _dump_response(response)

        response = _load_response(await self._run.call_model(call))
        await self.tools.read_calls(response)
        return response


class _AgentView:
    """An agent with wrapped models, tools and handoffs. A hook can change it like the original."""

    def __init__(self, agent: Agent[Any], wrappers: Wrappers) -> None:
        vars(self).update(_original=agent, _wrappers=wrappers)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return type(self._original)

    def __getattr__(self, name: str) -> Any:
        value, wrappers = getattr(vars(self)["_original"], name), vars(self)["_wrappers"]
        match name if wrappers.is_active else None:
            case "model":
                return wrappers.wrap_model(value)
            case "handoffs":
                return [wrappers.wrap_handoff(target) for target in value]
            case "input_guardrails":
                return _run_first(value)
            case "get_all_tools":
                return self._list_tools
        return value

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._original, name, value)

    def __eq__(self, other: object) -> bool:
        return bool(self._original == _unwrap(other))

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return repr(self._original)

    def __reduce_ex__(self, _: object) -> Any:
        return replace, (self._original,)  # A copy is a plain agent.

    async def _list_tools(self, context: RunContextWrapper[Any]) -> list[agents.Tool]:
        tools = await self._original.get_all_tools(context)
        return [await self._wrappers.tools.wrap(tool, self._original) for tool in tools]


class _SavedModel(Model):
    def __init__(self, model: Model, wrappers: Wrappers) -> None:
        self._model, self._wrappers = model, wrappers

    def __getattr__(self, name: str) -> Any:
        """Forward what the runner looks for on a provider's model, such as its prompt caching."""
        if name == "_model":  # A copy is being built.
            raise AttributeError(name)
        return getattr(self._model, name)

    async def get_response(self, *arguments: Any, **options: Any) -> ModelResponse:
        return await self._wrappers.call_model(self._model, *arguments, **options)

    def stream_response(self, *arguments: Any, **options: Any) -> AsyncIterator[Any]:
        return self._model.stream_response(*arguments, **options)

    def get_default_model_settings(self) -> agents.ModelSettings | None:
        return self._model.get_default_model_settings()

    def get_retry_advice(self, request: Any) -> agents.ModelRetryAdvice | None:
        return self._model.get_retry_advice(request)

    def _get_request_settings(self, *arguments: Any, **options: Any) -> agents.ModelSettings:
        return self._model._get_request_settings(*arguments, **options)  # noqa: SLF001 - a proxy

    async def _cleanup_on_run_end(self, owner: object) -> None:
        await self._model._cleanup_on_run_end(owner)  # noqa: SLF001 - a proxy


def _unwrap(value: Any) -> Any:
    return vars(value)["_original"] if type(value) is _AgentView else value


def _run_first(guardrails: list[InputGuardrail[Any]]) -> list[InputGuardrail[Any]]:
    """Check the input before the model. A replay would otherwise start a tool during the check."""
    return [replace(guardrail, run_in_parallel=False) for guardrail in guardrails]


def _dump_response(response: ModelResponse) -> dict[str, Any]:
    return {
        "output": [item.to_dict(mode="json", warnings=False) for item in response.output],
        "usage": _USAGE.dump_python(response.usage, mode="json"),
        **{name: getattr(response, name) for name in _RESPONSE_FIELDS},
    }


def _load_response(saved: dict[str, Any]) -> ModelResponse:
    items = saved.pop("output")
    response = ModelResponse(output=[], **saved)
    # Like the provider's client, accept items with missing fields.
    response.output = Response.model_construct(output=items).output
    return response
