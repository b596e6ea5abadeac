"""Choose random operations that are likely to interact.

Each sequence enables only some features (swarm testing), so it uses each of them often. Most
operations go to one agent, one project and one key.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from random import Random
from typing import Any, TypeVar

from tests.simulations.model.messages import (
    AGENTS,
    DAY,
    FAILURE_RECORD,
    PROJECTS,
    TICK,
    Claim,
    Message,
    Resume,
    Settle,
    Work,
)
from tests.simulations.model.reference.coordination import OPEN_TASK
from tests.simulations.model.reference.events import ACTIVE, FINAL, ModelEvent
from tests.simulations.model.reference.model import ReferenceModel

T = TypeVar("T")
Call = tuple[Any, ...]
"""The name of a method of the model and the driver, followed by its arguments."""

DURATIONS = (500, 500, 1500, 2500)
MEMORY_VALUES = (0, "x", {"n": 1}, {"n": {"m": None}})
TURN_ACTIONS = ("ack", "ask", "release", "release", "fail", "fail", "reject", "reject")


class NotApplicable(Exception):
    """The model has nothing to which the operation could apply."""


class Chooser:
    """Draws the arguments of one operation from the model's current state."""

    def __init__(self, random: Random, model: ReferenceModel, features: Sequence[str]) -> None:
        self.random, self.model, self.features = random, model, features
        self.agents = [name for name, agent in model.agents.items() if not agent.removed]
        self._last_label = len(model.events) + len(model.assignments)

    def pick(self, *options: T) -> T:
        if not options:
            raise NotApplicable
        return self.random.choice(options)

    def vary(self, feature: str, default: T, *options: T) -> T:
        """Pick any of the values if the feature is enabled, and otherwise the default."""
        return self.pick(default, *options) if feature in self.features else default

    def label(self, prefix: str = "e") -> str:
        self._last_label += 1
        return f"{prefix}{self._last_label}"

    def agent(self) -> str:
        return self.vary("agents", self.agents[0], *self.agents)

    def owner(self, *statuses: str) -> str:
        """Pick an agent that has an event with one of these statuses."""
        return self.pick(*[e.agent for e in self.model.find(*statuses) if e.agent in self.agents])

    def event(self) -> ModelEvent:
        """Pick any event, with a preference for those whose timer is due or that are not final."""
        model = self.model
        unsettled = model.find(*ACTIVE, "quarantined")
        due = [event for event in unsettled if model.get_status(event) != event.status]
        events = self.pick(unsettled, due, model.find("claimed"), model.find(*FINAL))
        return self.pick(*events or unsettled)

    def messages(self) -> list[Message]:
        return [self.message() for _ in range(self.pick(1, 1, 2, 3))]

    def message(self) -> Message:
        return Message(
            self.label(),
            to=self.vary("agents", *[(self.agent(),)] * 3, AGENTS[:2]),
            project=self.vary("projects", "p", *PROJECTS),
            priority=self.vary("priorities", 0, 0, 9, -5),
            key=self.vary("keys", None, "k", "k", "k", "l"),
            supersedes=self.vary("superseding", None, "s", "s", "s", "s", "t"),
            delay=self.vary("scheduling", None, None, 500, 1500),
            expires_in=self.vary("expiry", None, 500, 500, 1500),
            max_attempts=self.vary("resuming", self.pick(2, 3, 3, 1), 1),
            report=self.report("quarantined"),
        )

    def report(self, failure: str) -> tuple[str, ...]:
        return self.vary("reports", (), (*FINAL, failure), (self.pick(*FINAL, failure),))

    def claim(self) -> Claim:
        new_id = f"c{len(self.model.claims) + 1}"
        return Claim(
            limit=self.pick(1, 2, 4, 20),
            prefetch=self.vary("prefetching", 0, 1, 5, 5),
            lease=self.pick(*DURATIONS),
            projects=self.vary("projects", PROJECTS, PROJECTS, ("p",), ("q",)),
            id=self.vary("resuming", None, *[new_id] * 9),
            resumable=self.vary("resuming", False, True, True),
        )

    def settlements(
        self, agent: str, actions: Sequence[str] = (*TURN_ACTIONS, "renew")
    ) -> list[Settle]:
        claimed = self.model.find("claimed", agent=agent)
        events = dict.fromkeys(self.pick(*claimed) for _ in range(self.pick(1, 1, 2, 5)))
        return [self.settlement(event, self.pick(*actions)) for event in events]

    def settlement(self, event: ModelEvent, action: str, offset: int = 0) -> Settle:
        step = self.pick(None, "a", "a", "b", "c") if action == "renew" else None
        if step and self.pick(False, False, True):  # Records are numbered, and can be repeated.
            count = sum(name.startswith(FAILURE_RECORD) for name in event.steps)
            step = f"{FAILURE_RECORD}{self.pick(count or 1, count + 1)}"
        is_plain_renewal = action == "renew" and step is None
        seconds = self.pick(*DURATIONS) if is_plain_renewal else self.pick(0, 0, 0, 500, 1500)
        return Settle(action, event.name, event.generation + offset, seconds, step)


