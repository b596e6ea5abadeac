"""What a tool's question says, and that no approval stays open without one."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest

from restante_agent import Reject
from restante_agent.testing import get_questions, make_delivery, run_handler
from tests.sdk.python.contrib.frameworks import SEND, Script
from tests.sdk.python.contrib.replays import Job

pytestmark = pytest.mark.anyio

NAME = "bot:tool:1.1:send"


@pytest.fixture
def make_job(build, send):
    def make_job(approvals):
        run = build(Script([[SEND]]), send, needs_approval=lambda: True, approvals=approvals)
        return Job(lambda _: run("Go", {"customer": "Ada"}))

    return make_job


async def test_function_says_once_what_an_approval_is_about(make_job, sent):
    calls, deadline = [], datetime(2030, 1, 1, tzinfo=UTC)

    async def describe(tool_name, arguments, context):
        calls.append(tool_name)
        text = f"{len(calls)}. {arguments.pop('text')} to {context['customer']}?"
        return {"to": "sales", "text": text, "expires_at": deadline, "title": "Mail"}

    job = make_job(describe)
    assert await job.run() is None
    question = job.delivery.interruption.question
    assert question.payload == {"text": "1. Hello to Ada?", "proposal": {"text": "Hello"}}
    fields = question.as_json()
    assert (fields["recipients"], fields["title"]) == (["sales"], "Mail")
    assert datetime.fromisoformat(fields["expires_at"]) == deadline
    job.answers[NAME] = "accept"
    assert (await job.run(), calls, sent) == ("Go | sent Hello", ["send"], ["Hello"])


@pytest.mark.parametrize(
    "returned",
    [{"proposal": {}}, {"choices": ["a"]}, {"inbox": "a"}, {"text": None}, {"to": ["a"]}, "a"],
)
async def test_invalid_question_fails_the_attempt_and_is_not_saved(make_job, sent, returned):
    job = make_job(lambda *_: returned)
    with pytest.raises(TypeError, match="The approvals function"):
        await job.run()
    assert (list(job.steps), sent, get_questions(job.delivery)) == (["bot:model:1"], [], {})


@pytest.mark.parametrize("approvals", ["finance", lambda *_: {"text": "A new text."}])
async def test_answer_counts_after_a_deployment_has_changed_the_question(make_job, approvals):
    job = make_job(approvals)
    asked = {"text": "The old text.", "proposal": {"text": "Hello"}}
    job.answers[NAME] = {"decision": "accept", "to": "sales", "question": asked}
    assert await job.run() == "Go | sent Hello"


async def test_agent_in_a_thread_without_the_context_does_not_return(build, send, sent):
    run = build(Script([[SEND]]), send, needs_approval=lambda: True)

    def handle(_):
        with ThreadPoolExecutor() as pool:
            return pool.submit(lambda: asyncio.run(run())).result()

    with pytest.raises(Reject, match=r"not_durable.*thread"):
        await asyncio.to_thread(run_handler, handle, make_delivery())
    assert not sent
