"""Prefetching has the same effects on a real server with the Python and JavaScript workers."""

from __future__ import annotations

import secrets
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from restante_agent import Client, Publication
from tests.sdk.js.node_tests import with_package
from tests.sdk.python.real_server import PROJECT, Account, SdkServer, start_sdk_server
from tests.support.processes import Process
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

StartWorker = Callable[[Account], Process]

# Only a slow event advances a worker's clock, so the machine's load does not change the batches.
PYTHON_WORKER = """
import os, signal, sys, time
from types import SimpleNamespace
import anyio
from restante_agent import Agent, AsyncAgent, AsyncClient, Client
from restante_agent._internal import clock

now = 0.0
clock.time = SimpleNamespace(monotonic=lambda: now, time=lambda: now, sleep=time.sleep)

def get_pause(event):
    global now
    if event.type == "poison":
        os.kill(os.getpid(), signal.SIGKILL)
    now += 0 if event.type == "fast" else 0.15
    return 600 if event.type == "endless" else 0

async def handle(delivery):
    await anyio.sleep(get_pause(delivery.event))

async def main():
    async with AsyncClient() as client:
        await AsyncAgent(client, handle, stream=False).run(until_empty=True)

if sys.argv[1] == "async":
    anyio.run(main)
else:
    client = Client()
    agent = Agent(client, lambda d: time.sleep(get_pause(d.event)), stream=False)
    agent.run(until_empty=True)
"""
JAVASCRIPT_WORKER = """
import { setTimeout } from "node:timers/promises";
import { Agent, Client } from "restante-agent";

const client = new Client();
let now = 0;
client.core.clock.now = () => now;

async function handle({ event }) {
  if (event.type === "poison") process.kill(process.pid, "SIGKILL");
  now += event.type === "fast" ? 0 : 0.15;
  if (event.type === "endless") await setTimeout(600_000);
}
await new Agent(client, handle, { stream: false }).run({ untilEmpty: true });
await client.close();
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SdkServer]:
    started = start_sdk_server(tmp_path_factory.mktemp("served"))
    yield started
    started.served.stop()


@pytest.fixture(params=["blocking", "async", "javascript"])
def start_worker(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[StartWorker]:
    command = [sys.executable, "-c", PYTHON_WORKER, request.param]
    if request.param == "javascript":
        program = with_package(tmp_path) / "worker.mjs"
        program.write_text(JAVASCRIPT_WORKER)
        command = [str(skip_if_unavailable(node)), str(program)]
    workers: list[Process] = []

    def start(account: Account) -> Process:
        env = account.environment(tmp_path / "state")
        workers.append(Process(command, log=tmp_path / "worker.log", env=env))
        return workers[-1]

    yield start
    for worker in workers:
        worker.kill_group()


def wait_for_exit(worker: Process) -> int:
    wait_until(lambda: not worker.is_running(), "the worker has exited")
    return worker.stop()


def create_agent(server: SdkServer) -> Account:
    return server.named_agent(f"agent-{secrets.token_hex(4)}")


def publish(client: Client, *types: str, **fields: Any) -> list[str]:
    publications = [
        Publication(recipients=[client.agent_id], project=PROJECT, type=name, payload={}, **fields)
        for name in types
    ]
    return [event.event_id for event in client.publish_many(publications).events]


def test_assignment_behind_a_slow_event_moves_to_the_next_candidate(
    server: SdkServer, start_worker: StartWorker
) -> None:
    busy, idle = create_agent(server), create_agent(server)
    with busy.client() as client:
        *_, prefetched = publish(client, "fast", "fast", "fast", "endless", "fast")
        assignment_id = client.assignments.create(
            {},
            candidates=[busy.client_id, idle.client_id],
            policy="in_order",
            unread_timeout_seconds=5,
        ).assignment_id
        start_worker(busy)
        wait_until(
            lambda: client.receipts.get(prefetched).raw["claimed_at"], "an event is prefetched"
        )
        wait_until(
            lambda: client.assignments.get(assignment_id).agent_id == idle.client_id,
            "the idle agent has the assignment",
        )


def test_throttled_agent_runs_as_many_events_as_it_may_claim(
    server: SdkServer, start_worker: StartWorker
) -> None:
    account = create_agent(server)
    server.administer("PATCH", f"agents/{account.client_id}", max_claims_per_hour=20)
    with account.client() as client:
        ids = publish(client, *["fast", "fast", "fast", "slow"] * 6)
        assert wait_for_exit(start_worker(account)) == 0
        assert [client.receipts.get(i).status for i in ids] == ["completed"] * 20 + ["pending"] * 4


def test_last_attempt_is_acknowledged_before_the_next_event_crashes_the_worker(
    server: SdkServer, start_worker: StartWorker
) -> None:
    account = create_agent(server)
    with account.client() as client:
        publish(client, "fast")
        (last_attempt,) = publish(client, "fast", max_attempts=1)
        publish(client, "poison")
        assert wait_for_exit(start_worker(account)) == -signal.SIGKILL
        assert client.receipts.get(last_attempt).status == "completed"


def test_last_attempt_is_not_claimed_behind_another_event(
    server: SdkServer, start_worker: StartWorker
) -> None:
    """Releasing it would be too late, because the worker may never get the claim's response."""
    account = create_agent(server)
    with account.client() as client:
        publish(client, "fast", "poison")
        (last_attempt,) = publish(client, "fast", max_attempts=1)
        assert wait_for_exit(start_worker(account)) == -signal.SIGKILL
        (event,) = client.claim().events
        assert (event.event_id, event.claim_generation) == (last_attempt, 1)
