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
    CustomEvent,
    FunctionToolset,
    ModelResponse,
    RequestUsage,
    RunContext,
    TextPart,
    ToolReturn,
    UserError,
)
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.models.test import TestModel
from pydantic_ai.toolsets import DynamicToolset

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


def test_blocking_handler_gets_typed_output_from_an_agent_without_a_name():
    agent = Agent(TestModel(), output_type=Reply, capabilities=[RestanteDurability()])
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

    agent = Agent(TestModel(), tools=[read_mail], capabilities=[RestanteDurability()])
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

    agent = Agent(TestModel(), tools=[work], capabilities=[Recorder(), RestanteDurability()])
    job = Job(lambda _: agent.run("Go"))
    for _ in range(2):
        await job.run()
    assert [event.percent for event in seen] == [50, 50]


@pytest.mark.anyio
async def test_streamed_run_is_saved_and_reported():
    agent = Agent(TestModel(custom_output_text="A b c"), capabilities=[RestanteDurability()])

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
    job = Job(lambda _: Agent(model, capabilities=[RestanteDurability()]).run("Go"))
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
    agent = Agent(model, tools=[pay], capabilities=[RestanteDurability(approvals="finance")])
    job = Job(lambda _: agent.run("Go"))
    assert await job.run() is None
    assert get_questions(job.delivery)["agent:tool:1.1:pay"]["to"] == "finance"
    job.answers["agent:tool:1.1:pay"] = {"decision": "edit", "value": {"amount": 90}}
    for _ in range(2):
        assert ((await job.run()).output, paid) == ("Go | paid", [90])


@pytest.mark.anyio
async def test_toolsets_that_would_run_outside_a_step_are_refused():
    def run(toolsets=(), **options):
        agent = Agent(TestModel(), toolsets=toolsets, capabilities=[RestanteDurability()])
        return Job(lambda _: agent.run("Go", **options)).run()

    with pytest.raises(UserError, match="DynamicToolset"):
        await run([OwnToolset()])
    assert await run([DynamicToolset(lambda _: OwnToolset(), id="my-tools")])
    agent = Agent(TestModel(), capabilities=[RestanteDurability()])
    with pytest.raises(UserError, match="Restante"):
        await Job(lambda _: agent.run("Go", toolsets=[FunctionToolset([lambda: 1])])).run()
