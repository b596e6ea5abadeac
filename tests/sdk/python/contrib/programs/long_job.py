"""The agent of `test_long_job`, for the framework in the first argument. It restarts when killed."""

import asyncio
import os
import sys

import httpx2

from restante_agent import AsyncAgent, AsyncClient, current_delivery, render_untrusted


async def call(tool, **arguments):
    async with httpx2.AsyncClient(base_url=os.environ["TOOLS_URL"], verify=False) as tools:
        return (await tools.post("/tool", json={"tool": tool, **arguments})).json()["output"]


async def look_up(key: str) -> str:
    if (output := await call("look_up", key=key)).startswith("failed"):
        raise ToolError(output)
    return output


async def research(key: str) -> str:
    answer = await current_delivery().ask("research", os.environ["RESEARCHER"], {"text": key})
    return f"{await call('research', key=key)} {answer.value}"


async def refund(key: str, amount: int) -> str:
    return await call("refund", key=key, amount=amount)


async def delete_account(key: str) -> str:
    return await call("delete_account", key=key)


if sys.argv[1] == "pydantic_ai":
    from pydantic_ai import Agent, Tool
    from pydantic_ai import ModelRetry as ToolError

    from restante_agent.contrib.pydantic_ai import RestanteDurability

    marked = [Tool(tool, requires_approval=True) for tool in (refund, delete_account)]
    tools = [look_up, research, *marked]
    agent = Agent("openai:scripted", name="agent", tools=tools, capabilities=[RestanteDurability()])

    async def handle(delivery):
        return (await agent.run(render_untrusted(delivery.event))).output

else:
    from agents import Agent, function_tool

    from restante_agent.contrib.openai_agents import RestanteRunner

    ToolError = ValueError
    marked = [function_tool(tool, needs_approval=True) for tool in (refund, delete_account)]
    tools = [function_tool(look_up, failure_error_function=lambda _, error: str(error))]
    agent = Agent("agent", model="scripted", tools=[*tools, function_tool(research), *marked])

    async def handle(delivery):
        run = await RestanteRunner.run(agent, render_untrusted(delivery.event), max_turns=40)
        return run.final_output


async def main():
    async with AsyncClient() as client:
        await AsyncAgent(client, handle).run()


import openai.resources.responses  # noqa: E402, F401 - so that no restart has to import it

while os.fork():
    os.wait()
asyncio.run(main())
