"""Steps against a real server, with workers that are killed or frozen."""

from __future__ import annotations

import asyncio
import signal
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from threading import Event
from typing import Any
from unittest.mock import Mock

import httpx2
import psutil
import pytest

from restante_agent import Agent, AsyncAgent, Client, Delivery, Reject
from tests.sdk.python.agents import running
from tests.sdk.python.callbacks.requests import deliver
from tests.sdk.python.real_server import Account, SdkServer
from tests.support.processes import Process
from tests.support.serving import Serve
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

KILLS, STEPS = 50, 20
Start = Callable[[Account, str], Process]

BUSY_WORKER = f"""
import os, random, time
from restante_agent import Agent, Client

def handle(delivery):
    def note(kind, step):
        os.write(1, f"{{kind}} {{delivery.event.event_id}} {{step}}\\n".encode())

    def work(step):
        note("ran", step)
        time.sleep(random.uniform(0, 0.01))
        return os.environ["RESTANTE_STATE_DIR"]

    results = []
    for step in range({STEPS}):
        results.append(delivery.step(f"step-{{step}}", lambda: work(step)))
        note("saved", step)
    return results

Agent(Client(), handle, concurrency=3, lease_seconds=1).run()
"""

FREEZING_WORKER = """
import signal
from restante_agent import Agent, Client

def handle(delivery):
    delivery.step("first", lambda: print("ran first"))
    delivery.step("frozen", lambda: print("ran frozen") or signal.raise_signal(signal.SIGSTOP))
    delivery.step("last", lambda: print("ran last"))

Agent(Client(), handle, lease_seconds=1).run(until_empty=True)
"""


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Return a function that starts a program with a new state directory, named like its log."""
    started: list[Process] = []

    def start_worker(account: Account, program: str) -> Process:
        state = tmp_path / f"worker-{len(started)}"
        argv, log = [sys.executable, "-c", program], state.with_suffix(".log")
        started.append(Process(argv, log=log, env=account.environment(state)))
        return started[-1]

    yield start_worker
    for worker in started:
        worker.kill()


def publish(client: Client, **fields: Any) -> str:
    return client.publish(
        client.agent_id, {}, backoff_base_seconds=0, backoff_max_seconds=0, **fields
    ).event_id


def read_notes(worker: Process, kind: str) -> list[list[str]]:
    lines = worker.log.read_text().split("\n")[:-1]
    return [line.split()[1:] for line in lines if line.startswith(f"{kind} ")]


@pytest.mark.all_databases
@pytest.mark.timeout(600)
def test_killed_jobs_continue_on_other_workers(
    serve: Serve, migrated_database_url: str, start: Start
) -> None:
    account, random = SdkServer(serve(migrated_database_url)).agent(), Random()
    jobs: list[str] = []
    finished: set[str] = set()
    workers: list[Process] = []
    kills_within_a_job = 0
    with account.client() as client:
        while kills_within_a_job < KILLS:
            assert len(workers) < 2 * KILLS, "too few kills have interrupted a job"
            jobs += [
                publish(client, max_attempts=100) for _ in range(9 + len(finished) - len(jobs))
            ]
            workers.append(worker := start(account, BUSY_WORKER))
            steps = random.randint(1, 15)
            wait_until(lambda: len(read_notes(worker, "ran")) >= steps, "steps run")  # noqa: B023
            worker.kill()
            finished |= {job for job, step in read_notes(worker, "saved") if int(step) == STEPS - 1}
            kills_within_a_job += any(job not in finished for job, _ in read_notes(worker, "ran"))
        workers.append(start(account, BUSY_WORKER))
        results = {job: client.wait_for_result(job, timeout=120) for job in jobs}

    saved: set[tuple[str, str]] = set()
    last_runner: dict[tuple[str, str], str] = {}
    repeats = Counter[tuple[str, str]]()  # by job and killed worker
    for worker in workers:
        for job, step in read_notes(worker, "ran"):
            assert (job, step) not in saved
            if earlier := last_runner.get((job, step)):
                repeats[job, earlier] += 1
            last_runner[job, step] = str(worker.log.with_suffix(""))
        saved |= {(job, step) for job, step in read_notes(worker, "saved")}
    assert set(repeats.values()) == {1}
    # The first saved result stays, so this also finds a repeat whose save the worker never noted.
    assert results == {job: [last_runner[job, str(n)] for n in range(STEPS)] for job in jobs}
    assert sum(len(set(runners)) - 1 for runners in results.values()) >= KILLS / 2


@pytest.mark.parametrize("is_taken", [True, False], ids=["taken", "only expired"])
def test_frozen_worker_continues_only_if_nobody_took_its_event(
    real_server: SdkServer, start: Start, *, is_taken: bool
) -> None:
    account = real_server.agent()
    with account.client() as client:
        event_id, worker = publish(client), start(account, FREEZING_WORKER)
        process = psutil.Process(worker.pid)
        wait_until(lambda: process.status() == psutil.STATUS_STOPPED, "the worker freezes")
        wait_until(lambda: client.events.get(event_id).status == "pending", "the lease expires")
        if is_taken:
            wait_until(lambda: client.claim(lease_seconds=600), "another worker has the event")
        worker.signal(signal.SIGCONT)
        assert worker.popen.wait(60) == 0, worker.tail()
        ran = [name for (name,) in read_notes(worker, "ran")]
        if is_taken:
            assert (ran, client.leases.list()[0].steps) == (["first", "frozen"], {"first": None})
        else:
            receipt = client.receipts.get(event_id)
            assert (ran, receipt.status, receipt.attempts) == (
                ["first", "frozen", "last"],
                "completed",
                1,
            )


def test_step_runs_once_across_a_retry_a_question_and_a_redrive(
    real_server: SdkServer, tmp_path: Path
) -> None:
    account, expert = real_server.agent(), real_server.agent()
    value = {"z": [12345678901234567890123, 1.0, -1e-8, None], "a": "Grüße \u0000 🎈"}
    function, seen = Mock(return_value=value), []
    outcomes = iter([KeyError(), None, Reject()])

    def handle(delivery: Delivery) -> None:
        seen.append(repr(delivery.step("\u0000 🎈", function)))
        if outcome := next(outcomes, None):
            raise outcome
        delivery.ask("question", expert.client_id, {})

    with account.client() as client, expert.client() as other:
        event_id = publish(client)
        with running(Agent(client, handle, state_dir=tmp_path)):
            other.ack(wait_until(other.claim, "the question")[0], result="yes")
            wait_until(lambda: client.receipts.get(event_id).status == "quarantined", "rejected")
            real_server.administer(
                "POST", "quarantine/redrive", event_ids=[event_id], reason="Fixed"
            )
            wait_until(lambda: client.receipts.get(event_id).status == "completed", "completed")
    assert (function.call_count, seen) == (1, [repr(value)] * 4)


def test_thousand_steps_survive_lost_responses(real_server: SdkServer, tmp_path: Path) -> None:
    saves, numbers = count(1), count()

    def lose_some(response: httpx2.Response) -> None:
        if b'"step"' in response.request.content and next(saves) in (1, 1001):
            raise httpx2.ReadError("The connection broke.")

    def handle(delivery: Delivery) -> list[int]:
        return [delivery.step(str(n), numbers.__next__) for n in range(1000)]

    with httpx2.Client(event_hooks={"response": [lose_some]}) as http:
        client = real_server.agent().client(http_client=http)
        event_id = publish(client)
        Agent(client, handle, state_dir=tmp_path, stream=False).run(until_empty=True)
        assert client.receipts.get(event_id).result == list(range(1000))
    assert next(saves) > 1002


@pytest.mark.sqlite_only
def test_save_survives_a_restart_of_the_server(
    serve: Serve, migrated_database_url: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    served, started, is_down, numbers = serve(migrated_database_url), Event(), Event(), count()

    def work() -> int:
        started.set()
        assert is_down.wait(60)
        return next(numbers)

    with SdkServer(served).agent().client() as client:
        event_id = publish(client)
        agent = Agent(
            client, lambda d: [d.step(n, work) for n in "ab"], state_dir=tmp_path, stream=False
        )
        with running(agent):
            assert started.wait(30)
            served.kill()
            is_down.set()
            wait_until(lambda: "WARNING" in caplog.text, "the save fails")
            served.restart()
            assert client.wait_for_result(event_id) == [0, 1]


@pytest.mark.parametrize(
    ("result", "code"),
    [
        (b"private", "step_invalid"),
        ("private" * 200_000, "step_too_large"),
        ("private" * 2_000_000, "step_too_large"),
    ],
    ids=["bytes", "large together", "huge"],
)
def test_result_that_cannot_be_saved_rejects_the_event(
    real_server: SdkServer, tmp_path: Path, result: object, code: str
) -> None:
    function = Mock(return_value=result)

    def handle(delivery: Delivery) -> None:
        delivery.step("earlier", lambda: "x" * 7_000_000)
        delivery.step("draft", function)

    with real_server.agent().client() as client:
        event_id = publish(client)
        assert Agent(client, handle, state_dir=tmp_path).run(until_empty=True).rejected == 1
        error = str(client.receipts.get(event_id).raw["last_error"])
    assert (function.call_count, "private" in error) == (1, False)
    assert f"{code}: The result of the step" in error
    assert "draft" in error


def test_refused_result_does_not_keep_its_siblings_from_being_saved(
    real_server: SdkServer, tmp_path: Path
) -> None:
    results, runs = {"a": "x", "large": "x" * 400_000, "b": "x"}, []

    async def handle(delivery: Any) -> None:
        runs.append(delivery.job.state.new_results)
        await delivery.step("earlier", lambda: "x" * 8_000_000)
        await asyncio.gather(*(delivery.step(name, partial(results.get, name)) for name in results))

    async def work(account: Account) -> None:
        async with account.async_client() as client:
            await AsyncAgent(client, handle, state_dir=tmp_path).run(until_empty=True)

    with (account := real_server.agent()).client() as client:
        event_id = publish(client)
        asyncio.run(work(account))
        error = str(client.receipts.get(event_id).raw["last_error"])
    assert [list(saved) for saved in runs] == [["earlier", "a", "b"]]
    assert "step_too_large" in error
    assert "large'" in error


@pytest.mark.parametrize("credentials", ["own", "another agent's", "wrong"])
def test_receiver_needs_the_credentials_of_the_events_agent(
    real_server: SdkServer, credentials: str
) -> None:
    account, function = real_server.agent(), Mock(return_value=1)
    given = {
        "own": account,
        "another agent's": real_server.agent(),
        "wrong": Account(account.url, account.client_id, "wrong"),
    }[credentials]
    with account.client() as client, given.client() as receivers_client:
        publish(client)
        (event,) = client.claim(lease_seconds=600)
        response = deliver(
            lambda d: d.step("a", function), event=event.raw, client=receivers_client
        )
        (held,) = client.leases.list()
    assert held.claim_expires_at == event.claim_expires_at
    if credentials == "own":
        assert (response.json(), held.steps) == ({"result": 1}, {"a": 1})
    else:
        assert "needs the credentials" in response.json()["outage"]["reason"]
        assert not function.called