def publish(choose: Chooser) -> Call:
    return "publish", choose.vary("agents", choose.agents[-1], choose.agents[0]), *choose.messages()


def let_timer_be_late(choose: Chooser) -> Call:
    """Let a scheduled event become due, and then publish to its key before its timer runs."""
    event = choose.pick(*choose.model.find("scheduled"))
    if not choose.model.has_passed(event.until):
        return "pass_time", 2 * TICK
    same_key = {"to": (event.agent,), "project": event.message.project, "key": event.message.key}
    return "publish", choose.agents[-1], replace(choose.message(), **same_key)


def claim(choose: Chooser) -> Call:
    return "claim", choose.owner(*ACTIVE), choose.claim()


def repeat_claim(choose: Chooser) -> Call:
    agent, claim_id = choose.pick(*[key for key in choose.model.claims if key[0] in choose.agents])
    return "claim", agent, replace(choose.claim(), id=claim_id)


def sleep(choose: Chooser) -> Call:
    model = choose.model
    event = choose.pick(*model.find("claimed"))
    return ("run_timers", event.agent) if model.has_passed(event.until) else ("pass_time", 2 * TICK)


def resume(choose: Chooser) -> Call:
    """Resume a claim, usually a lapsed one, with its first generations or with other ones."""
    model, options = choose.model, choose.claim()
    lapsed = [(e.agent, claim_id) for e in model.events.values() for claim_id in e.lapses]
    lapsed += [(e.agent, e.claim_id) for e in model.find("claimed") if model.has_passed(e.until)]
    agent, claim_id = choose.pick(*choose.pick(*[lapsed] * 7, model.claims))
    if claim_id is None or agent not in choose.agents:
        raise NotApplicable
    held = {
        name: choose.pick(*[first, model.events[name].generation] * 4, first + 1)
        for name, first, *_ in model.claims[agent, claim_id]
        if choose.random.random() < 0.85
    }
    running, failed = (
        tuple(name for name, *_ in model.claims[agent, claim_id] if choose.random.random() < share)
        for share in (0.3, 0.2)
    )
    return "resume", agent, Resume(claim_id, held, options.lease, options.projects, running, failed)


