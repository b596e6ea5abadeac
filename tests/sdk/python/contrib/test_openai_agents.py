"""What is particular to the adapter for the OpenAI Agents SDK."""

from __future__ import annotations

import asyncio
import sys
from datetime import date

import agents
import anyio.lowlevel
import pytest
from agents import Agent, function_tool
from agents.mcp import MCPServerStdio
from agents.tool_context import ToolContext
from pydantic import BaseModel, Field

from restante_agent import Reject
from restante_agent.contrib.openai_agents import RestanteRunner
from restante_agent.testing import get_questions, get_saved_steps, make_delivery, run_handler
from tests.sdk.python.contrib.frameworks import OpenAiModel, Script, run_openai_agent
from tests.sdk.python.contrib.replays import Job

MCP_SERVER = """
from itertools import count
from mcp.server import MCPServer

server, numbers = MCPServer("counter"), count(1)
server.add_tool(lambda: str(next(numbers)), name="take")
server.run()
"""


def build_agent(*turns, name="bot", **fields):
    return Agent(name, model=OpenAiModel(Script(list(turns))), **fields)


def test_blocking_handler_saves_the_calls_of_the_run_configs_model():
    config = {"model": OpenAiModel(Script()), "tracing_disabled": True}
    delivery = make_delivery()
    result = run_handler(
        lambda _: RestanteRunner.run_sync(Agent("bot"), "Go", run_config=config), delivery
    )
    assert (result.final_output, list(get_saved_steps(delivery))) == ("Go", ["bot:model:1"])


@pytest.mark.anyio
@pytest.mark.parametrize("wrap", [lambda agent: agent, agents.handoff])
async def test_calls_after_a_handoff_are_saved(wrap):
    numbers = iter(range(9))
    take = function_tool(lambda: next(numbers), name_override="take")
    turns = [("transfer_to_clerk", {})], [("take", {})]
    clerk = build_agent(*turns, name="clerk", tools=[take])
    front = build_agent(*turns, handoffs=[wrap(clerk)])
    clerk.handoffs.append(front)
    job = Job(lambda _: run_openai_agent(front))
    assert (await job.run()).endswith("| 0")
    del job.steps["bot:model:3"]
    assert (await job.run()).endswith("| 0")
    assert (clerk.tools, clerk.handoffs) == ([take], [front])


@pytest.mark.anyio
async def test_last_agent_can_run_again():
    agent, config = build_agent(), {"tracing_disabled": True}

    async def handle(_):
        first = await RestanteRunner.run(agent, "a", run_config=config)
        return await RestanteRunner.run(first.last_agent, "b", run_config=config)

    job = Job(handle)
    result = await job.run()
    assert (result.final_output, list(job.steps)) == ("b", ["bot:model:1", "bot#2:model:1"])
    assert result.last_agent == agent
    assert await run_openai_agent(result.last_agent, "c") == "c"


@pytest.mark.anyio
@pytest.mark.slow
async def test_tool_of_an_mcp_server_is_approved_and_saved():
    command = {"command": sys.executable, "args": ["-c", MCP_SERVER]}
    options = {"require_approval": "always", "client_session_timeout_seconds": 60}
    async with MCPServerStdio(command, **options) as server:
        agent = build_agent([("take", {})], mcp_servers=[server])
        job = Job(lambda _: run_openai_agent(agent))
        assert await job.run() is None
        job.answers["bot:tool:1.1:take"] = "accept"
        output = await job.run()
        del job.steps["bot:model:2"]
        assert await job.run() == output
    assert "'1'" in output


@pytest.mark.anyio
async def test_timeout_that_the_model_has_seen_is_saved():
    @function_tool(timeout=0.01)
    async def hang() -> str:
        await asyncio.Event().wait()

    job = Job(lambda _: run_openai_agent(build_agent([("hang", {})], tools=[hang])))
    assert "timed out" in await job.run()
    assert "timed out" in job.steps["bot:tool:1.1:hang"]["result"]


