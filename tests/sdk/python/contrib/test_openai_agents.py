"""Runs, models and nested agents in the adapter for the OpenAI Agents SDK."""

from __future__ import annotations

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from copy import copy
from dataclasses import dataclass

import agents
import anyio.lowlevel
import httpx2
import openai
import pytest
from agents import Agent, RunContextWrapper, function_tool
from agents.testing import ScriptedModel, assistant_message, function_call
from agents.tool_context import ToolContext

from restante_agent import Reject
from restante_agent.contrib.openai_agents import RestanteRunner
from restante_agent.testing import get_questions, get_saved_steps, make_delivery, run_handler
from tests.sdk.python.contrib.frameworks import SEND, OpenAiModel, Script, run_openai_agent
from tests.sdk.python.contrib.replays import Job

pytestmark = pytest.mark.anyio

UNTRACED = {"tracing_disabled": True}


@dataclass
class Case:
    account: str = "default"


@dataclass
class ByPrompt:
    """A script for several runs, with the turns for each prompt."""

    turns: dict

    def reply(self, prompt, outputs):
        return Script(self.turns.get(prompt, [])).reply(prompt, outputs)


def build_agent(*turns, name="bot", **fields):
    return Agent(name, model=OpenAiModel(Script(list(turns))), **fields)


def run(agent, prompt="Go", **options):
    return RestanteRunner.run(agent, prompt, run_config=UNTRACED, **options)


def build_provider_model(requests, *outputs):
    """Return OpenAI's real model, whose server answers with each list of items in turn."""

    def respond(request):
        requests.append(json.loads(request.content))
        body = {"id": f"resp_{len(requests)}", "output": outputs[len(requests) - 1]}
        return httpx2.Response(200, json=body, headers={"x-request-id": "req_1"})

    http = httpx2.AsyncClient(transport=httpx2.MockTransport(respond))
    return agents.OpenAIResponsesModel("gpt-5", openai.AsyncOpenAI(api_key="-", http_client=http))


def test_blocking_handler_saves_the_calls_of_the_run_configs_model():
    config = {"model": OpenAiModel(Script()), "tracing_disabled": True}
    delivery = make_delivery()
    result = run_handler(
        lambda _: RestanteRunner.run_sync(Agent("bot"), "Go", run_config=config), delivery
    )
    assert (result.final_output, list(get_saved_steps(delivery))) == ("Go", ["bot:model:1"])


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


async def test_last_agent_can_run_again():
    agent, config = build_agent(), {"tracing_disabled": True}

    async def handle(_):
        first = await RestanteRunner.run(agent, "a", run_config=config)
        return await RestanteRunner.run(first.last_agent, "b", run_config=config)

    job = Job(handle)
    result = await job.run()
    assert (result.final_output, list(job.steps)) == ("b", ["bot:model:1", "bot#2:model:1"])
    assert result.last_agent is result.new_items[0].agent is agent
    assert await run_openai_agent(result.last_agent, "c") == "c"


async def test_hook_can_compare_change_and_copy_its_agent(send, sent):
    class Hooks(agents.RunHooks):
        async def on_agent_start(self, context, agent):
            if agent == original:
                agent.tools = [function_tool(send)]
            copies.extend([copy(agent), agent.clone()])

    original, copies = build_agent([SEND]), []
    job = Job(lambda _: run(original, hooks=Hooks()))
    await job.run()
    assert ((await job.run()).final_output, sent) == ("Go | sent Hello", ["Hello"])
    assert all(type(agent) is Agent and agent.model is original.model for agent in copies)


async def test_history_of_an_earlier_run_counts_without_its_instructions(send):
    agent, times = build_agent([SEND], tools=[function_tool(send)]), iter(range(9))

    async def handle(_):
        history = (await run(agent)).to_input_list()
        return await run(agent, [*history, {"role": "developer", "content": f"{next(times)}"}])

    job = Job(handle)
    assert (await job.run()).final_output == (await job.run()).final_output


