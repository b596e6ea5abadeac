"""What is particular to the adapter for Pydantic AI."""

from __future__ import annotations

from dataclasses import dataclass
from decimal import Decimal

import pytest
from pydantic import BaseModel, Field
from pydantic_ai import (
    AbstractToolset,
    Agent,
    ApprovalRequired,
    BinaryContent,
    CustomEvent,
    FunctionToolset,
    ModelResponse,
    ModelRetry,
    RequestUsage,
    RunContext,
    TextPart,
    Tool,
    ToolReturn,
    UnexpectedModelBehavior,
    UserError,
)
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.models.test import TestModel
from pydantic_ai.toolsets import DynamicToolset

from restante_agent import Reject
from restante_agent.contrib.pydantic_ai import RestanteDurability
from restante_agent.testing import get_questions, get_saved_steps, make_delivery, run_handler
from tests.sdk.python.contrib.frameworks import Script, build_pydantic_model
from tests.sdk.python.contrib.replays import Job


class Reply(BaseModel):
    text: str


@dataclass(kw_only=True)
class Progress(CustomEvent, name="progress"):
    percent: int


class OwnToolset(AbstractToolset):
    id = "own"

    async def get_tools(self, ctx):
        return {}

    async def call_tool(self, *_):
        raise NotImplementedError


def test_blocking_handler_gets_typed_output():
    agent = Agent(TestModel(), output_type=Reply, name="agent", capabilities=[RestanteDurability()])
    delivery = make_delivery()
    first = run_handler(lambda _: agent.run_sync("Go").output, delivery)
    steps = get_saved_steps(delivery)
    assert list(steps) == ["agent:model:1"]
    assert run_handler(lambda _: agent.run_sync("Go").output, make_delivery(steps=steps)) == first
    assert isinstance(first, Reply)


@pytest.mark.parametrize("wrap", [lambda mail: mail, lambda mail: [mail], ToolReturn])
def test_model_reads_the_aliases_of_a_result_as_it_does_outside_a_handler(wrap):
    class Mail(BaseModel):
        sender: str = Field(serialization_alias="from")

    def read_mail():
        return wrap(Mail(sender="billing"))

    agent = Agent(TestModel(), tools=[read_mail], name="agent", capabilities=[RestanteDurability()])
    output = run_handler(lambda _: agent.run_sync("Go").output, make_delivery())
    assert '{"from":"billing"}' in output
    assert output == agent.run_sync("Go").output


@pytest.mark.anyio
async def test_replay_keeps_an_event_whose_class_is_defined_after_the_adapter_is_imported():
    seen = []

    class Recorder(AbstractCapability):
        async def on_event(self, ctx, *, event):
            if isinstance(event, CustomEvent):
                seen.append(event)

    async def work(ctx: RunContext):
        await ctx.emit(Progress(percent=50))

    agent = Agent(
        TestModel(), tools=[work], name="agent", capabilities=[Recorder(), RestanteDurability()]
    )
    job = Job(lambda _: agent.run("Go"))
    for _ in range(2):
        await job.run()
    assert [event.percent for event in seen] == [50, 50]


@pytest.mark.anyio
async def test_streamed_run_is_saved_and_reported():
    agent = Agent(
        TestModel(custom_output_text="A b c"), name="agent", capabilities=[RestanteDurability()]
    )

    async def handle(_):
        async with agent.run_stream("Go") as run:
            return await run.get_output()

    job = Job(handle)
    assert await job.run() == "A b c"
    assert job.delivery.run.output_tokens > 0
    assert (await job.run(), job.delivery.run) == ("A b c", None)


@pytest.mark.anyio
@pytest.mark.parametrize(("stated", "cost"), [(None, 2.5), (Decimal("0.25"), 0.25)])
async def test_cost_is_the_stated_one_or_else_the_list_price(stated, cost):
    usage = RequestUsage(input_tokens=1_000_000, cost=stated)
    response = ModelResponse([TextPart("Hi")], usage=usage, provider_name="openai")
    model = FunctionModel(lambda *_: response, model_name="gpt-4o")
    job = Job(lambda _: Agent(model, name="agent", capabilities=[RestanteDurability()]).run("Go"))
    await job.run()
    assert job.delivery.run.cost_usd == cost


@pytest.mark.anyio
async def test_tool_that_raises_approval_required_asks_the_named_inbox():
    paid = []

    def pay(ctx: RunContext, amount: int) -> str:
        if not ctx.tool_call_approved:
            raise ApprovalRequired
        paid.append(amount)
        return "paid"

    model = build_pydantic_model(Script([[("pay", {"amount": 900})]]))
    agent = Agent(
        model, tools=[pay], name="agent", capabilities=[RestanteDurability(approvals="finance")]
    )
    job = Job(lambda _: agent.run("Go"))
    assert await job.run() is None
    assert get_questions(job.delivery)["agent:tool:1.1:pay"]["to"] == "finance"
    job.answers["agent:tool:1.1:pay"] = {"decision": "edit", "value": {"amount": 90}}
    for _ in range(2):
        assert ((await job.run()).output, paid) == ("Go | paid", [90])


