"""Tools, their guardrails and their results in the adapter for the OpenAI Agents SDK."""

from __future__ import annotations

import asyncio
import json
import sys
from datetime import date

import agents
import pytest
from agents import Agent, ToolGuardrailFunctionOutput, function_tool
from agents.mcp import MCPServerStdio
from agents.testing import ScriptedModel, assistant_message, function_call
from pydantic import BaseModel, Field, SecretStr

from restante_agent import Reject
from restante_agent.contrib.openai_agents import RestanteRunner
from restante_agent.testing import get_questions
from tests.sdk.python.contrib.frameworks import SEND, OpenAiModel, Script, run_openai_agent
from tests.sdk.python.contrib.replays import Job

pytestmark = pytest.mark.anyio

MCP_SERVER = """
from itertools import count
from mcp.server import MCPServer

server, numbers = MCPServer("counter"), count(1)
server.add_tool(lambda: str(next(numbers)), name="take")
server.run()
"""


class Account(BaseModel):
    name: str
    password: str = Field(repr=False)


class Login(BaseModel):
    password: SecretStr


class Watcher(agents.AgentHooks):
    def __init__(self):
        self.seen = []

    async def on_tool_start(self, context, agent, tool):
        self.seen.append(context.tool_arguments)

    async def on_tool_end(self, context, agent, tool, result):
        self.seen.append(result)


def build_agent(*turns, name="bot", **fields):
    return Agent(name, model=OpenAiModel(Script(list(turns))), **fields)


def decide_in_turn(*decisions):
    """Return a guardrail's function, which decides differently in each run."""
    outputs = {
        "allow": ToolGuardrailFunctionOutput.allow(),
        "reject": ToolGuardrailFunctionOutput.reject_content("Blocked."),
        "raise": ToolGuardrailFunctionOutput.raise_exception(),
    }
    remaining = iter(decisions)
    return lambda _: outputs[next(remaining)]


@pytest.mark.slow
@pytest.mark.parametrize("mcp_config", [{}, {"tool_needs_approval": True}])
async def test_tool_of_an_mcp_server_is_approved_and_saved(mcp_config):
    command = {"command": sys.executable, "args": ["-c", MCP_SERVER]}
    options = {"require_approval": "always", "client_session_timeout_seconds": 60}
    async with MCPServerStdio(command, **options) as server:
        agent = build_agent([("take", {})], mcp_servers=[server], mcp_config=mcp_config)
        job = Job(lambda _: run_openai_agent(agent))
        assert await job.run() is None
        job.answers["bot:tool:1.1:take"] = "accept"
        output = await job.run()
        del job.steps["bot:model:2"]
        assert await job.run() == output
    assert "'1'" in output


async def test_timeout_that_the_model_has_seen_is_saved():
    @function_tool(timeout=0.01)
    async def hang() -> str:
        await asyncio.Event().wait()

    job = Job(lambda _: run_openai_agent(build_agent([("hang", {})], tools=[hang])))
    assert "timed out" in await job.run()
    assert "timed out" in job.steps["bot:tool:1.1:hang"]["result"]


@pytest.mark.parametrize(("amount", "asks"), [(5, False), (900, True), ("900", True)])
async def test_rule_cannot_be_avoided_with_a_value_that_validation_converts(amount, asks):
    @function_tool(needs_approval=lambda _, given, __: given["amount"] == 900)
    def pay(amount: int) -> str:
        return "paid"

    agent = build_agent([("pay", {"amount": amount})], tools=[pay])
    job = Job(lambda _: run_openai_agent(agent))
    await job.run()
    assert bool(get_questions(job.delivery)) == asks


@pytest.mark.parametrize("order", [1, -1])
async def test_namesake_does_not_let_a_marked_tool_run(order):
    paid = []
    marked = function_tool(lambda: paid.append(1), name_override="pay", needs_approval=True)
    tools = [marked, function_tool(lambda: "free", name_override="pay")][::order]
    job = Job(lambda _: run_openai_agent(build_agent([("pay", {})], tools=tools)))
    await job.run()
    assert ("bot:model:1" in job.steps, paid) == (True, [])