@pytest.mark.anyio
@pytest.mark.parametrize(("amount", "asks"), [(5, False), (900, True), ("900", True)])
async def test_rule_cannot_be_avoided_with_a_value_that_validation_converts(amount, asks):
    @function_tool(needs_approval=lambda _, given, __: given["amount"] == 900)
    def pay(amount: int) -> str:
        return "paid"

    agent = build_agent([("pay", {"amount": amount})], tools=[pay])
    job = Job(lambda _: run_openai_agent(agent))
    await job.run()
    assert bool(get_questions(job.delivery)) == asks


@pytest.mark.anyio
@pytest.mark.parametrize("order", [1, -1])
async def test_namesake_does_not_let_a_marked_tool_run(order):
    paid = []
    marked = function_tool(lambda: paid.append(1), name_override="pay", needs_approval=True)
    tools = [marked, function_tool(lambda: "free", name_override="pay")][::order]
    job = Job(lambda _: run_openai_agent(build_agent([("pay", {})], tools=tools)))
    await job.run()
    assert ("bot:model:1" in job.steps, paid) == (True, [])


@pytest.mark.quick
@pytest.mark.anyio
async def test_what_each_replay_would_repeat_is_refused():
    helper = build_agent(name="helper").as_tool("helper", "Helps.")
    for tool in (helper, agents.LocalShellTool(executor=lambda _: "")):
        with pytest.raises(Reject, match="Use a function tool"):
            await Job(lambda _: run_openai_agent(build_agent(tools=[tool]))).run()  # noqa: B023
    with pytest.raises(Reject, match="session in steps"):
        await Job(lambda _: RestanteRunner.run(build_agent(), "Go", session=object())).run()


class Account(BaseModel):
    name: str
    password: str = Field(repr=False)


@pytest.mark.anyio
@pytest.mark.parametrize(
    "result",
    [
        Account(name="Ana", password="hunter2"),
        (1, date(2027, 1, 5)),
        {"ok": True},
        None,
        {"receipt": b"%PDF\xff"},
        {"average": float("nan")},
    ],
)
async def test_model_reads_a_result_as_it_does_outside_a_handler(result):
    agent = build_agent([("look", {})], tools=[function_tool(lambda: result, name_override="look")])
    expected = await run_openai_agent(agent)
    job = Job(lambda _: run_openai_agent(agent))
    assert [await job.run(), await job.run()] == [expected, expected]


@pytest.mark.anyio
async def test_model_call_inside_a_tool_is_a_part_of_its_step():
    class Summarizing(Script):
        def reply(self, prompt, outputs):
            return "Short" if prompt == "Summarize" else super().reply(prompt, outputs)

    @function_tool
    async def summarize(context: ToolContext) -> str:
        inner, config = Agent("inner", model=context.agent.model), {"tracing_disabled": True}
        return (await agents.Runner.run(inner, "Summarize", run_config=config)).final_output

    agent = Agent("bot", model=OpenAiModel(Summarizing([[("summarize", {})]])), tools=[summarize])
    job = Job(lambda _: run_openai_agent(agent))
    assert [await job.run(), await job.run()] == ["Go | Short"] * 2


@pytest.mark.anyio
async def test_result_that_ends_the_run_keeps_its_type():
    account = Account(name="Ana", password="hunter2")
    look = function_tool(lambda: account, name_override="look")
    agent = build_agent(
        [("look", {})], tools=[look], tool_use_behavior="stop_on_first_tool", output_type=Account
    )
    job = Job(lambda _: run_openai_agent(agent))
    assert [await job.run(), await job.run()] == [account, account]


@pytest.mark.anyio
@pytest.mark.parametrize("is_in_config", [False, True])
async def test_nobody_is_asked_about_input_that_a_guardrail_blocks(is_in_config):
    @agents.input_guardrail
    async def block(*_):
        for _ in range(100):  # A model call that ran beside this check would now finish.
            await anyio.lowlevel.checkpoint()
        return agents.GuardrailFunctionOutput(None, tripwire_triggered=True)

    guarded = {"input_guardrails": [block]}
    pay = function_tool(lambda: "paid", name_override="pay", needs_approval=True)
    agent = build_agent([("pay", {})], tools=[pay], **{} if is_in_config else guarded)
    job = Job(lambda _: run_openai_agent(agent, **guarded if is_in_config else {}))
    with pytest.raises(agents.InputGuardrailTripwireTriggered):
        await job.run()
    assert (get_questions(job.delivery), agent.model.script.prompts) == ({}, [])