@pytest.mark.anyio
async def test_toolsets_that_would_run_outside_a_step_are_refused():
    def run(toolsets=(), **options):
        agent = Agent(
            TestModel(), toolsets=toolsets, name="agent", capabilities=[RestanteDurability()]
        )
        return Job(lambda _: agent.run("Go", **options)).run()

    with pytest.raises(Reject, match=r"not_durable.*DynamicToolset"):
        await run([OwnToolset()])
    assert await run([DynamicToolset(lambda _: OwnToolset(), id="my-tools")])
    agent = Agent(TestModel(), name="agent", capabilities=[RestanteDurability()])
    with pytest.raises(Reject, match="not_durable"):
        await Job(lambda _: agent.run("Go", toolsets=[FunctionToolset([lambda: 1])])).run()


def test_agent_without_a_name_is_refused_where_it_is_created():
    with pytest.raises(UserError, match="name"):
        Agent(TestModel(), capabilities=[RestanteDurability()])


@pytest.mark.anyio
async def test_model_that_only_the_run_knows_is_refused():
    agent = Agent(TestModel(), name="agent", capabilities=[RestanteDurability()])
    with pytest.raises(Reject, match=r"not_durable.*models"):
        await Job(lambda _: agent.run("Go", model=build_pydantic_model(Script()))).run()


@pytest.mark.anyio
async def test_history_counts_as_input_without_its_instructions_times_and_ids():
    def make_handler(rule, image):
        agent = Agent(
            TestModel(),
            name="agent",
            instructions=rule,
            system_prompt=rule,
            capabilities=[RestanteDurability()],
        )
        outside = Agent(TestModel(), system_prompt=rule, tools=[Tool(lambda: 1, name="count")])

        async def handle(_):
            earlier = await outside.run(["Look.", BinaryContent(image, media_type="image/png")])
            first = await agent.run("Go", message_history=earlier.all_messages())
            return await agent.run("More", message_history=first.all_messages())

        return handle

    job = Job(make_handler("Be brief.", b"\x89a"))
    await job.run()
    job.handler = make_handler("Be kind.", b"\x89a")
    await job.run()
    assert job.delivery.run is None
    job.handler = make_handler("Be kind.", b"\x89b")
    with pytest.raises(Reject, match="another prompt or history"):
        await job.run()


@pytest.mark.anyio
@pytest.mark.parametrize("is_durable", [True, False])
async def test_replay_keeps_the_usage_that_parallel_tools_have_added(is_durable):
    capabilities = [RestanteDurability()] if is_durable else []
    researcher = Agent(build_pydantic_model(Script()), name="inner", capabilities=capabilities)

    async def research(ctx: RunContext) -> str:
        return (await researcher.run("Look", usage=ctx.usage)).output

    model = build_pydantic_model(Script([[("research", {})] * 2]))
    agent = Agent(model, name="agent", tools=[research], capabilities=[RestanteDurability()])
    job, expected = Job(lambda _: agent.run("Go")), (await agent.run("Go")).usage
    assert (await job.run()).usage == (await job.run()).usage == expected
    assert (expected.requests, expected.input_tokens) == (4, 40)


@pytest.mark.anyio
async def test_output_that_a_validator_has_refused_is_not_saved():
    answers = iter(["bad", "bad", "good"])
    model = FunctionModel(lambda *_: ModelResponse([TextPart(next(answers))]))
    tools = DynamicToolset(lambda _: FunctionToolset(), id="tools")
    agent = Agent(model, name="agent", toolsets=[tools], capabilities=[RestanteDurability()])

    @agent.output_validator
    def check(output: str) -> str:
        if output == "bad":
            raise ModelRetry("Try again.")
        return output

    job = Job(lambda _: agent.run("Go"))
    with pytest.raises(UnexpectedModelBehavior):
        await job.run()
    assert not any(":model:" in name for name in job.steps)
    assert (await job.run()).output == "good"


@pytest.mark.anyio
async def test_job_at_the_provider_is_one_turn_and_is_not_started_again():
    requests = []

    class BackgroundModel(FunctionModel):
        def continuation_delay(self, response):
            return 0.001 if response.state == "suspended" else None

    def respond(messages, _):
        requests.append("poll" if messages[-1].kind == "response" else "start")
        if len(requests) == 5:
            raise ConnectionError
        fields = {"provider_response_id": "job", "provider_details": {"background": True}}
        if len(requests) < 13:
            return ModelResponse([], state="suspended", **fields)
        return ModelResponse([TextPart("Done")], **fields)

    agent = Agent(BackgroundModel(respond), name="agent", capabilities=[RestanteDurability()])
    job = Job(lambda _: agent.run("Go"))
    with pytest.raises(ConnectionError):
        await job.run()
    assert ((await job.run()).output, job.delivery.run.turns) == ("Done", 1)
    assert (await job.run()).output == "Done"
    assert requests == ["start", *["poll"] * 12]
    assert [name for name in job.steps if ":model:" in name] == ["agent:model:1", "agent:model:2"]