async def test_nobody_is_asked_about_a_response_that_fails_the_run(send):
    agent = build_agent([SEND, ("missing", {})], tools=[function_tool(send, needs_approval=True)])
    job = Job(lambda _: run_openai_agent(agent))
    with pytest.raises(agents.ModelBehaviorError):
        await job.run()
    assert (get_questions(job.delivery), job.steps) == ({}, {})


async def test_retry_gets_past_broken_arguments_that_fail_the_run(send, sent):
    calls = [[function_call("send", text, call_id="c1")] for text in ('{"te', '{"text": "Hi"}')]
    model = ScriptedModel([*calls, [assistant_message("Done")]])
    agent = Agent("bot", model=model, tools=[function_tool(send, failure_error_function=None)])
    job = Job(lambda _: run_openai_agent(agent))
    with pytest.raises(agents.ModelBehaviorError):
        await job.run()
    assert (await job.run(), sent) == ("Done", ["Hi"])


async def word_later(_):
    return "Never ask again."


@pytest.mark.parametrize(
    ("formatter", "text"),
    [
        (lambda error: f"{error.kind} {error.default_message}", "approval_rejected The tool did"),
        (word_later, "Never ask again."),
        (lambda _: None, "a person declined"),
    ],
)
async def test_runs_formatter_words_a_refusal(send, formatter, text):
    agent = build_agent([SEND], tools=[function_tool(send, needs_approval=True)])
    job = Job(lambda _: run_openai_agent(agent, tool_error_formatter=formatter))
    job.answers["bot:tool:1.1:send"] = "decline"
    assert text in await job.run()


async def test_rule_is_not_applied_to_a_call_that_has_run(send, sent):
    tool = function_tool(send, needs_approval=lambda *_: bool(sent))
    job = Job(lambda _: run_openai_agent(build_agent([SEND], tools=[tool])))
    assert await job.run() == await job.run() == "Go | sent Hello"


@pytest.mark.parametrize(
    ("answer", "seen"),
    [
        ("decline", []),
        ({"decision": "edit", "value": {"text": "Hi"}}, ['{"text": "Hi"}', "sent Hi"]),
    ],
)
async def test_hooks_see_only_what_a_person_has_approved(send, answer, seen):
    agent = build_agent([SEND], tools=[function_tool(send, needs_approval=True)], hooks=Watcher())
    job = Job(lambda _: RestanteRunner.run(agent, "Go", run_config={"tracing_disabled": True}))
    job.answers["bot:tool:1.1:send"] = answer
    await job.run()
    result = await job.run()
    assert (agent.hooks.seen, result.tool_input_guardrail_results) == (seen * 2, [])


@pytest.mark.parametrize(("decision", "asks"), [("allow", True), ("reject", False)])
async def test_guardrail_can_check_a_call_before_its_question(send, decision, asks):
    guardrails = [agents.ToolInputGuardrail(decide_in_turn(decision))]
    tool = function_tool(send, needs_approval=True, tool_input_guardrails=guardrails)
    execution = agents.ToolExecutionConfig(pre_approval_tool_input_guardrails=True)
    job = Job(
        lambda _: run_openai_agent(build_agent([SEND], tools=[tool]), tool_execution=execution)
    )
    assert await job.run() == (None if asks else "Go | Blocked.")


@pytest.mark.parametrize("side", ["input", "output"])
@pytest.mark.parametrize("decisions", ["allow reject raise", "reject allow raise"])
async def test_replay_keeps_a_guardrails_decision(send, sent, side, decisions):
    guardrail = getattr(agents, f"tool_{side}_guardrail")(decide_in_turn(*decisions.split()))
    tool = function_tool(send, **{f"tool_{side}_guardrails": [guardrail]})
    job = Job(lambda _: run_openai_agent(build_agent([SEND], tools=[tool])))
    output, first_sent = await job.run(), list(sent)
    for _ in range(2):
        del job.steps["bot:model:2"]
        assert (await job.run(), sent) == (output, first_sent)


