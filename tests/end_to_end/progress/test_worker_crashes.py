"""An event that kills a real worker takes no other event into quarantine."""

from __future__ import annotations

import secrets
import sys
from collections.abc import Iterator
from itertools import cycle
from pathlib import Path

import pytest

from restante_agent import Client, Publication
from tests.sdk.js.node_tests import with_package
from tests.sdk.python.real_server import PROJECT, SdkServer, start_sdk_server
from tests.support.processes import Process
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

TYPES = ("healthy", "healthy", "poison", "healthy", "healthy")
SHORT_LEASE_SECONDS, LONG_LEASE_SECONDS = 2, 600

# Each program takes its lease length. A healthy event outlasts a poisonous one beside it.
PYTHON_WORKER = """
import os, signal, sys, time
from restante_agent import Agent, Client

def handle(delivery):
    if delivery.event.type == "poison":
        os.kill(os.getpid(), signal.SIGKILL)
    time.sleep(0.3)

Agent(Client(), handle, concurrency=5, lease_seconds=int(sys.argv[1])).run()
"""
JAVASCRIPT_WORKER = """
import { setTimeout } from "node:timers/promises";
import { Agent, Client } from "restante-agent";

async function handle({ event }) {
  if (event.type === "poison") process.kill(process.pid, "SIGKILL");
  await setTimeout(300);
}
await new Agent(new Client(), handle, { concurrency: 5, leaseSeconds: Number(process.argv[2]) }).run();
"""
LISTENER = """
import os, sys
from restante_agent.cli.main import main

command = f"if grep -q poison; then kill -KILL {os.getpid()}; else sleep 0.3; fi"
options = ["--concurrency=5", "--consumer=listener", f"--lease={sys.argv[1]}"]
main(["listen", "--exec", command, *options])
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SdkServer]:
    started = start_sdk_server(tmp_path_factory.mktemp("served"))
    yield started
    started.served.stop()


@pytest.fixture(params=["python", "javascript", "listen"])
def command(request: pytest.FixtureRequest, tmp_path: Path) -> list[str]:
    if request.param != "javascript":
        return [sys.executable, "-c", PYTHON_WORKER if request.param == "python" else LISTENER]
    program = with_package(tmp_path) / "worker.mjs"
    program.write_text(JAVASCRIPT_WORKER)
    return [str(skip_if_unavailable(node)), str(program)]


def publish(client: Client) -> list[str]:
    publications = [
        Publication(
            recipients=[client.agent_id],
            project=PROJECT,
            type=name,
            payload={"kind": name},
            backoff_base_seconds=0.001,
            backoff_max_seconds=0.001,
        )
        for name in TYPES
    ]
    return [event.event_id for event in client.publish_many(publications).events]


def test_event_that_kills_its_worker_is_quarantined_alone(
    server: SdkServer, command: list[str], tmp_path: Path
) -> None:
    """The worker restarts in turn at once, and after its leases have expired."""
    account = server.named_agent(f"agent-{secrets.token_hex(4)}")
    environment = account.environment(tmp_path / "state")
    with account.client() as client:
        event_ids = publish(client)

        def list_statuses() -> list[str]:
            return [client.receipts.get(event_id).status for event_id in event_ids]

        def has_ended() -> bool:
            return {"pending", "claimed"}.isdisjoint(list_statuses())

        def run_worker(lease_seconds: int) -> None:
            arguments = [*command, str(lease_seconds)]
            worker = Process(arguments, log=tmp_path / "worker.log", env=environment)
            try:
                wait_until(lambda: not worker.is_running() or has_ended(), "the run has ended")
            finally:
                worker.kill_group()
            if lease_seconds == SHORT_LEASE_SECONDS:
                wait_until(lambda: "claimed" not in list_statuses(), "the leases have expired")

        lease_lengths = cycle((LONG_LEASE_SECONDS, SHORT_LEASE_SECONDS))
        while not has_ended():
            run_worker(next(lease_lengths))
        expected = ["quarantined" if name == "poison" else "completed" for name in TYPES]
        assert list_statuses() == expected
