"""The same scripted agent in each Python framework, for tests without a server."""

from __future__ import annotations

import json
import math
from dataclasses import dataclass, field

import agents
import pydantic_ai
from agents.testing import assistant_message
from openai.types.responses import ResponseFunctionToolCall
from pydantic_ai.models.function import FunctionModel

from restante_agent.contrib.openai_agents import RestanteRunner
from restante_agent.contrib.pydantic_ai import RestanteDurability

SEND = ("send", {"text": "Hello"})


@dataclass
class Script:
    """A model that makes each list of tool calls in turn, and then repeats the prompt and outputs.

    Each request uses 10 and 2 tokens. One whose prompt is in `failing` raises an error.
    After `bad_from` outputs, the model calls only a tool that does not exist.
    """

    turns: list = field(default_factory=list)
    failing: set = field(default_factory=set)
    prompts: list = field(default_factory=list)
    bad_from: float = math.inf

    def reply(self, prompt, outputs):
        if prompt in self.failing:
            raise ConnectionError("The model is down.")
        self.prompts.append(prompt)
        if len(outputs) >= self.bad_from:
            return [(f"bad_{len(outputs)}", "missing", {})]
        count = 0
        for turn in self.turns:
            if count == len(outputs):
                return [(f"call_{count + n}", *call) for n, call in enumerate(turn)]
            count += len(turn)
        return " | ".join([prompt, *map(str, outputs)])


def build_pydantic_model(script):
    async def respond(messages, _):
        parts = [part for message in messages for part in message.parts]
        (prompt,) = (part.content for part in parts if part.part_kind == "user-prompt")
        outputs = [p.content for p in parts if p.part_kind in ("tool-return", "retry-prompt")]
        reply = script.reply(prompt, outputs)
        usage = pydantic_ai.RequestUsage(input_tokens=10, output_tokens=2)
        if isinstance(reply, str):
            return pydantic_ai.ModelResponse([pydantic_ai.TextPart(reply)], usage=usage)
        calls = [pydantic_ai.ToolCallPart(name, given, key) for key, name, given in reply]
        return pydantic_ai.ModelResponse(calls, usage=usage)

    return FunctionModel(respond)


def build_pydantic_ai(script, *tools, name="bot", needs_approval=lambda: False, **options):
    """Return an async function that runs the agent. Its tools' errors go to the model."""

    class PassErrors(pydantic_ai.capabilities.AbstractCapability):
        async def on_tool_execute_error(self, ctx, *, error, **_):
            return f"Error: {error}"

    toolset = pydantic_ai.FunctionToolset(tools, id="tools")
    agent = pydantic_ai.Agent(
        build_pydantic_model(script),
        name=name,
        toolsets=[toolset.approval_required(lambda *_: needs_approval())],
        capabilities=[PassErrors(), RestanteDurability(**options)],
    )

    async def run(prompt="Go", context=None):
        return (await agent.run(prompt, deps=context)).output

    return run


class OpenAiModel(agents.Model):
    def __init__(self, script):
        self.script = script

    async def get_response(self, system_instructions, input, *_, **__):
        outputs = [item["output"] for item in input if "output" in item]
        reply = self.script.reply(input[0]["content"], outputs)
        usage = agents.Usage(requests=1, input_tokens=10, output_tokens=2)
        if isinstance(reply, str):
            return agents.ModelResponse([assistant_message(reply)], usage, None)
        calls = [
            ResponseFunctionToolCall(
                type="function_call", call_id=key, name=name, arguments=json.dumps(given)
            )
            for key, name, given in reply
        ]
        return agents.ModelResponse(calls, usage, None)

    def stream_response(self, *_, **__):
        raise NotImplementedError


def build_openai_agents(script, *tools, name="bot", needs_approval=lambda: False, **options):
    """Return an async function that runs the agent. Its tools' errors go to the model."""
    marks = {
        "needs_approval": lambda *_: needs_approval(),
        "failure_error_function": lambda _, error: f"Error: {error}",
    }
    wrapped = [agents.function_tool(tool, **marks) for tool in tools]
    agent = agents.Agent(name, model=OpenAiModel(script), tools=wrapped)

    async def run(prompt="Go", context=None):
        config = agents.RunConfig(tracing_disabled=True)
        running = RestanteRunner.run(agent, prompt, context=context, run_config=config, **options)
        return (await running).final_output

    return run


async def run_openai_agent(agent, prompt="Go", **options):
    config = agents.RunConfig(tracing_disabled=True, **options)
    return (await RestanteRunner.run(agent, prompt, run_config=config)).final_output
