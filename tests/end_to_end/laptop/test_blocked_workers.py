"""Two workers take an event from each other, because its handler keeps them from renewing."""

from __future__ import annotations

import sys

import pytest

from tests.end_to_end.laptop.simulator import Laptop, Simulation, wait_for
from tests.sdk.js.node_tests import with_package
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable

pytestmark = pytest.mark.long_simulation(reason="lets two workers lose their leases in turn")

MAX_ATTEMPTS = 3
# Each run but the last blocks until the other worker has started the next one.
BLOCK = f"""\
echo "event $$" >> ../starts
run=$(wc -l < ../starts)
while [ $run -lt {MAX_ATTEMPTS} ] && [ $(wc -l < ../starts) -eq $run ]; do sleep 0.1; done
[ $run -lt {MAX_ATTEMPTS} ]
"""
THREADS = """
import ctypes
from restante_agent import Agent, Client

def handle(delivery):
    if ctypes.PyDLL(None).system(b"sh block.sh") == 0:  # This holds the interpreter's lock.
        delivery.wait_stopped()
    raise ValueError("always")

Agent(Client(), handle, lease_seconds=2).run()
"""
TASKS = """
import asyncio, os
from restante_agent import AsyncAgent, AsyncClient

async def handle(delivery):
    if os.system("sh block.sh") == 0:
        %s
    raise ValueError("always")

asyncio.run(AsyncAgent(AsyncClient(), handle, lease_seconds=2).run())
"""
JAVASCRIPT = """
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { Agent, Client } from "restante-agent";

await new Agent(new Client(), async ({ signal }) => {
  if (spawnSync("sh", ["block.sh"]).status === 0) %s;
  throw new Error("always");
}, { leaseSeconds: 2 }).run();
"""
PROGRAMS = {
    "fails_after_the_stop.py": THREADS,
    "fails_at_once.py": TASKS % "pass",
    "is_cancelled_first.py": TASKS % "await asyncio.Event().wait()",
    "fails_at_once.mjs": JAVASCRIPT % "",
    "fails_after_the_stop.mjs": JAVASCRIPT % 'await once(signal, "abort")',
    "is_aborted_first.mjs": JAVASCRIPT % 'await once(process, "exit", { signal })',
}


@pytest.mark.parametrize("name", PROGRAMS)
def test_failing_handler_runs_max_attempts_times(simulation: Simulation, name: str) -> None:
    program = sys.executable if name.endswith(".py") else skip_if_unavailable(node)
    laptops = [Laptop(simulation), Laptop(simulation)]
    for laptop in laptops:
        (with_package(laptop.home) / name).write_text(PROGRAMS[name])
        (laptop.home / "block.sh").write_text(BLOCK)
        laptop.environment["RESTANTE_CLIENT_SECRET"] = simulation.account.client_secret
        laptop.start(program, name)
    event_id = simulation.publish(
        max_attempts=MAX_ATTEMPTS, backoff_base_seconds=1, backoff_max_seconds=1
    )

    def has_failed() -> bool:
        receipt = simulation.sender.receipts.get(event_id)
        return receipt.status == "quarantined" and "always" in str(receipt.last_error)

    wait_for(has_failed, "a quarantine with the handler's error")
    for laptop in laptops:
        laptop.listener.stop()
    assert has_failed()
    assert simulation.sender.receipts.get(event_id).attempts == MAX_ATTEMPTS
    assert len(simulation.list_starts()) == MAX_ATTEMPTS