def stay_away(choose: Chooser) -> Call:
    model = choose.model
    event = choose.pick(*[event for event in model.find("quarantined") if event.report_at])
    if model.has_passed(event.report_at):
        return ("report_overdue",)
    restart = ("restart_worker", choose.owner("quarantined", "claimed"))
    return choose.pick(("report_overdue",), ("pass_time", (DAY // TICK + 1) * TICK), restart)


def settle(choose: Chooser) -> Call:
    agent = choose.owner("claimed")
    return "settle", agent, *choose.settlements(agent)


def renew(choose: Chooser) -> Call:
    agent = choose.owner("claimed")
    return "settle", agent, *choose.settlements(agent, ["renew"])


def reject(choose: Chooser) -> Call:
    agent = choose.owner("claimed")
    return "settle", agent, *choose.settlements(agent, ["reject"])


def settle_and_claim(choose: Chooser) -> Call:
    agent = choose.owner("claimed")
    return "claim", agent, choose.claim(), *choose.settlements(agent)


def settle_stale(choose: Chooser) -> Call:
    event = choose.event()
    if event.sequence is None or event.agent not in choose.agents:
        raise NotApplicable
    action = choose.pick(*TURN_ACTIONS, "renew")
    return "settle", event.agent, choose.settlement(event, action, choose.pick(0, 0, -1, 1))


def ask_and_wait(choose: Chooser) -> Call:
    """Ask a question, or sometimes repeat an earlier request."""
    leases = [(event, event.generation) for event in choose.model.find("claimed")]
    repeats = [(event, number) for event in choose.model.events.values() for number in event.asked]
    event, generation = choose.pick(*choose.pick(*[leases] * 9, repeats))
    if event.agent not in choose.agents:
        raise NotApplicable
    message = choose.message()
    message = replace(message, to=message.to[-1:])
    if unnamed := event.saved.get(""):  # A question with a name can take its answer.
        message = choose.pick(message, unnamed.question.message)
    return "ask_and_wait", event.name, generation, message, choose.pick("", "", "a", "a", "b")


def wear_out(choose: Chooser) -> Call:
    claimed = choose.model.find("claimed")
    return "wear_out", choose.pick(*(e.name for e in claimed if e.attempts == 1 and not e.forgiven))


def take_turn(choose: Chooser) -> Call:
    agent = choose.owner("claimed")
    memory = choose.vary("memory", {}, {"a": choose.pick(*MEMORY_VALUES)})
    return (
        "take_turn",
        agent,
        choose.settlements(agent, TURN_ACTIONS),
        choose.messages(),
        memory,
    )


def commit(choose: Chooser) -> Call:
    agent = choose.owner(*ACTIVE)
    return "commit", agent, max(0, choose.model.agents[agent].head - choose.pick(0, 1, 3))


def read(choose: Chooser) -> Call:
    return choose.pick("read", "read_state"), choose.owner(*ACTIVE, "quarantined")


def explain(choose: Chooser) -> Call:
    return "explain", choose.owner(*ACTIVE)


def pass_time(choose: Chooser) -> Call:
    return "pass_time", TICK * choose.pick(1, 1, 2)


def run_timers(choose: Chooser) -> Call:
    model = choose.model
    due = [e for e in model.find(*ACTIVE) if model.has_passed(e.until or e.expires)]
    return "run_timers", choose.pick(*due).agent


def cancel(choose: Chooser) -> Call:
    return "cancel", choose.event().name


def erase(choose: Chooser) -> Call:
    return "erase", choose.event().name


def cancel_waiting(choose: Chooser) -> Call:
    return ("run_jobs",) if choose.model.removals else ("cancel_waiting", choose.owner(*ACTIVE))


def triage(choose: Chooser) -> Call:
    if choose.model.removals:  # The job runner would take that job first.
        return ("run_jobs",)
    name, mode = choose.pick(*choose.model.find("quarantined")).name, choose.pick("safe", "force")
    reruns = [("redrive", name, mode), ("amend", name, mode, choose.label())]
    return choose.pick(*reruns * 2, ("discard", name))


def set_on_quarantine(choose: Chooser) -> Call:
    policy = choose.pick("hold", "hold", "hold", "skip")
    if policy == choose.model.on_quarantine:
        raise NotApplicable
    return "set_on_quarantine", policy


def assign(choose: Chooser) -> Call:
    policy = choose.pick("in_order", "in_order", "least_loaded", "sticky")
    work = Work(
        choose.label("a"),
        candidates=choose.pick(None, ("ann", "bob"), ("ann",), ("cy", "ann", "bob")),
        policy=policy,
        sticky_key=choose.pick("s", "t") if policy == "sticky" else None,
        deadline=choose.vary("expiry", None, 500, 2500),
        unread_timeout=choose.pick(None, 500, 1500),
        max_candidates=choose.pick(2, 1, 3),
        report=choose.report("unroutable"),
    )
    return "assign", choose.agent(), work


def cancel_assignment(choose: Chooser) -> Call:
    return "cancel_assignment", choose.pick(*choose.model.assignments)


def reroute_unread(choose: Chooser) -> Call:
    timed = [label for label, item in choose.model.assignments.items() if item.unread_at]
    return "reroute_unread", choose.pick(*timed)


def send_message(choose: Chooser) -> Call:
    tasks = choose.model.tasks
    open_tasks = [label for label, task in tasks.items() if task.state in OPEN_TASK]
    label = choose.pick(*open_tasks[:1] * 6, f"t{len(tasks) + 1}", *list(tasks)[-1:])
    agent = tasks[label].agent if label in tasks else choose.agent()
    return "send_message", agent, label, choose.label("m")


def cancel_task(choose: Chooser) -> Call:
    return "cancel_task", choose.pick(*choose.model.tasks)


def use_room(choose: Chooser) -> Call:
    agent = choose.pick(*choose.agents)
    return choose.pick(
        ("post", agent, choose.label()),
        ("read_posts", agent, choose.pick(0, 1, 3), choose.pick(1, 2)),
        (choose.pick("add_member", "remove_member"), agent, choose.pick(*choose.agents)),
    )


def write_memory(choose: Chooser) -> Call:
    agent, action = choose.agent(), choose.pick("put", "merge", "delete")
    writer, key = choose.pick(agent, "service"), choose.pick("a", "b")
    if_version = choose.pick(None, choose.model.memories[agent].revision or 1)
    return "write_memory", agent, writer, action, key, choose.pick(*MEMORY_VALUES), if_version


def read_memory(choose: Chooser) -> Call:
    agent = choose.agent()
    return "read_memory", agent, choose.pick(*range(choose.model.memories[agent].revision + 1))


def set_throttle(choose: Chooser) -> Call:
    return "set_limit", choose.agent(), "max_claims_per_hour", choose.pick(2, 5, None)


def set_capacity(choose: Chooser) -> Call:
    name = choose.pick("max_pending", "max_in_flight")
    return "set_limit", choose.agent(), name, choose.pick(2, 4, None)


def remove_agent(choose: Chooser) -> Call:
    if choose.model.removals:
        return ("run_jobs",)
    if len(choose.agents) == 1:
        raise NotApplicable
    return "remove_agent", choose.owner("claimed", "quarantined")


Weights = dict[Callable[[Chooser], Call], int]
ALWAYS: Weights = {
    publish: 4,
    claim: 5,
    settle: 4,
    settle_and_claim: 4,
    settle_stale: 1,
    pass_time: 1,
    run_timers: 1,
    read: 1,
    explain: 2,
}
FEATURES: dict[str, Weights] = {
    "agents": {},
    "projects": {},
    "priorities": {},
    "prefetching": {},
    "reports": {},
    "superseding": {publish: 3},
    "scheduling": {pass_time: 1, let_timer_be_late: 3},
    "expiry": {pass_time: 1},
    "keys": {set_on_quarantine: 3},
    "resuming": {sleep: 10, resume: 8, repeat_claim: 1, stay_away: 3},
    "asking": {ask_and_wait: 8, claim: 3},
    "steps": {renew: 8, wear_out: 1},
    "turns": {take_turn: 3},
    "cursors": {commit: 1},
    "cancelling": {cancel: 3, cancel_waiting: 1, cancel_assignment: 1, cancel_task: 1},
    "triage": {reject: 3, triage: 6},
    "erasure": {erase: 2},
    "assignments": {assign: 3, reroute_unread: 2},
    "tasks": {send_message: 7, settle_and_claim: 2},
    "rooms": {use_room: 2},
    "memory": {write_memory: 2, read_memory: 1},
    "throttle": {set_throttle: 1},
    "capacity": {set_capacity: 1},
    "removal": {remove_agent: 2},
    "restore": {lambda _: ("restore",): 1},
}
"""The operations that each feature adds, with their weights. See also `Chooser.vary`."""


def choose_features(random: Random) -> list[str]:
    """Return a random subset of the features."""
    share = random.choice((0.25, 0.5, 0.75))
    return [feature for feature in FEATURES if random.random() < share]


def choose_call(random: Random, model: ReferenceModel, features: Sequence[str]) -> Call:
    """Return a random call that applies to the model's current state."""
    weights = sum((Counter(FEATURES[feature]) for feature in features), Counter(ALWAYS))
    while True:
        operation = random.choice(list(weights.elements()))
        # In a long backlog, most operations would concern unrelated events.
        if operation in (publish, assign) and random.randint(2, 8) < len(model.find(*ACTIVE)):
            continue
        with suppress(NotApplicable):
            return operation(Chooser(random, model, features))
