"""The workers of both SDKs on a laptop that sleeps."""

from __future__ import annotations

import sys

import pytest

from tests.end_to_end.laptop.simulator import NIGHT, RESULT, Laptop, Simulation
from tests.sdk.js.node_tests import with_package
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable

PYTHON = f"""
import os, pathlib, sys
from restante_agent import Agent, Client

def handle(delivery):
    folder, event_id = pathlib.Path(sys.argv[1]), delivery.event.event_id
    with (folder / "starts").open("a") as starts:
        print(event_id, os.getpid(), file=starts)
    while not (folder / event_id).exists():
        delivery.wait_stopped(0.1)
        delivery.raise_if_stopped()
    return {RESULT!r}

Agent(Client(), handle).run()
"""
JAVASCRIPT = f"""
import {{ appendFileSync, existsSync, readFileSync }} from "node:fs";
import {{ setTimeout }} from "node:timers/promises";
import {{ Agent, Client }} from "restante-agent";

const [realNow, folder] = [Date.now, process.argv[2]];
Date.now = () => realNow() + 1000 * readFileSync(process.env.LAPTOP_CLOCK_FILE, "utf8");

await new Agent(new Client(), async ({{ event, signal }}) => {{
  appendFileSync(folder + "/starts", `${{event.event_id}} ${{process.pid}}\\n`);
  while (!existsSync(folder + "/" + event.event_id)) await setTimeout(100, null, {{ signal }});
  return {RESULT!r};
}}).run();
"""


@pytest.mark.parametrize("name", ["agent.py", "agent.mjs"])
def test_handler_runs_once_although_each_response_is_lost_before_a_night(
    simulation: Simulation, laptop: Laptop, name: str
) -> None:
    program, source = (
        (sys.executable, PYTHON) if name == "agent.py" else (skip_if_unavailable(node), JAVASCRIPT)
    )
    (with_package(laptop.home) / name).write_text(source)
    laptop.environment["RESTANTE_CLIENT_SECRET"] = simulation.account.client_secret
    event_id, network = simulation.publish(max_attempts=1), simulation.network
    loss = network.lose("response", "/inbox/claim ")
    laptop.start(program, name, simulation.folder)
    loss.wait()
    laptop.suspend(NIGHT)
    simulation.wait_for_start()

    for pattern in ("/oauth/token", '"resume"'):
        laptop.close_lid()
        simulation.pass_time(NIGHT)
        loss = network.lose("response", pattern)
        laptop.open_lid()
        loss.wait()
    laptop.suspend(NIGHT)
    simulation.wait_for_status(event_id, "claimed")
    loss = network.lose("request", '/ack|"ack"')
    simulation.end_command(event_id)
    loss.wait()
    laptop.suspend(NIGHT)
    simulation.assert_completed(event_id)
