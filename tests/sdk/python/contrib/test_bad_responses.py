"""A response that makes its run fail is not final, unless something rests on it."""

from __future__ import annotations

import asyncio
import math
from contextlib import suppress

import anyio.lowlevel
import pytest
from agents import ModelBehaviorError
from pydantic_ai import UnexpectedModelBehavior

from restante_agent import Reject
from tests.sdk.python.contrib.frameworks import SEND, Script
from tests.sdk.python.contrib.replays import Job

pytestmark = pytest.mark.anyio

BAD_RESPONSE = (ModelBehaviorError, UnexpectedModelBehavior)


@pytest.mark.parametrize("is_in_step", [False, True])
async def test_retry_calls_the_model_again_but_no_earlier_tool(build, send, sent, is_in_step):
    script = Script([[SEND, SEND]], bad_from=2)
    run = build(script, send)
    job = Job(lambda delivery: delivery.step("mail", run) if is_in_step else run())
    for _ in range(2):
        calls = len(script.prompts)
        with pytest.raises(BAD_RESPONSE):
            await job.run()
        assert len(job.steps) == 3  # A new step would count as progress.
        assert job.delivery.run.input_tokens == 10 * (len(script.prompts) - calls) > 0
    script.bad_from = math.inf
    assert (await job.run(), len(sent)) == ("Go | sent Hello | sent Hello", 2)


async def test_response_is_saved_before_its_tool_starts_or_is_put_to_a_person(build):
    def look() -> str:
        return str("bot:model:1" in job.delivery.job.state.new_results)

    job = Job(lambda _: build(Script([[("look", {})] * 2]), look)())
    assert await job.run() == "Go | True | True"
    job = Job(lambda _: build(Script([[("look", {})]]), look, needs_approval=lambda: True)())
    assert (await job.run(), list(job.steps)) == (None, ["bot:model:1"])


@pytest.mark.parametrize("follower", ["question", "step", "run"])
async def test_response_stays_once_the_handler_has_gone_on_after_its_error(build, follower):
    script = Script(bad_from=0)
    run, fallback = build(script), build(Script(), name="fallback")

    async def handle(delivery):
        with suppress(*BAD_RESPONSE):
            return await run()
        match follower:
            case "question":
                await delivery.ask("help", "approvals", {})
            case "step":
                await delivery.step("help", lambda: None)
            case "run":
                await fallback()
        raise KeyError("A later error.")

    job = Job(handle)
    with suppress(KeyError):
        await job.run()
    script.bad_from, job.answers["help"] = math.inf, "accept"
    with pytest.raises(KeyError):
        await job.run()


async def test_handler_can_turn_the_error_into_a_rejection(build):
    script = Script(bad_from=0)

    async def handle(_):
        try:
            return await build(script)()
        except BAD_RESPONSE:
            return Reject("The model is confused.")

    job = Job(handle)
    assert isinstance(await job.run(), Reject)
    script.bad_from = math.inf
    assert await job.run() == "Go"


@pytest.mark.parametrize("is_in_step", [False, True])
async def test_run_beside_the_failed_one_does_not_make_its_response_final(
    build, send, sent, is_in_step
):
    script, other = Script(bad_from=0), Script([[SEND]] * 5)
    runs = {"bad": build(script), "good": build(other, send, name="other")}

    async def handle(delivery):
        calls = [delivery.step(name, run) if is_in_step else run() for name, run in runs.items()]
        results = await asyncio.gather(*calls, return_exceptions=True)
        if isinstance(results[0], Exception):
            raise results[0]
        return results[0]

    job = Job(handle)
    with pytest.raises(BAD_RESPONSE):
        await job.run()
    script.bad_from = math.inf
    assert (await job.run(), len(sent), len(other.prompts)) == ("Go", 5, 6)


async def test_step_that_is_called_again_asks_the_model_again(build):
    script = Script(bad_from=0)
    run = build(script)

    async def handle(delivery):
        with suppress(*BAD_RESPONSE):
            return await delivery.step("mail", run)
        script.bad_from = math.inf
        return await delivery.step("mail", run)

    job = Job(handle)
    assert await job.run() == await job.run() == "Go"


@pytest.mark.parametrize("delay", range(0, 120, 7))
async def test_response_is_saved_if_a_sibling_asks_at_any_time(build, send, sent, delay):
    script = Script([[SEND]])
    run = build(script, send)

    async def ask(delivery):
        for _ in range(delay):
            await anyio.lowlevel.checkpoint()
        await delivery.ask("go", "approvals", {})

    async def handle(delivery):
        async with asyncio.TaskGroup() as group:
            group.create_task(ask(delivery))
            running = group.create_task(run())
        return running.result()

    job = Job(handle)
    assert await job.run() is None
    job.answers["go"] = "accept"
    assert (await job.run(), len(script.prompts), sent) == ("Go | sent Hello", 2, ["Hello"])
