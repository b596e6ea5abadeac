"""A saved response counts only for the input that it answered."""

from __future__ import annotations

from contextlib import suppress
from uuid import uuid4

import pytest

from restante_agent import Reject
from restante_agent.testing import get_questions, make_delivery, run_handler
from tests.sdk.python.contrib.frameworks import SEND, Script
from tests.sdk.python.contrib.replays import Job

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("later", [["b"], ["c", "a", "b"], ["b", "a"]])
@pytest.mark.parametrize("part", ["prompt", "context"])
async def test_item_of_a_changed_list_does_not_get_the_reply_to_another(build, later, part):
    run, mails, replies = build(Script()), ["a", "b"], []

    async def handle(_):
        for mail in mails:
            with suppress(Reject):
                given = (mail, None) if part == "prompt" else ("Reply.", {"mail": mail})
                replies.append(await run(*given))

    job = Job(handle)
    await job.run()
    mails[:], replies[:] = later, []
    with pytest.raises(Reject, match=f"not_durable: .*'bot' has another {part}.* in a step"):
        await job.run()
    assert not replies


async def test_accepted_tool_does_not_run_for_another_prompt_until_the_old_one_is_back(
    build, send, sent
):
    run = build(Script([[SEND]]), send, needs_approval=lambda: True)
    job = Job(lambda _: run("Old"))
    await job.run()
    job.answers = dict.fromkeys(get_questions(job.delivery), "accept")
    job.handler = lambda _: run("New")
    with pytest.raises(Reject, match="another prompt"):
        await job.run()
    assert not sent
    job.handler = lambda _: run("Old")
    assert await job.run() == "Old | sent Hello"


async def test_context_can_have_a_new_id_in_each_run(build):
    run = build(Script())

    async def handle(_):
        return [await run(prompt, {"request": uuid4()}) for prompt in "ab"]

    job = Job(handle)
    assert await job.run() == await job.run() == ["a", "b"]


@pytest.fixture
async def saved(build, send):
    """The steps of a run, as the event `evt_1` has saved them."""
    job = Job(lambda _: build(Script([[SEND]]), send)("Old"))
    await job.run()
    for step in job.steps.values():
        step.get("input", {})["event"] = "evt_1"
    return job.steps


async def test_copy_of_an_event_can_try_another_prompt(build, send, sent, saved):
    run = build(Script([[SEND]]), send)
    del saved["bot:model:2"]
    with pytest.raises(Reject, match="another prompt"):
        await run_handler(lambda _: run("New"), make_delivery(steps=saved, event_id="evt_1"))
    copy = make_delivery(steps=saved, event_id="evt_2")
    assert (await run_handler(lambda _: run("New"), copy), sent) == ("New | sent Hello", ["Hello"])


async def test_unit_test_can_try_another_prompt_from_a_step(build, send, sent, saved):
    run = build(Script([[SEND]]), send)
    log = [{"kind": "step", "name": name} for name in saved]
    past = {"format": "restante-event-1", "event_id": "evt_1", "payload": {}, "answers": {}}
    delivery = make_delivery(past | {"steps": saved, "step_log": log}, from_step="bot:model:2")
    assert await run_handler(lambda _: run("New"), delivery) == "New | sent Hello"
    assert sent == ["Hello"]
