"""The steps of several jobs share a request, and neither delay nor fail each other."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import anyio
import httpx2
import pytest

from restante_agent import AsyncClient, errors
from restante_agent.job.calls import Calls
from restante_agent.job.save_queue import SaveQueue
from restante_agent.worker import step_batches
from restante_agent.worker.step_batches import Save, StepBatcher
from tests.sdk.python.fake_inbox import request_bodies
from tests.sdk.python.fake_responses import AGENT, BASE, SECRET, problem
from tests.sdk.python.fake_server import transport_for
from tests.sdk.python.faults import fail_first

pytestmark = [pytest.mark.quick, pytest.mark.anyio]


class Jobs:
    """Four claimed events. The save of a step with the name "slow" waits for `may_answer`."""

    def __init__(self, inbox, client):
        self.ids = [inbox.publish() for _ in range(4)]
        client.claim()
        self.is_sent, self.may_answer = asyncio.Event(), asyncio.Event()
        transport = transport_for(inbox)

        async def handle(request):
            if b'"slow"' in request.content:
                self.is_sent.set()
                await self.may_answer.wait()
            return transport.handler(request)

        http = httpx2.AsyncClient(transport=httpx2.MockTransport(handle))
        api = AsyncClient(BASE, AGENT, SECRET, http_client=http, max_retries=0)
        self.batcher, self.outcomes = StepBatcher(api, self.start, self.end, lambda: False), {}

    def start(self, work):
        self.task = asyncio.create_task(work())

    def end(self, save, outcome):
        self.outcomes[save.queue].set_result(outcome)

    def save(self, job, name="step", result=1, generation=1):
        event = SimpleNamespace(event_id=self.ids[job])
        delivery = SimpleNamespace(event=event, generation=generation, unsent_run=None)
        queue = SaveQueue(delivery, Calls(lambda: 0))
        queue.add({"name": name, "result": result})
        self.outcomes[queue] = asyncio.Future()
        self.batcher.add(Save(queue))
        return self.outcomes[queue]

    async def start_slow_save(self):
        self.slow = self.save(0, "slow")
        await self.is_sent.wait()

    async def finish(self, *saves):
        asyncio.get_running_loop().call_soon(self.may_answer.set)
        return await asyncio.gather(*saves, self.slow, return_exceptions=True)


@pytest.fixture
async def jobs(inbox, client, monkeypatch):
    monkeypatch.setattr(step_batches, "MAX_WAIT_SECONDS", 3600)
    jobs = Jobs(inbox, client)
    await jobs.start_slow_save()  # With that limit, this shows that a lone step does not wait.
    return jobs


def list_steps(inbox):
    return [row.event.get("steps") for row in inbox.rows.values()]


async def test_waiting_steps_share_a_request_and_get_their_own_responses(inbox, jobs):
    inbox.rows[jobs.ids[2]].event["cancel_requested"] = True
    results = await jobs.finish(*(jobs.save(job, result=job) for job in (1, 2, 3)))
    assert [result.cancel_requested for result in results] == [False, True, False, False]
    assert list_steps(inbox) == [{"slow": 1}, {"step": 1}, {"step": 2}, {"step": 3}]
    assert [len(body["renew"]) for body in request_bodies(inbox, "/settle")] == [3]
    assert len(request_bodies(inbox, "/renew")) == 1


async def test_slow_request_holds_up_no_other_job(jobs, monkeypatch):
    monkeypatch.setattr(step_batches, "MAX_WAIT_SECONDS", 0.01)
    await jobs.save(1)
    assert not jobs.slow.done()
    await jobs.finish()


async def test_requests_in_flight_are_limited(inbox, jobs, monkeypatch):
    monkeypatch.setattr(step_batches, "MAX_WAIT_SECONDS", 0)
    monkeypatch.setattr(step_batches, "MAX_REQUESTS", 1)
    waiting = jobs.save(1)
    await anyio.wait_all_tasks_blocked()
    assert not waiting.done()
    await jobs.finish(waiting)
    assert list_steps(inbox)[:2] == [{"slow": 1}, {"step": 1}]


async def test_large_result_is_sent_alone(inbox, jobs):
    await jobs.finish(jobs.save(1), jobs.save(2, result="x" * 100_000), jobs.save(3))
    assert list_steps(inbox)[1:] == [{"step": 1}, {"step": "x" * 100_000}, {"step": 1}]
    assert not request_bodies(inbox, "/settle")


async def test_refused_step_fails_only_its_own_job(inbox, jobs):
    stale, saved, _ = await jobs.finish(jobs.save(1, generation=7), jobs.save(2))
    assert isinstance(stale, errors.StaleClaim)
    assert saved.lease_remaining_ms
    assert list_steps(inbox)[1:3] == [None, {"step": 1}]


@pytest.mark.parametrize(
    "reply",
    [
        problem(422, "validation-error"),
        problem(500, "internal-error"),
        (413, {"content-type": "text/html"}, b"<html>"),
    ],
)
async def test_steps_of_a_refused_batch_are_sent_alone(inbox, jobs, reply):
    fail_first(inbox, "/settle", reply)
    await jobs.finish(jobs.save(1), jobs.save(2))
    assert list_steps(inbox)[1:3] == [{"step": 1}] * 2


async def test_overloaded_server_gets_no_request_for_each_step(inbox, jobs):
    fail_first(inbox, "/settle", problem(503, "overloaded"))
    *failures, _ = await jobs.finish(jobs.save(1), jobs.save(2))
    assert [failure.status for failure in failures] == [503, 503]
    assert len(request_bodies(inbox, "/renew")) == 1
