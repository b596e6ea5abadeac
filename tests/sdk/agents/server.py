"""A server in memory, which runs a program's handler without an adapter, or until its event has ended."""

from __future__ import annotations

from dataclasses import dataclass

from tests.sdk.agents.programs import EDITED_AMOUNT, INVALID, REPLY
from tests.sdk.agents.provider import Model
from tests.sdk.jobs.server import FAILURES_PREFIX, MAX_ATTEMPTS

MAX_RUNS, MAX_REDRIVES = 100, 4
EVENT = {
    "event_id": f"evt_{'1' * 32}",
    "project": "p",
    "type": "ticket",
    "payload": {"text": "Where is my <order>?"},
    "status": "claimed",
    "claim_generation": 1,
    "attempts": 1,
}


@dataclass
class History:
    """What a handler has done.

    Attributes:
        runs: The ending of each run, with its `log`. A crash replaces the outcome, and cuts the log.
        exchanges: The calls of the model. Without an adapter, they include those of failed runs.

    """

    model: Model
    runs: list
    exchanges: list

    def list_entries(self, *kinds):
        return [entry for run in self.runs for entry in run["log"] if entry[0] in kinds]


def run_without_adapter(program, run, provider):
    """Return the history of a run that succeeds.

    The framework decides which bad responses end a run. This changes those turns in the program, so that
    they occur only once. A handler's retry must get past them.
    """
    exchanges = []
    while True:
        model = Model(program, is_plain=True)
        request = {"program": program, "url": provider.add(model), "event": EVENT, "number": 0}
        ending = run(request | {"is_plain": True, "stop_at": None})
        exchanges += model.exchanges
        if ending["outcome"] == "ack":
            return History(model, [ending], exchanges)
        bad_turns = [exchange.turn for exchange in model.exchanges if "bad" in exchange.turn]
        uncaught = [turn for turn in bad_turns if "is_caught" not in turn]
        assert uncaught, f"The program fails without an adapter: {ending['reason']}"
        uncaught[-1]["times"] = 1


class Event:
    """One event, with a person who answers its questions and an operator who redrives it."""

    def __init__(self, program, run, provider):
        self.program, self.run = program, run
        model = Model(program, is_plain=False)
        self.history, self.url = History(model, [], model.exchanges), provider.add(model)
        self.steps, self.answers = {}, {}
        self.attempts = self.redrives = self.rejections = 0

    def finish(self):
        """Run the event. One redrive after a rejection shows that it does not lift the refusal."""
        for number in range(MAX_RUNS):
            ending = self._run_once(number)
            self.history.runs.append(ending)
            outcome = ending["outcome"]
            self.attempts += outcome == "fail"
            self.rejections += outcome == "reject"
            if outcome == "ack" or self.rejections == 2 or self.redrives == MAX_REDRIVES:
                break
            if outcome == "ask":
                ending["log"].append(self._answer(ending["question"]))
            elif outcome == "reject" or self.attempts == MAX_ATTEMPTS:
                self.attempts, self.redrives = 0, self.redrives + 1
        return self.history

    def _run_once(self, number):
        fault, position = self.program["faults"].get(str(number), (None, None))
        event = EVENT | {"steps": self.steps, "answers": self.answers}
        event |= {"attempts": self.attempts + 1, "redriven": self.redrives > 0}
        request = {"program": self.program, "url": self.url, "event": event, "number": number}
        ending = self.run(
            request | {"is_plain": False, "stop_at": position if fault == "stop" else None}
        )
        if fault == "crash":
            ending = {"outcome": "crash", "log": ending["log"][:position]}
        for kind, name, result in ending["log"]:
            if kind == "saved" and name not in self.steps:
                self.steps[name] = result
                self.attempts *= name.startswith(FAILURES_PREFIX)  # A step is progress.
        return ending

    def _answer(self, question):
        """Answer a question, and return its entry for the log."""
        name, proposal = question["name"], question["payload"].get("proposal")
        key = proposal.get("key") if isinstance(proposal, dict) else None
        if key is None and ":tool:" in name:
            key = INVALID
        decision = self.program["decisions"].get(key, "accept")
        value = {"accept": proposal, "respond": REPLY}.get(decision)
        if decision == "edit":
            value = proposal | {"amount": EDITED_AMOUNT}
        if name.startswith(
            "failed-"
        ):  # A replay that calls the model again would take another path.
            self.history.model.healed.add(int(name.removeprefix("failed-")))
        self.attempts = 0
        self.answers[name] = {
            "event_id": EVENT["event_id"],
            "type": "request",
            "status": "completed",
            "to": question["to"],
            "question": question["payload"],
            "result": {"decision": decision, "value": value},
            "answered_by": {"id": "opr_1", "email": "person@example.com"},
        } | {field: question[field] for field in ("step", "enclosing_steps") if question.get(field)}
        return ["asked", key or name, question]
