"""`Delivery.ask` against a real server, where an agent answers."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pytest

from restante_agent import Agent, AskFailed, AsyncAgent, Client
from tests.sdk.python.real_server import Account, SdkServer
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@dataclass
class Job:
    """One event, whose questions go to the agent `to`."""

    server: SdkServer
    account: Account
    expert: Client
    state: Path

    def __post_init__(self):
        self.to, self.asked = self.expert.agent_id, []
        retry = {"backoff_base_seconds": 0, "backoff_max_seconds": 0}
        self.event_id = self.expert.publish(self.account.client_id, {}, **retry).event_id

    def run(self, handler, *answers):
        """Run the handler, and again after each answer. None rejects a question. Return the receipt."""
        for answer in answers:
            self.work(handler)
            (question,) = self.expert.claim()
            self.asked.append(question.payload.get("text"))
            if answer is None:
                self.expert.reject(question, reason="No.")
            else:
                self.expert.ack(question, result=answer)
        self.work(handler)
        assert not self.expert.claim()
        return self.expert.receipts.get(self.event_id)

    def work(self, handler):
        async def work_async():
            async with self.account.async_client() as client:
                await AsyncAgent(client, handler, state_dir=self.state).run(until_empty=True)

        if asyncio.iscoroutinefunction(handler):
            asyncio.run(work_async())
        else:
            with self.account.client() as client:
                Agent(client, handler, state_dir=self.state, stream=False).run(until_empty=True)

    def redrive(self):
        self.server.administer("POST", "quarantine/redrive", event_ids=[self.event_id], reason="Go")
        wait_until(lambda: self.expert.receipts.get(self.event_id).status == "pending", "redriven")


@pytest.fixture
def job(real_server, tmp_path):
    with real_server.agent().client() as expert:
        yield Job(real_server, real_server.agent(), expert, tmp_path)


def read_error(receipt):
    assert receipt.status == "quarantined"
    return receipt.raw["last_error"]["message"]


@pytest.mark.parametrize("catches", [False, True])
def test_each_question_is_asked_once_and_gets_its_own_answer(job, catches):
    deployed = []

    def handle(delivery):
        for stage in ("staging", "production"):
            with suppress(*[BaseException] * catches):
                if delivery.ask(stage, job.to, {"text": stage}).value == "yes":
                    delivery.step(stage, lambda: deployed.append(stage))  # noqa: B023
        return "done"

    assert job.run(handle, "no", "yes").result == "done"
    assert (job.asked, deployed) == (["staging", "production"], ["production"])


def test_agent_cannot_give_a_decision(job):
    forged = {"decision": "accept", "value": 1}
    receipt = job.run(lambda delivery: delivery.ask("a", job.to, {}), forged)
    assert receipt.result == {"decision": None, "value": forged, "answered_by": None}


@pytest.mark.parametrize("in_steps", [False, True])
def test_one_answer_never_approves_a_loop(job, in_steps):
    sent = []

    def handle(delivery):
        def send(number):
            delivery.ask("send", job.to, {"text": "Send the next mail?"})
            sent.append(number)

        for n in range(3):
            with suppress(Exception):
                delivery.step(f"mail-{n}", lambda: send(n)) if in_steps else send(n)  # noqa: B023

    assert "own name" in read_error(job.run(handle, "yes"))
    if in_steps:  # The saved step hides the first use of the name from the next run.
        job.redrive()
        assert "own name" in read_error(job.run(handle))
    assert sent == [0]


def test_changed_question_is_quarantined_and_a_redrive_asks_it_again(job):
    numbers = count()
    receipt = job.run(lambda d: d.ask("a", job.to, {"text": f"private {next(numbers)}"}), "yes")
    assert "step of its own" in read_error(receipt)
    assert "private" not in read_error(receipt)
    job.redrive()
    assert job.run(lambda d: d.ask("a", job.to, {"text": "Fixed"}).value, "no").result == "no"


def test_question_to_another_recipient_does_not_get_the_answer(job):
    recipients = iter([job.to, "approvals"])
    assert "recipient" in read_error(job.run(lambda d: d.ask("a", next(recipients), {}), "yes"))


def test_redrive_asks_only_the_question_that_caused_the_quarantine(job):
    def handle(delivery):
        first = delivery.ask("first", job.to, {"text": "first"}).value
        with suppress(AskFailed):
            delivery.ask("optional", job.to, {"text": "optional"})
        try:
            return [first, delivery.ask("last", job.to, {"text": "last"}).value]
        except AskFailed as error:
            raise RuntimeError("A framework wraps the error.") from error

    receipt = job.run(handle, 1, None, None)
    assert (read_error(receipt).partition(" (")[0], receipt.attempts) == (
        "ask_failed: The question 'last'",
        1,
    )
    job.redrive()
    assert job.run(handle, 2).result == [1, 2]
    assert job.asked == ["first", "optional", "last", "last"]


def test_failed_question_ends_the_job_before_a_parallel_one_is_asked(job):
    async def handle(delivery):
        asks = [delivery.ask(text, job.to, {"text": text}) for text in "ab"]
        return [answer.value for answer in await asyncio.gather(*asks)]

    assert read_error(job.run(handle, None)).startswith("ask_failed")
    job.redrive()
    assert (job.run(handle, 1, 2).result, job.asked) == ([1, 2], ["a", "a", "b"])


def test_caught_failure_is_not_asked_again_after_another_quarantine(job):
    fallback = Mock(side_effect=[*[TimeoutError] * 5, "fallback"])

    def handle(delivery):
        try:
            return delivery.ask("a", job.to, {}).value
        except AskFailed:
            return delivery.step("fallback", fallback)

    assert job.run(handle, None).attempts == 5
    job.redrive()
    assert job.run(handle).result == "fallback"


@pytest.mark.parametrize("place", ["same thread", "plain thread"])
def test_step_that_asks_runs_again_and_saves_no_caught_wait(job, place):
    def handle(delivery):
        def tool():
            with suppress(BaseException), ThreadPoolExecutor() as pool:
                if place == "plain thread":
                    return pool.submit(delivery.ask, "a", job.to, {}).result().value
                return delivery.ask("a", job.to, {}).value
            return "The tool has failed."

        return delivery.step("tool", tool)

    assert job.run(handle, "yes").result == "yes"


def test_parallel_questions_are_asked_in_turn_after_the_running_step(job):
    calls = []

    async def handle(delivery):
        async def ask(text):
            return (await delivery.ask(text, job.to, {"text": text})).value

        async def paid():
            calls.append("paid")
            for _ in range(20):
                await asyncio.to_thread(int)
            return await delivery.step("inner", int)

        async with asyncio.TaskGroup() as group:  # It cancels the others after an exception.
            calls_in_order = (
                ask("a"),
                delivery.step("t", lambda: ask("b")),
                delivery.step("p", paid),
            )
            tasks = [group.create_task(call) for call in calls_in_order]
        return [task.result() for task in tasks]

    assert job.run(handle, 1, 2).result == [1, 2, 0]
    assert (job.asked, calls) == (["a", "b"], ["paid"])


def test_job_that_makes_progress_outlasts_its_failures_and_knows_its_last_attempt(job):
    failed, is_last = set(), []

    def handle(delivery):
        def work(number):
            if number == 19 or (number % 3 == 0 and number not in failed):
                failed.add(number)
                is_last.append(delivery.event.attempts >= delivery.event.max_attempts)
                raise TimeoutError

        for n in range(20):
            delivery.step(str(n), lambda: work(n))  # noqa: B023

    assert (job.run(handle).status, is_last) == ("quarantined", [False] * 11 + [True])


class CardError(OSError):
    def __init__(self, *, status):
        super().__init__()
        self.status, self.response = status, object()

    def __str__(self):
        return f"status {self.status}"


@pytest.mark.parametrize(("answer", "result", "calls"), [("no", 402, 1), ("yes", "paid", 2)])
def test_step_that_failed_before_a_question_runs_again_only_where_the_answer_allows(
    job, answer, result, calls
):
    pay = Mock(side_effect=[CardError(status=402), "paid"])

    def handle(delivery):
        try:
            paid = delivery.step("pay", pay)
        except CardError as error:
            if delivery.ask("retry", job.to, {"text": f"Retry after {error}?"}).value != "yes":
                return error.status
            paid = delivery.step("pay", pay)
        delivery.ask("later", job.to, {})
        return paid

    receipt = job.run(handle, *[answer] * calls)
    assert (receipt.result, pay.call_count) == (result, calls)
    assert job.asked[0] == "Retry after status 402?"
