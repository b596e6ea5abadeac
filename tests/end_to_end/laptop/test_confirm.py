"""Two machines run the same `listen --confirm --on-result`, and either can vanish at any step."""

from __future__ import annotations

import signal
from collections.abc import Callable

import pytest

from tests.end_to_end.laptop.network import Part
from tests.end_to_end.laptop.simulator import DAY, NIGHT, RESULT, Laptop, Simulation, wait_for

pytestmark = pytest.mark.long_simulation(reason="simulates two laptops that vanish at every step")

POST = (
    "touch posting; while [ -e hold ]; do sleep 0.1; done;"
    ' { cat "$RESTANTE_RESULT_FILE"; echo; } >> "../$RESTANTE_EVENT_ID.posts"'
)
ASK, ACK, RENEW = '"ask"', '/ack|"ack"', "Delivering the result"


def shut_down(laptop: Laptop) -> None:
    laptop.listener.signal(signal.SIGTERM)
    wait_for(lambda: not laptop.listener.is_running(), "the listener to exit")


FAULTS = pytest.mark.parametrize("fault", [shut_down, Laptop.cut_power, Laptop.close_lid])


class ContestedEvent:
    """One event, which the laptop gets first."""

    def __init__(self, simulation: Simulation, laptop: Laptop) -> None:
        self.simulation, self.laptop, self.desktop = simulation, laptop, Laptop(simulation)
        self.event_id = simulation.publish(max_attempts=2)
        simulation.end_command(self.event_id)

    def listen(self, machine: Laptop, *options: str) -> None:
        machine.listen("--confirm=Post?", f"--on-result={POST}", "--drain=0", *options)

    def list_questions(self) -> list[str]:
        receipts = self.simulation.sender.receipts.list(correlation_id=self.event_id).events
        return [r.event_id for r in receipts if r.type == "result.confirmation"]

    def wait_for_question(self, attempts: int = 0) -> str:
        (question_id,) = wait_for(self.list_questions, "the question")
        found = self.simulation.sender.receipts.get(self.event_id)
        assert (found.status, found.waiting_for, found.attempts) == ("pending", "answer", attempts)
        return question_id

    def take_over(self) -> None:
        self.simulation.pass_time(NIGHT)
        self.listen(self.desktop)

    def assert_posted(self, *posts: str, runs: int = 1) -> None:
        """Wait for the event, let the laptop finish what it was doing, and check the outcome."""
        simulation, laptop = self.simulation, self.laptop
        simulation.wait_for_status(self.event_id, "completed")
        if laptop.listener.is_running():
            laptop.open_lid()
            read = laptop.listener.log.read_text
            wait_for(lambda: read().count("Finished ") >= read().count("Claimed "), "the laptop")
        else:
            self.listen(laptop, "--until-empty")
            assert laptop.listener.popen.wait(120) == 0
        path = simulation.folder / f"{self.event_id}.posts"
        assert (path.read_text().splitlines() if path.exists() else []) == list(posts)
        assert (len(simulation.list_starts()), len(self.list_questions())) == (runs, 1)


@pytest.fixture
def scenario(simulation: Simulation, laptop: Laptop) -> ContestedEvent:
    return ContestedEvent(simulation, laptop)


@FAULTS
@pytest.mark.parametrize("decision", ["accept", "edit", "decline"])
def test_other_machine_follows_the_answer(
    simulation: Simulation, scenario: ContestedEvent, fault: Callable[[Laptop], None], decision: str
) -> None:
    scenario.listen(scenario.laptop)
    scenario.laptop.wait_for_log("outcome=released")
    fault(scenario.laptop)
    simulation.pass_time(6 * DAY)
    scenario.take_over()
    typed = {"proposal": "Better"} if decision == "edit" else {}
    simulation.answer(scenario.wait_for_question(), decision, **typed)
    scenario.assert_posted(*{"accept": [RESULT], "edit": ["Better"], "decline": []}[decision])


@FAULTS
@pytest.mark.parametrize("step", [ASK, "/inbox/claim ", RENEW, "command", ACK])
def test_machine_vanishes_during_a_step(
    simulation: Simulation, scenario: ContestedEvent, fault: Callable[[Laptop], None], step: str
) -> None:
    laptop, network = scenario.laptop, simulation.network
    if step != ASK:
        scenario.listen(laptop, "--until-empty")
        assert laptop.listener.popen.wait(120) == 0
        simulation.answer(scenario.wait_for_question())
    if step == "command":
        (laptop.home / "hold").touch()
        scenario.listen(laptop)
        wait_for((laptop.home / "posting").exists, "the command")
    else:
        loss = network.lose("response", step)
        scenario.listen(laptop)
        loss.wait()
    fault(laptop)
    scenario.take_over()
    if step == ASK:
        simulation.answer(scenario.wait_for_question())
    scenario.assert_posted(RESULT)


@pytest.mark.parametrize("part", ["request", "response"])
@pytest.mark.parametrize("step", [ASK, RENEW, ACK])
def test_one_message_is_lost_while_both_machines_run(
    simulation: Simulation, scenario: ContestedEvent, part: Part, step: str
) -> None:
    loss = simulation.network.lose(part, step)
    scenario.listen(scenario.laptop)
    scenario.listen(scenario.desktop)
    if (part, step) == ("request", ASK):
        loss.wait()
        simulation.network.cut_connections()
    simulation.answer(scenario.wait_for_question())
    loss.wait()
    simulation.network.cut_connections()
    scenario.assert_posted(RESULT)


def test_machine_that_slept_before_it_asked_posts_nothing_after_a_decline(
    simulation: Simulation, scenario: ContestedEvent
) -> None:
    loss = simulation.network.lose("request", ASK)
    scenario.listen(scenario.laptop)
    loss.wait()
    scenario.laptop.close_lid()
    simulation.end_command(scenario.event_id)
    scenario.take_over()
    scenario.wait_for_question(attempts=1)
    scenario.desktop.close_lid()
    scenario.laptop.open_lid()
    scenario.laptop.wait_for_log("Finished ")
    simulation.answer(scenario.list_questions()[0], "decline")
    scenario.assert_posted(runs=2)


def test_expired_question_quarantines_its_event(
    simulation: Simulation, scenario: ContestedEvent
) -> None:
    scenario.listen(scenario.laptop)
    scenario.wait_for_question()
    scenario.laptop.suspend(8 * DAY)
    receipt = simulation.wait_for_status(scenario.event_id, "quarantined")
    assert "Nobody answered" in str(receipt.last_error)


def test_accept_is_posted_after_five_shutdowns(
    simulation: Simulation, scenario: ContestedEvent
) -> None:
    scenario.listen(scenario.laptop)
    for _ in range(5):
        question_id = scenario.wait_for_question()
        scenario.laptop.cut_power()
        simulation.pass_time(NIGHT)
        first_claim = simulation.network.lose("response", "/inbox/claim ")
        scenario.listen(scenario.laptop)
        first_claim.wait()
    simulation.network.cut_connections()
    simulation.answer(question_id)
    scenario.assert_posted(RESULT)
