"""The rules that every adapter follows. `tests/sdk/js/ai_sdk.test.mjs` has them for JavaScript."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import anyio.lowlevel
import pytest

from restante_agent import Outage, Reject, current_delivery
from restante_agent.contrib.runs import AgentRun
from restante_agent.testing import get_questions, get_saved_steps, make_delivery, run_handler
from restante_agent.types import RunReport
from tests.sdk.python.contrib.frameworks import SEND, Script
from tests.sdk.python.contrib.replays import Job

pytestmark = pytest.mark.anyio


async def test_replay_repeats_no_call_and_reports_no_tokens(build, send, sent):
    script = Script([[SEND, ("send", {"text": "Bye"})], [SEND]])
    run = build(script, send)
    job = Job(lambda _: run())
    assert await job.run() == "Go | sent Hello | sent Bye | sent Hello"
    assert job.delivery.run == RunReport(turns=3, input_tokens=30, output_tokens=6)
    tools = {"bot:tool:1.1:send", "bot:tool:1.2:send", "bot:tool:2.1:send"}
    assert job.steps.keys() == {"bot:model:1", "bot:model:2", "bot:model:3", *tools}

    assert await job.run() == "Go | sent Hello | sent Bye | sent Hello"
    assert (len(script.prompts), len(sent), job.delivery.run) == (3, 3, None)


async def test_agent_works_outside_a_handler(build, send):
    assert await build(Script([[SEND]]), send)() == "Go | sent Hello"
    with pytest.raises(RuntimeError, match="run_handler"):
        current_delivery()


async def test_tools_run_at_the_same_time(build):
    barrier = asyncio.Barrier(2)

    async def meet(name: str) -> str:
        await asyncio.wait_for(barrier.wait(), 30)
        return name

    run = build(Script([[("meet", {"name": "a"}), ("meet", {"name": "b"})]]), meet)
    assert await Job(lambda _: run()).run() == "Go | a | b"


async def test_error_that_the_model_has_seen_is_saved(build):
    calls = []

    def flaky() -> str:
        calls.append(1)
        raise OSError("No route")

    run = build(Script([[("flaky", {})]]), flaky)
    job = Job(lambda _: run())
    await job.run()
    del job.steps["bot:model:2"]
    assert (await job.run(), calls) == ("Go | Error: No route", [1])


async def test_failed_model_call_is_made_again(build, send, sent):
    script = Script([[SEND]], failing={"Go"})
    run = build(script, send)
    job = Job(lambda _: run())
    with pytest.raises(ConnectionError):
        await job.run()
    script.failing.clear()
    assert await job.run() == "Go | sent Hello"


async def test_outcome_of_a_tool_is_neither_saved_nor_shown_to_the_model(build):
    def down() -> str:
        raise Outage("The shop is down.")

    script = Script([[("down", {})]])
    run = build(script, down)
    job = Job(lambda _: run())
    with pytest.raises(Outage):
        await job.run()
    assert (list(job.steps), script.prompts) == (["bot:model:1"], ["Go"])


async def test_running_tool_is_saved_if_its_sibling_ends_the_run(build, sent, monkeypatch):
    started, abandoned, end_tools = asyncio.Event(), asyncio.Event(), AgentRun.end_tools

    async def note_end(run, *, cancel):
        if started.is_set():
            abandoned.set()
        await end_tools(run, cancel=cancel)

    monkeypatch.setattr(AgentRun, "end_tools", note_end)

    async def send(text: str) -> str:
        sent.append(text)
        started.set()
        await abandoned.wait()
        return "sent"

    async def down() -> str:
        await started.wait()
        raise Outage("The shop is down.")

    run = build(Script([[SEND, ("down", {})]]), send, down)
    job = Job(lambda _: run())
    for _ in range(2):
        with pytest.raises(Outage):
            await job.run()
    assert (sent, job.steps.keys()) == (["Hello"], {"bot:model:1", "bot:tool:1.1:send"})


async def test_cancelling_a_run_cancels_its_tools(build):
    started, ended = asyncio.Event(), asyncio.Event()

    async def hang() -> str:
        try:
            started.set()
            await asyncio.Event().wait()
        finally:
            ended.set()

    async def handle(_):
        running = asyncio.create_task(build(Script([[("hang", {})]]), hang)())
        await started.wait()
        running.cancel()
        await asyncio.wait([running])
        return ended.is_set()

    assert await Job(handle).run()


async def test_blocking_tool_waits_for_an_answer_after_its_sibling_is_saved(build, send, sent):
    def research() -> str:
        with suppress(BaseException):
            return current_delivery().ask("facts", "researcher", {}).value
        return "swallowed"

    run = build(Script([[("research", {}), SEND]]), research, send)
    job = Job(lambda _: run())
    assert await job.run() is None
    assert "bot:tool:1.1:research" not in job.steps
    job.answers["facts"] = {"result": "Paris"}
    assert (await job.run(), sent) == ("Go | Paris | sent Hello", ["Hello"])


@pytest.mark.parametrize(
    ("answer", "texts", "output"),
    [
        ("accept", ["Hello"], "sent Hello"),
        ({"decision": "edit", "value": {"text": "Hi"}}, ["Hi"], "sent Hi"),
        ({"decision": "edit", "value": {"txet": "Hi"}}, [], "Go | "),
        ({"decision": "edit", "value": "Hi"}, [], "did not run"),
        ({"decision": "respond", "value": "Be formal."}, [], "Be formal."),
        ("decline", [], "a person declined"),
        ({"status": "expired"}, [], "did not run"),
        ({"result": {"decision": "accept", "value": {"text": "Hello"}}}, [], "did not run"),
    ],
)
async def test_marked_tool_runs_only_as_a_person_approved(build, send, sent, answer, texts, output):
    run = build(Script([[SEND]]), send, needs_approval=lambda: True)
    job = Job(lambda _: run())
    assert await job.run() is None
    question = {"text": "Run the tool send with these arguments?", "proposal": {"text": "Hello"}}
    ((name, asked),) = get_questions(job.delivery).items()
    assert (asked["to"], question.items() <= asked["payload"].items()) == ("approvals", True)
    job.answers[name] = answer
    for _ in range(2):
        assert output in await job.run()
        assert sent == texts


async def test_each_call_needs_its_own_approval(build, send, sent):
    run = build(Script([[SEND, SEND], [SEND]]), send, needs_approval=lambda: True)
    job = Job(lambda _: run())
    for decision in ("accept", "decline", "accept"):
        assert await job.run() is None
        job.answers[list(get_questions(job.delivery))[-1]] = decision
    assert await job.run()
    assert len(sent) == 2


async def test_refusal_counts_after_the_rule_has_changed(build, send, sent):
    run = build(Script([[SEND]]), send, needs_approval=lambda: False)
    delivery = make_delivery(answers={"bot:tool:1.1:send": "decline"})
    assert "did not run" in await run_handler(lambda _: run(), delivery)
    assert not sent


async def test_nobody_is_asked_about_a_call_that_ran_before_the_rule_changed(build, send, sent):
    run = build(Script([[SEND]]), send, needs_approval=lambda: bool(sent))
    job = Job(lambda _: run())
    assert await job.run() == await job.run() == "Go | sent Hello"


async def test_overlapping_runs_of_one_agent_are_refused(build):
    run = build(Script())
    with pytest.raises(Reject, match="step of its own"):
        await Job(lambda _: asyncio.gather(run("a"), run("b"), return_exceptions=True)).run()


async def test_runs_in_steps_can_overlap_and_be_skipped(build):
    script = Script()
    run = build(script)

    async def handle(delivery):
        first = await asyncio.gather(*(delivery.step(n, lambda n=n: run(n)) for n in "ab"))
        return [*first, await run("c"), await run("d")]

    job = Job(handle)
    assert await job.run() == await job.run() == list("abcd")
    assert sorted(script.prompts) == list("abcd")
    assert {"a/bot:model:1", "bot:model:1", "bot#2:model:1"} <= job.steps.keys()


async def test_run_after_a_failed_one_keeps_its_own_results(build):
    script = Script(failing={"a"})
    run = build(script)

    async def handle(_):
        try:
            first = await run("a")
        except ConnectionError:
            first = await run("fallback")
        return [first, await run("b")]

    job = Job(handle)
    await job.run()
    script.failing.clear()
    assert await job.run() == ["fallback", "b"]
    assert script.prompts == ["fallback", "b"]
    del job.steps["restante:caught-errors-1"]  # As after a retry that the handler has asked for.
    assert await job.run() == ["a", "b"]


async def test_tool_can_run_another_agent_with_approvals(build, send, sent):
    inner = build(Script([[SEND]]), send, name="h" * 120, needs_approval=lambda: True)

    async def delegate(task: str) -> str:
        return await inner(task)

    outer = build(Script([[("delegate", {"task": "a"}), ("delegate", {"task": "b"})]]), delegate)
    job = Job(lambda _: outer())
    while (output := await job.run()) is None:
        job.answers |= dict.fromkeys(get_questions(job.delivery), "accept")
    assert (output, len(job.answers), len(sent)) == ("Go | a | sent Hello | b | sent Hello", 2, 2)


async def test_report_adds_to_the_handlers_own(build):
    delivery = make_delivery()
    delivery.run = RunReport(input_tokens=5, cost_usd=0.5, session_id="s")
    await run_handler(lambda _: build(Script())(), delivery)
    expected = RunReport(turns=1, input_tokens=15, output_tokens=2, cost_usd=0.5, session_id="s")
    assert (delivery.run, list(get_saved_steps(delivery))) == (expected, ["bot:model:1"])


@pytest.mark.usefixtures("short_lease")
async def test_renamed_agent_does_not_get_past_an_accepted_approval(build, send, sent):
    def make_handler(name):
        return lambda _: build(Script([[SEND]]), send, name=name, needs_approval=lambda: True)()

    job = Job(make_handler("bot"))
    await job.run()
    job.handler, job.answers["bot:tool:1.1:send"] = make_handler("helpdesk"), "accept"
    with pytest.raises(Reject, match=r"answer_unread.*'bot:tool:1.1:send'"):
        await job.run()
    job.handler = make_handler("bot")
    assert (await job.run(), sent) == ("Go | sent Hello", ["Hello"])


@pytest.mark.usefixtures("short_lease")
async def test_renamed_agent_repeats_no_tool_that_needed_no_approval(build, send, sent):
    def make_handler(name):
        async def handle(delivery):
            reply = await build(Script([[SEND]]), send, name=name)()
            return (await delivery.ask("ok", "approvals", {"proposal": reply})).value

        return handle

    job = Job(make_handler("bot"))
    await job.run()
    job.handler, job.answers["ok"] = make_handler("helpdesk"), "accept"
    for _ in range(2):
        with pytest.raises(Reject, match=r"not_durable.*'helpdesk'.*'send'.*'bot'"):
            await job.run()
    job.handler = make_handler("bot")
    assert (await job.run(), sent) == ("Go | sent Hello", ["Hello"])


async def test_agent_can_share_a_tool_with_one_whose_replay_starts_later(build, send, sent):
    first, second = (build(Script([[SEND]]), send, name=name) for name in "ab")
    job = Job(lambda _: first())
    await job.run()

    async def start_later():
        for _ in range(300):
            await anyio.lowlevel.checkpoint()
        return await first()

    job.handler = lambda _: asyncio.gather(second(), start_later())
    assert (await job.run(), len(sent)) == (["Go | sent Hello"] * 2, 2)


async def test_edit_counts_as_read_once_its_tool_is_saved(build, send):
    job = Job(lambda _: build(Script([[SEND]]), send, needs_approval=lambda: True)())
    job.answers["bot:tool:1.1:send"] = {"decision": "edit", "value": {"text": "Bye"}}
    await job.run()
    job.handler = lambda _: build(Script([[SEND]]), send)()
    assert await job.run() == "Go | sent Bye"


async def test_error_that_the_model_has_seen_outlasts_the_handlers_own(build):
    calls = []

    def flaky() -> str:
        calls.append("flaky")
        raise OSError("No route")

    async def handle(_):
        raise KeyError(await build(Script([[("flaky", {})]]), flaky)())

    job = Job(handle)
    for _ in range(2):
        with pytest.raises(KeyError, match="No route"):
            await job.run()
    assert calls == ["flaky"]


@pytest.mark.usefixtures("short_lease")
async def test_limit_of_concurrent_runs_does_not_hold_up_their_approvals(build, send, sent):
    run = build(Script([[SEND]]), send, needs_approval=lambda: True)

    async def handle(delivery):
        limit = asyncio.Semaphore(2)

        async def run_limited():
            async with limit:
                return await run()

        return await asyncio.gather(*(delivery.step(name, run_limited) for name in "abc"))

    job = Job(handle)
    while (results := await job.run()) is None:
        job.answers[job.delivery.interruption.name] = "accept"
    assert (results, len(job.answers), len(sent)) == (["Go | sent Hello"] * 3, 3, 3)


async def test_agent_in_a_step_of_a_thread_pool_asks_for_approval(build, send, sent):
    run = build(Script([[SEND]]), send, needs_approval=lambda: True)

    def handle(delivery):
        with ThreadPoolExecutor() as pool:
            return pool.submit(delivery.step, "mail", lambda: asyncio.run(run())).result()

    assert await asyncio.to_thread(run_handler, handle, delivery := make_delivery()) is None
    assert (list(get_questions(delivery)), sent) == (["mail/bot:tool:1.1:send"], [])
