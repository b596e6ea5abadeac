"""A server in memory, which runs a job of `programs` until its event has ended."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

from tests.sdk.jobs.oracle import History, judge
from tests.sdk.jobs.programs import Job

MAX_RUNS, MAX_ATTEMPTS, MAX_REDRIVES = 200, 5, 12
FAILURES_PREFIX = "restante:caught-errors-"
Runner = Callable[[dict[str, Any]], dict[str, Any]]
"""Runs a handler once, given the `job`, the `event`, the log's `counts` and this run's `fault`.

Returns the run's `log`, in which a save is `["saved", name, result]`, and its `outcome`. That is
ack with a `result`, ask with a `question`, reject or fail with a `reason`, or release.
"""


class Event:
    """One event of a job. A crash loses the rest of a run's log, and its outcome."""

    def __init__(self, job: Job, run: Runner) -> None:
        self.job, self.run, self.history = job, run, History()
        self.steps: dict[str, Any] = {}
        self.answers: dict[str, Any] = {}
        self.keepable: list[tuple[str, int]] = []  # What a copy can keep, with the log's length.
        self.counts: Counter[str] = Counter()
        self.attempts, self.latest, self.is_redriven = 0, None, False
        self.crashes = 0  # They use attempts too, but never the last one.

    def finish(self) -> History:
        """Run the event, and redrive it unless the handler has rejected it."""
        history, job = self.history, vars(self.job)
        for number in range(MAX_RUNS):
            if history.status == "quarantined" and self._may_redrive():
                self._redrive()
            if history.status != "pending":
                break
            kind, position = fault = self.job.faults.get(number, (None, 0))
            event = {"steps": self.steps, "answers": self.answers, "redriven": self.is_redriven}
            event["attempts"] = self.attempts + self.crashes + 1
            self.crashes += kind == "crash"
            run = self.run({"job": job, "event": event, "counts": self.counts, "fault": fault})
            for entry in run["log"][:position] if kind == "crash" else run["log"]:
                self._record(*entry)
            if kind != "crash":
                self._settle(run)
        return history

    def resend(self, choice: int) -> Event:
        """Return a copy with the rows before one of them, but none from the first question onward."""
        copy, kept = Event(self.job, self.run), self.keepable[: choice % (len(self.keepable) + 1)]
        copy.steps = {name: self.steps[name] for name, _ in kept}
        copy.history.log = self.history.log[: kept[-1][1]] if kept else []
        copy.counts = Counter({key: n for key, n in self.counts.items() if key.startswith("fail")})
        return copy

    def _record(self, kind: str, name: str, result: Any = None) -> None:
        self.history.log.append([kind, name])
        self.counts[f"{kind} {name}"] += 1
        if kind == "saved" and name not in self.steps:
            self.steps[name] = result
            if not self.answers:
                self.keepable.append((name, len(self.history.log)))
            if not name.startswith(FAILURES_PREFIX):
                self._record_progress(None)

    def _record_progress(self, question: str | None) -> None:
        if self.latest is not None:
            self.answers[self.latest]["redriven"] = False
        self.attempts, self.latest = 0, question

    def _settle(self, run: dict[str, Any]) -> None:
        history, outcome = self.history, run["outcome"]
        self.attempts += outcome == "fail"
        if outcome == "ack":
            history.status, history.result = "completed", run["result"]
        elif outcome == "ask":
            self._answer(run["question"])
        elif outcome == "reject" or self.attempts == MAX_ATTEMPTS:
            history.status, history.reason = "quarantined", run["reason"]

    def _answer(self, question: dict[str, Any]) -> None:
        name = question["name"]
        decision = "accept" if name in self.answers else self.job.decisions[name]
        self._record("asked", name)
        self._record(decision, name)
        self._record_progress(name)
        answer = {"event_id": "evt_1", "type": "request", "status": "expired", "to": "approvals"}
        answer |= {"question": {"text": name}, "result": None, "answered_by": None}
        answer |= {key: question[key] for key in ("step", "enclosing_steps") if question.get(key)}
        if decision != "expired":
            answer["status"], answer["result"] = "completed", {"decision": decision, "value": None}
            answer["answered_by"] = {"id": "opr_1", "email": "person@example.com"}
        self.answers[name] = answer

    def _may_redrive(self) -> bool:
        # One redrive shows that it does not lift the rule.
        limit = 1 if "answer_unread" in self.history.reason else MAX_REDRIVES
        key = f"redrive {self.history.reason[:13]}"
        return "undone" not in self.history.reason and self.counts[key] < limit

    def _redrive(self) -> None:
        self._record("redrive", self.history.reason[:13])
        self.history.status, self.attempts, self.is_redriven = "pending", 0, True
        self.crashes = 0
        if self.latest is not None:
            self.answers[self.latest]["redriven"] = True


def play(job: Job, run: Runner) -> tuple[set[str], History]:
    """Return the promises that a job or its copy has broken, and the history that shows it."""
    event = Event(job, run)
    found = judge(job, history := event.finish())
    if not found and job.resend is not None and history.status == "completed":
        found = judge(job, history := event.resend(job.resend).finish())
    return found, history
