"""Run a program's agents with the OpenAI Agents SDK."""

from __future__ import annotations

import base64
import re

import openai
from agents import (
    Agent,
    OpenAIResponsesModel,
    RunConfig,
    RunContextWrapper,
    Runner,
    ToolOutputImage,
    function_tool,
)
from pydantic_core import to_jsonable_python

from restante_agent.contrib.openai_agents import RestanteRunner
from tests.sdk.agents.interpreter import IMAGE, Answer, Case, Interpreter, Receipt, pass_ticks
from tests.sdk.agents.programs import INVALID, REPLY

IMAGE_URL = f"data:image/png;base64,{base64.b64encode(IMAGE).decode()}"


class OpenAIInterpreter(Interpreter):
    def __init__(self, request, delivery, world):
        super().__init__(request, delivery, world)
        self.client = self.connect(openai, openai.AsyncOpenAI)
        self.config = RunConfig(tracing_disabled=True)

    def build_agent(self, name):
        spec = self.program["agents"][name]
        return Agent(
            name=name,
            model=OpenAIResponsesModel("gpt-5", self.client),
            instructions=lambda wrapper, _: self.write_instructions(name, wrapper.context),
            output_type=Answer if spec["is_typed"] else None,
            tools=[
                self.build_delegate(t) if "agent" in t else self.build_tool(t)
                for t in spec["tools"]
            ],
        )

    def build_tool(self, tool):
        def call(wrapper: RunContextWrapper[Case], key: str, amount: int, mark: str):
            result = self.use_tool(tool, wrapper.context, key, amount, mark)
            if tool["result"] in ("error", "other error"):
                raise LookupError(f"No {key}.")
            return ToolOutputImage(image_url=IMAGE_URL) if tool["result"] == "file" else result

        async def call_async(wrapper: RunContextWrapper[Case], key: str, amount: int, mark: str):
            await pass_ticks(tool["ticks"])
            return call(wrapper, key, amount, mark)

        async def is_large(_wrapper, arguments, _call_id):
            return arguments["amount"] > 100

        is_typed = tool["result"] in ("typed", "other error") and tool["ticks"] == 0
        return function_tool(
            call if tool["is_blocking"] else call_async,
            name_override=tool["name"],
            needs_approval={None: False, "always": True, "if large": is_large}[tool["approval"]],
            output_type=Receipt if is_typed else None,
        )

    def build_delegate(self, tool):
        async def delegate(wrapper: RunContextWrapper[Case], input: str):
            return (await self.run_agent(tool["agent"], input, wrapper.context))[0]

        if tool["is_native"]:
            return self.build_agent(tool["agent"]).as_tool(tool["name"], "", run_config=self.config)
        return function_tool(delegate, name_override=tool["name"])

    async def run_plain(self, agent, items, **options):
        result = await Runner.run(agent, items, **options)
        while result.interruptions:
            state = result.to_state()
            for item in result.interruptions:
                key = re.search(r"key\d+", item.raw_item.arguments)
                if self.decide(key[0] if key else INVALID):
                    state.approve(item)
                else:
                    state.reject(item, rejection_message=REPLY)
            result = await Runner.run(agent, state, run_config=self.config)
        return result

    async def run_agent(self, name, text, case, *, has_file=False, history=None):
        image = {"type": "input_image", "image_url": IMAGE_URL, "detail": "auto"}
        content = [{"type": "input_text", "text": text}, image] if has_file else text
        items = (
            [*(history or []), {"role": "user", "content": content}]
            if history or has_file
            else text
        )
        agent, options = self.build_agent(name), {"context": case, "run_config": self.config}
        if self.is_plain:
            result = await self.run_plain(agent, items, **options)
        else:
            result = await RestanteRunner.run(agent, items, approvals=self.approvals, **options)
        usage = result.context_wrapper.usage
        tokens = [usage.input_tokens, usage.output_tokens, usage.input_tokens_details.cached_tokens]
        output = to_jsonable_python(result.final_output)
        return {"output": output, "usage": [usage.requests, *tokens]}, result.to_input_list()
