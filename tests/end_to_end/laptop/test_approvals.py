"""The real Claude Code waits for a person's approval on a laptop that sleeps."""

from __future__ import annotations

import pytest

from tests.end_to_end.laptop.simulator import HOUR, MINUTE, NIGHT, Laptop, Simulation, wait_for
from tests.sdk.python.command_line import COMMAND
from tests.sdk.python.harness.workstation import Workstation
from tests.support.scripted_model import Model, serve_model

pytestmark = pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents")

CALL = "echo ran >> calls; until [ -e gate ]; do sleep 0.1; done"


def test_call_that_is_accepted_during_a_sleep_runs_once(simulation: Simulation) -> None:
    stack, inbox = simulation.stack, simulation.create_question_inbox()
    model = stack.enter_context(serve_model(Model()))
    station = Workstation(
        simulation.folder / "home", simulation.account, simulation.sender, model, stack
    )
    station.folder.mkdir(parents=True)
    station.configure(model.url)
    station.call_tools(("Bash", {"command": CALL}))
    laptop, calls = Laptop(simulation, station.build_environment()), station.folder / "calls"
    event_id = simulation.publish()
    options = f"--folder={station.folder}", "--tools=Bash", "--approvals=approvals"
    laptop.start(*COMMAND, "listen", "--harness=claude", "--prompt=Work.", *options)
    laptop.wait_for_log("Waiting for approval")
    (question,) = simulation.sender.receipts.list(recipient=inbox.client_id).events
    laptop.suspend(4 * HOUR)
    simulation.wait_for_status(event_id, "claimed")

    laptop.close_lid()
    simulation.pass_time(HOUR)
    simulation.answer(question.event_id)
    simulation.pass_time(HOUR + NIGHT)
    laptop.open_lid()
    laptop.wait_for_log("The question has ended")
    assert "decision=accept" in laptop.listener.tail()
    wait_for(calls.exists, "the call to start")

    laptop.suspend(2 * MINUTE)
    simulation.wait_for_status(event_id, "claimed")
    (station.folder / "gate").touch()
    assert simulation.wait_for_status(event_id, "completed").attempts == 1
    assert calls.read_text() == "ran\n"
    assert len(simulation.sender.receipts.list(recipient=inbox.client_id).events) == 1
    assert len(model.requests) == 2
