"""Print what reaches a handler when a tool raises an outcome, for each framework and kind of tool."""

# ruff: noqa: T201 - the test reads the output

import asyncio
import inspect

import agents
import pydantic_ai
from agents.testing import ScriptedModel, assistant_message, function_call
from langchain_core.messages import AIMessage
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode
from pydantic_ai.models.test import TestModel

from restante_agent import AttemptFailed, Outage, Reject, Release
from restante_agent.errors import Stopped
from restante_agent.types import Publication, Waiting


async def run_openai(tools):
    calls = [function_call(tool.__name__, {}, call_id=tool.__name__) for tool in tools]
    model = ScriptedModel([calls, [assistant_message("Done.")]])
    agent = agents.Agent(name="Assistant", tools=[agents.function_tool(tool) for tool in tools])
    config = agents.RunConfig(model=model, tracing_disabled=True)
    await agents.Runner.run(agent, "Refund.", run_config=config)


async def run_pydantic_ai(tools):
    await pydantic_ai.Agent(TestModel(), tools=tools).run("Refund.")


async def run_langgraph(tools):
    builder = StateGraph(MessagesState).add_node(ToolNode(tools, handle_tool_errors=True))
    graph = builder.add_edge(START, "tools").compile()
    calls = [{"name": tool.__name__, "args": {}, "id": tool.__name__} for tool in tools]
    inputs = {"messages": [AIMessage("", tool_calls=calls)]}
    if any(map(inspect.iscoroutinefunction, tools)):
        await graph.ainvoke(inputs)
    else:
        graph.invoke(inputs)


async def try_outcome(run, outcome):
    def refund() -> str:
        """Refund an order."""
        raise outcome.with_traceback(None)

    async def refund_async() -> str:
        """Refund an order."""
        return refund()

    for tools in ([refund], [refund_async], [refund, refund_async]):
        ending = "lost"
        try:
            await run(tools)
        except* type(outcome):
            ending = "arrived"
        print(ending, type(outcome).__name__, run.__name__, *(tool.__name__ for tool in tools))


for framework in (run_openai, run_pydantic_ai, run_langgraph):
    for raised in (
        Waiting(Publication(payload={})),
        Reject(),
        Release(),
        AttemptFailed(),
        Outage(),
        Stopped(),
    ):
        asyncio.run(try_outcome(framework, raised))