@pytest.mark.parametrize(
    "make_options",
    [
        lambda value: {"conversation_id": value},
        lambda value: {"previous_response_id": value},
        lambda value: {"prompt": [{"role": "user", "content": "Go"}, {"id": value}]},
    ],
)
async def test_replay_with_another_stored_history_is_refused(make_options):
    agent, values = build_agent(), iter("aab")
    job = Job(lambda _: run(agent, **make_options(next(values))))
    await job.run()
    await job.run()
    with pytest.raises(Reject, match="another prompt or history"):
        await job.run()


@pytest.mark.parametrize("wrap", [lambda context: context, RunContextWrapper])
@pytest.mark.parametrize("is_nested", [False, True])
async def test_tool_that_changes_the_context_is_refused(wrap, is_nested):
    @function_tool
    def choose(context: RunContextWrapper) -> str:
        context.context.account = "A-17"
        return "chosen"

    agent = build_agent([("choose", {})], tools=[choose])
    if is_nested:
        agent = build_agent([("ask", {"input": "a"})], tools=[agent.as_tool("ask", "Asks.")])
    job = Job(lambda _: run(agent, context=wrap(Case())))
    for _ in range(2):
        with pytest.raises(Reject, match=r"not_durable.*choose"):
            await job.run()


@pytest.mark.parametrize("config", [None, UNTRACED])
async def test_agent_in_a_tool_asks_once_and_keeps_its_usage(send, sent, config):
    billing = build_agent([SEND], name="billing", tools=[function_tool(send, needs_approval=True)])
    tool = billing.as_tool("billing", "Handles refunds.", run_config=config)
    support = build_agent([("billing", {"input": "Refund"})], tools=[tool])
    job = Job(lambda _: run(support, approvals="finance"))
    assert await job.run() is None
    ((name, question),) = get_questions(job.delivery).items()
    assert question["to"] == "finance"
    job.answers[name] = "accept"
    for _ in range(2):
        result = await job.run()
        usage = result.context_wrapper.usage
        assert (result.final_output, sent) == ("Go | Refund | sent Hello", ["Hello"])
        assert (usage.requests, usage.input_tokens, len(usage.request_usage_entries)) == (4, 40, 4)
    assert len(billing.model.script.prompts + support.model.script.prompts) == 4


async def test_parallel_agents_in_tools_share_the_runs_model_and_usage():
    script = ByPrompt({"Go": [[("shout", {"input": "a"}), ("shout", {"input": "b"})]]})
    agent = Agent("bot", tools=[Agent("inner").as_tool("shout", "Shouts.")])
    config = {"model": OpenAiModel(script), **UNTRACED}

    async def handle(_):
        result = await RestanteRunner.run(agent, "Go", run_config=config)
        return result.final_output, result.context_wrapper.usage

    job = Job(handle)
    assert await job.run() == await job.run() == await handle(None)
    assert job.steps["bot:tool:1.2:shout/inner:model:1"]


async def test_plain_runner_in_a_tool_of_a_nested_agent_is_left_alone():
    @function_tool
    async def chat() -> str:
        options = {"session": agents.SQLiteSession("a"), "run_config": UNTRACED}
        return (await agents.Runner.run(build_agent(), "Hi", **options)).final_output

    inner = build_agent([("chat", {})], name="inner", tools=[chat]).as_tool("ask", "Asks.")
    job = Job(lambda _: run_openai_agent(build_agent([("ask", {"input": "a"})], tools=[inner])))
    assert await job.run() == "Go | a | Hi"


async def test_model_call_inside_a_tool_is_a_part_of_its_step():
    @function_tool
    async def summarize(context: ToolContext) -> str:
        inner, config = Agent("inner", model=context.agent.model), {"tracing_disabled": True}
        return (await agents.Runner.run(inner, "Summarize", run_config=config)).final_output

    agent = Agent(
        "bot", model=OpenAiModel(ByPrompt({"Go": [[("summarize", {})]]})), tools=[summarize]
    )
    job = Job(lambda _: run_openai_agent(agent))
    assert [await job.run(), await job.run()] == ["Go | Summarize"] * 2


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


