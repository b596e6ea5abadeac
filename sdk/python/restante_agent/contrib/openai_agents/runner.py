"""The replacement for the Agents SDK's `Runner`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from functools import partial
from typing import Any

import agents
from agents import Agent, RunResult, RunResultStreaming, StreamEvent
from pydantic_core import to_jsonable_python

from restante_agent.contrib.approvals import DEFAULT_INBOX, Approvals, check_open_approval
from restante_agent.contrib.openai_agents.agent_tools import NestedRunner
from restante_agent.contrib.openai_agents.tools import QuestionError, Tools
from restante_agent.contrib.openai_agents.wrappers import Wrappers
from restante_agent.contrib.runs import refuse, start_run
from restante_agent.job.delivery import find_current_delivery
from restante_agent.types.outcomes import Reject

_GENERATED_FIELDS = ("id", "call_id", "status", "provider_data")


class RestanteRunner:
    """Saves each model call and tool call as a step, and asks a person to approve marked tools.

    Outside a handler, it only calls `Runner`.
    """

    @staticmethod
    async def run(
        starting_agent: Agent[Any],
        input: Any,
        *,
        approvals: Approvals = DEFAULT_INBOX,
        **options: Any,
    ) -> RunResult:
        """Run an agent like `Runner.run`.

        Args:
            starting_agent: The agent. Its name is the start of the names of the run's steps.
            input: The prompt or the history, which must be the same in each run of the handler.
            approvals: The question inbox for its tools. Or a function of a tool's name, its
                arguments and the run's `context`, which returns the question's `to` and `text`.
            **options: The other arguments of `Runner.run`.

        """
        if (delivery := find_current_delivery()) is None:
            return _check_result(await agents.Runner.run(starting_agent, input, **options))
        config = options.pop("run_config", None) or agents.RunConfig()
        config = agents.RunConfig(**config) if isinstance(config, dict) else config
        if reason := _explain_refusal(input, config, options):
            await refuse(delivery, reason)
        prompt, context = _describe_prompt(input, options), options.get("context")
        context = context.context if isinstance(context, agents.RunContextWrapper) else context
        name = starting_agent.name
        async with start_run(delivery, name, approvals, prompt=prompt, context=context) as run:
            run_nested = partial(RestanteRunner.run, approvals=approvals)
            nested = NestedRunner(run_nested, RestanteRunner.run_streamed)
            tools = Tools(run, nested, has_hooks=options.get("hooks") is not None)
            wrappers = Wrappers(run, tools, config.model_provider)
            agent, config = wrappers.wrap_agent(starting_agent), wrappers.wrap_config(config)
            try:
                result = await agents.Runner.run(agent, input, run_config=config, **options)
            except QuestionError as wrapped:
                raise wrapped.error from wrapped.error.__cause__
            finally:
                wrappers.has_ended = True
        if result.interruptions:
            await refuse(
                delivery,
                "A hosted MCP tool needs approval. Give it an on_approval_request function that"
                " calls current_delivery().ask.",
            )
        wrappers.unwrap_agents(result)
        tools.remove_own_guardrails(result)
        return result

    @staticmethod
    def run_sync(
        starting_agent: Agent[Any],
        input: Any,
        *,
        approvals: Approvals = DEFAULT_INBOX,
        **options: Any,
    ) -> RunResult:
        """Run an agent like `Runner.run_sync`. It takes the arguments of `run`."""
        if find_current_delivery() is None:
            return _check_result(agents.Runner.run_sync(starting_agent, input, **options))
        with asyncio.Runner() as runner:
            running = RestanteRunner.run(starting_agent, input, approvals=approvals, **options)
            return runner.run(running)

    @staticmethod
    def run_streamed(*arguments: Any, **options: Any) -> RunResultStreaming:
        """Run an agent like `Runner.run_streamed`. In a handler, move the event to quarantine."""
        if (delivery := find_current_delivery()) is not None:
            error = Reject(
                "not_durable: A replay could not repeat an agent's stream. Use RestanteRunner.run,"
                " and as_tool without on_stream. To show progress, call delivery.report in hooks."
            )
            delivery.job.calls.record(error)
            raise error
        options.pop("approvals", None)
        result = agents.Runner.run_streamed(*arguments, **options)
        stream_events = result.stream_events

        async def stream_and_check() -> AsyncIterator[StreamEvent]:
            async with aclosing(stream_events()) as events:  # type: ignore[type-var]
                async for event in events:
                    yield event
            if result.interruptions:
                check_open_approval()

        result.stream_events = stream_and_check  # type: ignore[method-assign]
        return result


def _check_result(result: RunResult) -> RunResult:
    if result.interruptions:
        check_open_approval()
    return result


def _explain_refusal(input: object, config: agents.RunConfig, options: dict[str, Any]) -> str:
    """Return why a run with these arguments cannot be replayed, or an empty string."""
    if options.get("session") is not None:
        return (
            "Each replay would change the session again. Read and write the session in steps, and"
            " pass its items as the input."
        )
    if config.sandbox is not None:
        return (
            "Each replay would change the sandbox again. Put a whole run of Runner into one step."
        )
    if config.input_queue is not None:
        return (
            "A replay would not get the messages of an input_queue at the same time. Read new"
            " messages in a step, and start another run with them."
        )
    if isinstance(input, agents.RunState):
        return (
            "The calls of a resumed RunState cannot be saved as steps. Pass the prompt, or the"
            " result's to_input_list(). RestanteRunner asks for approvals and continues by itself."
        )
    return ""


def _describe_prompt(input: object, options: dict[str, Any]) -> object:
    """Return the prompt and the history, including the part that the provider stores."""
    items = [{"role": "user", "content": input}] if isinstance(input, str) else input
    plain = to_jsonable_python(items, bytes_mode="hex", fallback=str)
    return {
        "items": [
            {key: value for key, value in item.items() if key not in _GENERATED_FIELDS}
            if item.keys() - {"type", "id"}
            else item  # A reference to a stored item.
            for item in plain
            if item.get("role") not in ("system", "developer")
        ],
        "stored": [options.get("conversation_id"), options.get("previous_response_id")],
    }
