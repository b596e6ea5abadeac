"""Judge what a job has done by a plain evaluator, which knows nothing about replays.

The evaluator walks the program once. A step returns if its function has taken effect, and otherwise
fails. That gives one path, to which the job's result and all its effects and questions must belong.

Besides the entries of the interpreters, a log has `["saved", name]` if the store is known, and
`["asked", name]`, `[decision, name]` and `["redrive", ""]` from the server's side.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any

from tests.sdk.jobs.programs import QUESTIONS, Block, Job, list_blocks, walk

DECISIONS = ("accept", "decline", "edit", "expired")


@dataclass
class History:
    """What has happened to an event. `status` is completed, quarantined or pending."""

    log: list[list[str]] = field(default_factory=list)
    status: str = "pending"
    result: Any = None
    reason: str = ""

    def list_names(self, kind: str) -> list[str]:
        return [name for entry_kind, name in self.log if entry_kind == kind]


class _StepError(Exception):
    pass


class _OwnError(Exception):
    pass


class _Evaluator:
    def __init__(self, job: Job, history: History) -> None:
        names = {s[1]: s[2] for s in walk(job.program) if s[0] == "step"}
        self.winners = {names[site]: site for site in history.list_names("effect")}
        self.decisions = {name: kind for kind, name in history.log if kind in DECISIONS}
        self.path: set[str] = set()
        self.undone = [s for s in walk(job.program) if s[0] == "undo"]

    def run(self, block: Block) -> list[str]:
        return [result for kind, *rest in block for result in getattr(self, f"run_{kind}")(*rest)]

    def attempt(self, block):
        try:
            return self.run(block)
        except (_StepError, _OwnError) as error:
            return error

    def run_step(self, site, name, body):
        self.path.add(name)
        try:
            results = self.run(body)
        except _OwnError:  # In a loop, an earlier call can have failed before it got there.
            raise (_StepError if site != name else _OwnError) from None
        if self.winners.get(name) != site:
            raise _StepError
        return [site, *results]

    def run_ask(self, name, yes, no):
        self.path.add(name)
        return self.run(yes if self.decisions.get(name) == "accept" else no)

    def run_need(self, name, yes, no):
        if self.decisions.get(name) == "expired":
            self.path.add(name)
            raise _OwnError
        return self.run_ask(name, yes, no)

    def run_try(self, body, fallback, after):
        try:
            results = self.run(body)
        except _StepError:
            return self.run(fallback)
        return results + self.run(after)

    def run_undo(self, ending, body, cleanup):
        is_in_loop = self.undone.count(["undo", ending, body, cleanup]) > 1
        if ending == "raise" and (is_in_loop or not _has_question(cleanup)):  # That is a retry.
            self.attempt([["all", *([statement] for statement in walk(cleanup))]])
        try:
            return self.run(body)
        except _StepError:
            self.run(cleanup)
            if ending == "reject":
                raise _OwnError from None
            raise

    def run_batch(self, _site, _ending, *items):
        try:
            return self.run_all(*items)
        except _StepError:
            raise _OwnError from None

    def run_all(self, *branches):
        endings = list(map(self.attempt, branches))
        errors = [ending for ending in endings if isinstance(ending, Exception)]
        if errors:
            raise next((error for error in errors if isinstance(error, _StepError)), errors[0])
        return [result for results in endings for result in results]

    def run_flaky(self, _site):
        return []

    def run_lock(self, _name, body):
        return self.run(body)

    run_flag, run_group, run_timeout = run_ask, run_all, run


def judge(job: Job, history: History) -> set[str]:
    """Return the promises that a job has broken."""
    evaluator, names = _Evaluator(job, history), {s[1]: s[2] for s in _list_steps(job.program)}
    expected = evaluator.attempt(job.program)
    done = {names[site] for site in history.list_names("effect")} | set(history.list_names("asked"))
    found = _check_order(job, history, names)
    if done - evaluator.path - _list_retried(job.program, history):
        found.add("two paths")
    if history.status == "completed" and history.result != expected:
        found.add("wrong result")
    if history.status == "pending":
        found.add("never ended")
    if history.status == "quarantined" and not _may_be_quarantined(job, history, evaluator):
        found.add("answer_unread" if "answer_unread" in history.reason else "quarantined")
    return found


def _check_order(job: Job, history: History, names: dict[str, str]) -> set[str]:
    """Return the promises that an entry of the log has broken, given the entries before it."""
    approved_by = {
        step[1]: statement[1]
        for statement in walk(job.program)
        if statement[0] in QUESTIONS
        for step in _list_steps(statement[2])
    }
    found, saved, asked, decisions = set(), set(), set(), {}
    for kind, name in history.log:
        if kind in ("saved", "returned"):
            saved.add(name)
        elif kind in DECISIONS:
            decisions[name] = kind
        elif kind == "redrive":
            asked -= {name for name, decision in decisions.items() if decision == "expired"}
        elif kind == "asked":
            found |= {"asked twice"} if name in asked else set()
            asked.add(name)
        elif kind == "call" and names[name] in saved:
            found.add("saved step repeated")
        elif kind == "call" and decisions.get(approved_by.get(name), "accept") != "accept":
            found.add("refused step ran")
    return found


def _list_retried(block: Block, history: History) -> set[str]:
    """Return the names in each handler or function that has failed with an error of its own.

    That asks for a retry of all its failed steps, so a step can follow its fallback.
    """
    own, failed, retried = set(history.list_names("own")), history.list_names("fail"), set()

    def has_own_error(block: Block) -> bool:
        return any(
            s[1] in own if s[0] in ("batch", "flaky") else any(map(has_own_error, list_blocks(s)))
            for s in block
            if s[0] != "step"
        )

    for site, body in [(None, block), *((s[1], s[3]) for s in _list_steps(block))]:
        if site in failed or has_own_error(body):
            retried |= {step[2] for step in _list_steps(body)}
    return retried


def _may_be_quarantined(job: Job, history: History, evaluator: _Evaluator) -> bool:
    def has_failed(block: Block) -> bool:
        return any(step[1] in history.list_names("fail") for step in _list_steps(block))

    undone = [statement for statement in evaluator.undone if has_failed(statement[2])]
    if "ask_failed" in history.reason:  # A redrive asks again, unless another branch has gone on.
        return any(statement[0] in ("all", "group") for statement in walk(job.program))
    if "answer_unread" in history.reason:
        limited = [s for s in walk(job.program) if s[0] == "lock" and _list_steps(s[2])]
        if any(s[2][0][1] in re.findall(r"q\d+", history.reason) for s in limited):
            return True  # The order in which branches get the lock depends on timing.
        skipped = {evaluator.decisions[name] for name in history.list_names("skip")}
        held = [s for s in _list_steps(job.program) if s[2] in re.findall(r"s\d+", history.reason)]
        if skipped - {"accept"} or (skipped and has_failed(held)):
            return True
        return any(_has_question(statement[3]) for statement in undone)
    return "undone" in history.reason and bool(undone)


def _list_steps(block: Block) -> list[list[Any]]:
    return [statement for statement in walk(block) if statement[0] == "step"]


def _has_question(block: Block) -> bool:
    return any(statement[0] in QUESTIONS for statement in walk(block))