async def test_tool_can_run_its_own_agent_with_runner(send, sent):
    @function_tool
    async def again(context: ToolContext) -> str:
        return (await agents.Runner.run(context.agent, "Inner", run_config=UNTRACED)).final_output

    model = OpenAiModel(ByPrompt({"Go": [[("again", {})]], "Inner": [[SEND]]}))
    agent = Agent("bot", model=model, tools=[again, function_tool(send)])
    job = Job(lambda _: run_openai_agent(agent))
    assert await job.run() == await job.run() == "Go | Inner | sent Hello"
    assert sent == ["Hello"]


async def test_hook_that_borrows_the_model_does_not_cancel_another_tool(send):
    borrowed = asyncio.Event()

    class Hooks(agents.AgentHooks):
        async def on_tool_end(self, context, agent, tool, result):
            await agents.Runner.run(Agent("judge", model=agent.model), "Ok?", run_config=UNTRACED)
            borrowed.set()

    @function_tool
    async def wait() -> bool:
        return await borrowed.wait()

    model = OpenAiModel(ByPrompt({"Go": [[SEND, ("wait", {})]]}))
    agent = Agent("bot", model=model, tools=[function_tool(send), wait], hooks=Hooks())
    assert await Job(lambda _: run_openai_agent(agent)).run() == "Go | sent Hello | True"


async def test_error_of_the_approvals_function_leaves_an_agent_in_a_tool(send):
    billing = build_agent([SEND], name="billing", tools=[function_tool(send, needs_approval=True)])
    support = build_agent([("ask", {"input": "a"})], tools=[billing.as_tool("ask", "Asks.")])
    job = Job(lambda _: run(support, approvals=lambda *_: {}["customer"]))
    with pytest.raises(KeyError, match="customer"):
        await job.run()
    assert support.model.script.prompts == ["Go"]
    job.handler = lambda _: run(support, approvals=lambda *_: {"to": "finance"})
    assert await job.run() is None
    assert len(get_questions(job.delivery)) == 1


async def test_agents_in_guardrails_and_hooks_are_saved(send):
    checker = build_agent(name="checker")

    async def check(_, __, text):
        return agents.GuardrailFunctionOutput(await run_openai_agent(checker, text), False)

    class Hooks(agents.AgentHooks):
        async def on_tool_end(self, context, agent, tool, result):
            await run_openai_agent(checker, result)

    agent = build_agent(
        [SEND],
        tools=[function_tool(send, needs_approval=True)],
        input_guardrails=[agents.InputGuardrail(check)],
        output_guardrails=[agents.OutputGuardrail(check)],
        hooks=Hooks(),
    )
    job = Job(lambda _: run_openai_agent(agent))
    assert await job.run() is None
    job.answers["bot:tool:1.1:send"] = "accept"
    assert await job.run() == await job.run() == "Go | sent Hello"
    assert checker.model.script.prompts == ["Go", "sent Hello", "Go | sent Hello"]


async def test_retry_gets_past_an_answer_that_does_not_fit_the_output_type():
    answers = ["The account is A-17.", '{"response": {"account": "A-17"}}']
    model = ScriptedModel([[assistant_message(text)] for text in answers])
    job = Job(lambda _: run_openai_agent(Agent("bot", model=model, output_type=Case)))
    with pytest.raises(agents.ModelBehaviorError):
        await job.run()
    assert await job.run() == await job.run() == Case("A-17")