async def test_guardrail_that_has_failed_the_run_decides_again(send, sent):
    guardrail = agents.ToolInputGuardrail(decide_in_turn("raise", "allow"))
    agent = build_agent([SEND], tools=[function_tool(send, tool_input_guardrails=[guardrail])])
    job = Job(lambda _: run_openai_agent(agent))
    with pytest.raises(agents.ToolInputGuardrailTripwireTriggered):
        await job.run()
    assert (job.steps, sent) == ({}, [])
    assert await job.run() == "Go | sent Hello"


@pytest.mark.parametrize("formatter", [None, lambda error: f"It failed: {error.kind}"])
@pytest.mark.parametrize("behavior", ["return", "raise", "hang"])
async def test_model_reads_the_outcome_of_a_typed_tool(behavior, formatter):
    @function_tool(output_type=Account, timeout=0.01 if behavior == "hang" else None)
    async def look() -> Account:
        if behavior == "hang":
            await asyncio.Event().wait()
        if behavior == "raise":
            raise OSError("No route")
        return Account(name="Ana", password="hunter2")

    agent = build_agent([("look", {})], tools=[look])
    job = Job(lambda _: run_openai_agent(agent, tool_error_formatter=formatter))
    assert await job.run() == await job.run() == await job.handler(None)


async def test_model_reads_the_decline_of_a_typed_tool():
    look = function_tool(
        lambda: None, name_override="look", output_type=Account, needs_approval=True
    )
    job = Job(lambda _: run_openai_agent(build_agent([("look", {})], tools=[look])))
    job.answers["bot:tool:1.1:look"] = "decline"
    assert "a person declined" in await job.run()


@pytest.mark.parametrize(
    "result",
    [
        Account(name="Ana", password="hunter2"),
        (1, date(2027, 1, 5)),
        {"ok": True},
        None,
        {"restante:output": "a", "usage": "b"},
        {"receipt": b"%PDF\xff"},
        {"average": float("nan")},
    ],
)
async def test_model_reads_a_result_as_it_does_outside_a_handler(result):
    agent = build_agent([("look", {})], tools=[function_tool(lambda: result, name_override="look")])
    expected = await run_openai_agent(agent)
    job = Job(lambda _: run_openai_agent(agent))
    assert [await job.run(), await job.run()] == [expected, expected]


async def test_result_that_ends_the_run_keeps_its_type():
    account = Account(name="Ana", password="hunter2")
    look = function_tool(lambda: account, name_override="look")
    agent = build_agent(
        [("look", {})], tools=[look], tool_use_behavior="stop_on_first_tool", output_type=Account
    )
    job = Job(lambda _: run_openai_agent(agent))
    assert [await job.run(), await job.run()] == [account, account]


@pytest.mark.parametrize(
    "result",
    [
        Account(name="Ana", password="hunter2"),
        date(2027, 1, 5),
        agents.ToolOutputImage(image_url="data:image/png;base64,AAAA"),
    ],
)
async def test_hooks_and_tool_use_behavior_get_the_object_that_a_tool_returned(result):
    def look():
        return result

    def finish(_, results):
        return agents.ToolsToFinalOutputResult(results[0].output == result, "Same")

    look.__annotations__["return"] = type(result)
    fields = {"tools": [function_tool(look)], "tool_use_behavior": finish, "hooks": Watcher()}
    job = Job(lambda _: run_openai_agent(build_agent([("look", {})], **fields)))
    assert await job.run() == await job.run() == "Same"
    assert fields["hooks"].seen == ["{}", result] * 2
    assert json.dumps(job.steps).count("AAAA") <= 1


async def test_object_that_a_guardrail_would_not_get_again_is_refused(sent):
    @function_tool(tool_output_guardrails=[agents.ToolOutputGuardrail(decide_in_turn())])
    def look() -> Login:
        sent.append("look")
        return Login(password=SecretStr("hunter2"))

    job = Job(lambda _: run_openai_agent(build_agent([("look", {})], tools=[look])))
    for _ in range(2):
        with pytest.raises(Reject, match=r"not_durable.*Login.*Return JSON"):
            await job.run()
    assert sent == ["look"]
