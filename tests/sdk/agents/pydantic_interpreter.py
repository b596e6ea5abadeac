"""Run a program's agents with Pydantic AI."""

from __future__ import annotations

from functools import partial

import anthropic
import openai
from pydantic_ai import (
    Agent,
    ApprovalRequired,
    BinaryContent,
    ModelRetry,
    RunContext,
    Tool,
    ToolDenied,
)
from pydantic_ai.capabilities import HandleDeferredToolCalls
from pydantic_ai.exceptions import ToolFailed
from pydantic_ai.models.anthropic import AnthropicModel
from pydantic_ai.models.openai import OpenAIResponsesModel
from pydantic_ai.providers.anthropic import AnthropicProvider
from pydantic_ai.providers.openai import OpenAIProvider
from pydantic_core import to_jsonable_python

from restante_agent.contrib.pydantic_ai import RestanteDurability
from tests.sdk.agents.interpreter import IMAGE, Answer, Case, Interpreter, pass_ticks
from tests.sdk.agents.programs import REPLY

TOOL_RETRIES = 20


class PydanticInterpreter(Interpreter):
    def __init__(self, request, delivery, world):
        super().__init__(request, delivery, world)
        if self.program["provider"] == "anthropic":
            self.client = self.connect(anthropic, anthropic.AsyncAnthropic)
            provider = AnthropicProvider(anthropic_client=self.client)
            self.model = AnthropicModel(
                "claude-sonnet-5-5", provider=provider, settings={"max_tokens": 1000}
            )
        else:
            self.client = self.connect(openai, openai.AsyncOpenAI)
            self.model = OpenAIResponsesModel(
                "gpt-5", provider=OpenAIProvider(openai_client=self.client)
            )
        self.agents = {
            name: self.build_agent(name, spec) for name, spec in self.program["agents"].items()
        }

    def build_agent(self, name, spec):
        if self.is_plain:
            capability = HandleDeferredToolCalls(handler=self.approve)
        else:
            capability = RestanteDurability(approvals=self.approvals)
        return Agent(
            self.model,
            name=name,
            deps_type=Case,
            instructions=lambda ctx: self.write_instructions(name, ctx.deps),
            output_type=Answer if spec["is_typed"] else str,
            retries=spec["retries"],
            tools=[self.build_tool(tool) for tool in spec["tools"]],
            capabilities=[capability],
        )

    async def approve(self, _, requests):
        approvals = {
            call.tool_call_id: self.decide(call.args_as_dict()["key"]) or ToolDenied(REPLY)
            for call in requests.approvals
        }
        return requests.build_results(approvals=approvals)

    def build_tool(self, tool):
        def call(ctx: RunContext[Case], key: str, amount: int, mark: str):
            if tool["approval"] == "if large" and amount > 100 and not ctx.tool_call_approved:
                raise ApprovalRequired
            result = self.use_tool(tool, ctx.deps, key, amount, mark)
            if tool["result"] in ("error", "other error"):
                raise (ModelRetry if tool["result"] == "error" else ToolFailed)(f"No {key}.")
            return (
                BinaryContent(IMAGE, media_type="image/png") if tool["result"] == "file" else result
            )

        async def call_async(ctx: RunContext[Case], key: str, amount: int, mark: str):
            await pass_ticks(tool["ticks"])
            return call(ctx, key, amount, mark)

        async def delegate(ctx: RunContext[Case], input: str):
            return (
                await self.agents[tool["agent"]].run(input, deps=ctx.deps, usage=ctx.usage)
            ).output

        build = partial(Tool, name=tool["name"], max_retries=TOOL_RETRIES)
        if "agent" in tool:
            return build(delegate)
        function = call if tool["is_blocking"] else call_async
        return build(function, requires_approval=tool["approval"] == "always")

    async def run_agent(self, name, text, case, *, has_file=False, history=None):
        prompt = [text, BinaryContent(IMAGE, media_type="image/png")] if has_file else text
        result = await self.agents[name].run(prompt, deps=case, message_history=history)
        names = ("requests", "input_tokens", "output_tokens", "cache_read_tokens", "tool_calls")
        usage = {name: getattr(result.usage, name) for name in names}
        return {"output": to_jsonable_python(result.output), "usage": usage}, result.all_messages()