@pytest.mark.parametrize("is_stored", [False, True])
async def test_model_learns_of_an_edit(is_stored):
    call = function_call("send", '{"text":"Hello"}', call_id="c1").to_dict()
    model = build_provider_model(requests := [], [call], [assistant_message("Done").to_dict()])
    send = function_tool(lambda text: len(text) > 0, name_override="send", needs_approval=True)
    agent = Agent("bot", model=model, tools=[send])
    job = Job(lambda _: run(agent, auto_previous_response_id=is_stored))
    await job.run()
    job.answers["bot:tool:1.1:send"] = {"decision": "edit", "value": {"text": "Goodbye"}}
    await job.run()
    items = json.dumps(requests[1]["input"])
    assert (items.count("Goodbye"), items.count("Hello")) == (1, 0)


async def test_request_and_response_keep_the_providers_details():
    model = build_provider_model(requests := [], [assistant_message("Done").to_dict()])
    shell = agents.ShellTool(environment={"type": "container_auto"})
    job = Job(lambda _: run(Agent("bot", model=model, tools=[shell])))
    await job.run()
    assert (await job.run()).raw_responses[0].request_id == "req_1"
    assert (requests[0]["tools"][0]["type"], "prompt_cache_key" in requests[0]) == ("shell", True)


async def test_response_that_would_lose_an_item_is_refused():
    update = {"type": "configuration_update", "id": "u1", "reasoning": {"effort": "low"}}
    model = build_provider_model([], [update, assistant_message("Done").to_dict()])
    with pytest.raises(Reject, match="configuration_update"):
        await Job(lambda _: run(Agent("bot", model=model))).run()


def run_with_tool(tool):
    return run(build_agent([(tool.name, {"input": "a"})], tools=[tool]))


async def stream(_=None, agent=None):
    agent = agent or Agent("bot", model=ScriptedModel([[assistant_message("Hi")]]))
    result = RestanteRunner.run_streamed(agent, "Go", run_config=UNTRACED, approvals="sales")
    async for _ in result.stream_events():
        pass
    return result.final_output


async def resume(_):
    agent = build_agent()
    await run(agent, (await run(agent)).to_state())


async def stream_and_catch(_):
    with suppress(Reject):
        await stream()


@pytest.mark.quick
@pytest.mark.parametrize(
    ("handler", "rewrite"),
    [
        (lambda _: run_with_tool(agents.LocalShellTool(executor=str)), "Use a function tool"),
        (lambda _: run_with_tool(agents.ShellTool(executor=str)), "Use a function tool"),
        (lambda _: run(build_agent(), session=object()), "session in steps"),
        (lambda _: run_with_tool(Agent("a").as_tool("a", "", session=object())), "in steps"),
        (lambda _: run_with_tool(Agent("a").as_tool("a", "", on_stream=str)), "without on_stream"),
        (lambda _: run_openai_agent(Agent("a"), input_queue=agents.RunInputQueue()), "in a step"),
        (resume, "Pass the prompt"),
        (stream_and_catch, "Use RestanteRunner.run"),
    ],
)
async def test_what_a_replay_could_not_repeat_is_refused(handler, rewrite):
    with pytest.raises(Reject, match=f"not_durable.*{rewrite}"):
        await Job(handler).run()


async def test_agent_streams_outside_a_handler():
    assert await stream() == "Hi"


@pytest.mark.parametrize("is_streamed", [False, True])
def test_thread_without_the_context_leaves_no_approval_open(send, is_streamed):
    model = ScriptedModel([[function_call(*SEND, call_id="c1")]])
    agent = Agent("bot", model=model, tools=[function_tool(send, needs_approval=True)])

    def work():
        if is_streamed:
            return asyncio.run(stream(agent=agent))
        try:
            return RestanteRunner.run_sync(agent, "Go", run_config=UNTRACED)
        finally:
            asyncio.get_event_loop().close()  # `Runner.run_sync` leaves it open.

    with ThreadPoolExecutor() as pool, pytest.raises(Reject, match=r"not_durable.*thread"):
        run_handler(lambda _: pool.submit(work).result(), make_delivery())
