"""The life of an event: its arrival, its ordering key, the end of its lease, and its reports."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from tests.simulations.model.messages import (
    AGENTS,
    DAY,
    MAX_ASKS,
    MAX_FAILED_ATTEMPTS,
    MAX_RELEASES,
    Message,
    label_report,
    name_event,
)

FINAL = ("completed", "cancelled", "expired")
ACTIVE = ("scheduled", "pending", "claimed")


@dataclass
class SavedQuestion:
    """An asker's copy of a question, with the claim that asked and the number of steps by then."""

    question: ModelEvent
    generation: int
    step_count: int
    status: str | None = None


@dataclass(eq=False)
class ModelEvent:
    """An event. `status` ignores the timers that have not run yet (see `Events.get_status`).

    Attributes:
        family: The label that the event shares with its copies. Erasure covers them all.
        position: The `ordering_sequence`.
        until: The end of the event's schedule, retry delay or lease.
        reason: Why the event was cancelled or quarantined, or the action that completed it.
        rerouted: The event is quarantined, and another candidate has its assignment.
        subject: For a delivery report, the event that it is about.
        lapses: The generations of the lapses whose attempts can be returned, by claim ID.
        is_restored: A restore has ended its last lease, which leaves no lapse.
        returned: The attempts that were returned without a new lease.
        runs: The runs since the last redrive, without those that were released or stopped.
        is_overtaken: Another event of its ordering key was claimed after its own last claim.
        report: The report of its quarantine.
        report_at: When the sender will learn of a quarantine that is being held back.
        question: The question that the event waits for.
        asked: The name of the question with which each generation ended.
        latest: The last question that the event has asked.
        saved: Its questions by the names that it gave them, which can be empty.
        steps: The first result of each saved step and failure record, by name.
        step_generation: The claim that saved the last step.
        forgiven: The failed attempts that progress has removed from `attempts`.
    """

    name: str
    agent: str
    message: Message
    family: str
    sender: str | None = None
    status: str = "pending"
    reason: str | None = None
    sequence: int | None = None
    position: int | None = None
    until: int | None = None
    expires: int | None = None
    generation: int = 0
    attempts: int = 0
    releases: int = 0
    was_claimed: bool = False
    was_released: bool = False
    cancel_requested: bool = False
    superseded: bool = False
    redriven: bool = False
    rerouted: bool = False
    erased: bool = False
    assignment: str | None = None
    task: str | None = None
    key: Key | None = None
    subject: ModelEvent | None = None
    claim_id: str | None = None
    resumable: bool = False
    lapses: dict[str | None, int] = field(default_factory=dict)
    is_restored: bool = False
    returned: int = 0
    runs: int = 0
    is_overtaken: bool = False
    report: ModelEvent | None = None
    report_at: int | None = None
    question: ModelEvent | None = None
    asked: dict[int, str] = field(default_factory=dict)
    asks: int = 0
    gap: int = 0
    latest: ModelEvent | None = None
    saved: dict[str, SavedQuestion] = field(default_factory=dict)
    steps: dict[str, str] = field(default_factory=dict)
    step_count: int = 0
    step_generation: int = 0
    forgiven: int = 0

    @property
    def max_attempts(self) -> int:
        return min(self.message.max_attempts, MAX_FAILED_ATTEMPTS - self.forgiven)

    def forgive(self) -> None:
        earlier = self.attempts - (self.status == "claimed")
        self.attempts, self.forgiven = self.attempts - earlier, self.forgiven + earlier
        self.releases = 0

    def was_forgiven(self, generation: int) -> bool:
        """Return whether progress has followed the failure of a claim."""
        answered = [s.generation for s in self.saved.values() if s.status]
        latest = max([self.step_generation, *answered * (self.status != "completed")])
        return self.forgiven > 0 and latest > generation

    def erase_steps(self) -> None:
        self.steps, self.saved, self.step_generation = {}, {}, 0

    def has_final_outcome(self) -> bool:
        """Return whether a run may have built on the outcome of the latest question."""
        return any(
            name
            and saved.status
            and (saved.step_count < self.step_count or self.status == "claimed")
            for name, saved in self.saved.items()
            if saved.question is self.latest
        )


@dataclass(eq=False)
class Key:
    """An ordering key in one project of one inbox."""

    head: ModelEvent | None = None
    positions: list[int] = field(default_factory=list)
    completed: int = 0

    def promote(self, event: ModelEvent | None) -> None:
        """Make an event the head, and count the positions between it and the last completed one."""
        self.head = event
        if event:
            event.gap = max(0, event.position - self.completed - 1)


@dataclass
class Agent:
    """An agent's limits and the counters of its inbox."""

    head: int = 0
    oldest_cursor: int = 0
    skipped: int = 0
    removed: bool = False
    max_pending: int | None = None
    max_in_flight: int | None = None
    max_claims_per_hour: int | None = None
    claims_in_hour: int = 0
    hour_ends: int = 0


class Events:
    """All events of the tenant, and the rules that every operation shares."""

    def __init__(self) -> None:
        self.now = 0
        self.agents = {name: Agent() for name in AGENTS}
        self.events: dict[str, ModelEvent] = {}
        self.keys: dict[tuple[str, str, str], Key] = defaultdict(Key)
        self.on_quarantine = "skip"
        self.changed: list[ModelEvent] = []
        self.arrival_order: list[str] = []  # As the server chose it.

    def find(self, *statuses: str, agent: str | None = None) -> list[ModelEvent]:
        """Return the events with one of these statuses, oldest first."""
        found = [event for event in self.events.values() if event.status in statuses]
        return [event for event in found if agent in (None, event.agent)]

    def has_passed(self, time: int | None) -> bool:
        return time is not None and time <= self.now

    def get_status(self, event: ModelEvent) -> str:
        """Return the status that clients see, whether or not the event's timer has run."""
        if event.status == "claimed":
            return "pending" if self.has_passed(event.until) else "claimed"
        if event.status == "pending" or self.has_passed(event.until):
            return "expired" if self.has_passed(event.expires) else "pending"
        return event.status

    def get_state(self, event: ModelEvent) -> str:
        """Return the stored status, with `pending` divided by what the event waits for."""
        if event.status != "pending":
            return event.status
        if event.key and event.key.head is not event:
            return "waiting"
        return "claimable" if event.until is None and not event.question else "delayed"

    def create(self, message: Message, agent: str) -> ModelEvent:
        """Create an event that has no sequence number yet."""
        name = name_event(message.label, agent, self.events)
        self.events[name] = ModelEvent(name, agent, message, family=name)
        return self.events[name]

    def append(self, event: ModelEvent) -> None:
        """Add an event to the end of its inbox, and to its ordering key unless it has a position."""
        agent = self.agents[event.agent]
        agent.head += 1
        event.status, event.until, event.sequence = "pending", None, agent.head
        if event.message.key and not event.key and not event.erased:
            event.key = self.keys[event.agent, event.message.project, event.message.key]
            event.position = self.agents[event.agent].skipped + len(event.key.positions) + 1
            if not event.key.positions:
                event.key.completed = agent.skipped
            event.key.positions.append(event.position)
            if not event.key.head:
                event.key.promote(event)

    def append_in_order(self, events: Sequence[ModelEvent]) -> None:
        """Append new events behind the due events of their keys, whose timers may be late."""
        keys = {(e.agent, e.message.project, e.message.key) for e in events if not e.key}
        for event in sorted(self.find("scheduled"), key=lambda event: event.until):
            key = (event.agent, event.message.project, event.message.key)
            if event.message.key and key in keys and self.has_passed(event.until):
                self.append(event)
        for event in events:
            self.append(event)

    def append_follow_ups(self, order: Iterable[str]) -> None:
        """Append a request's reports and rerouted work. The server may choose their order."""
        for event in filter(None, map(self.events.get, order)):
            if event.sequence is None and not event.message.delay:
                status = event.status  # The same request may have withdrawn a report.
                self.append(event)
                event.status = status

    def end(self, event: ModelEvent, status: str, reason: str | None = None) -> None:
        """Make an event final or quarantine it."""
        if event.status == "quarantined":
            self.report_quarantine(event)
        event.status, event.reason, event.until = status, reason, None
        if status == "completed" and event.key:
            event.key.completed = max(event.key.completed, event.position)
        holds_key = status == "quarantined" and self.on_quarantine == "hold"
        if event.key and event.key.head is event and not holds_key:
            waiting = [other for other in self.find("pending") if other.key is event.key]
            event.key.promote(min(waiting, key=lambda other: other.sequence, default=None))
        self._announce(event)

    def report_quarantine(self, event: ModelEvent) -> None:
        """Stop holding back an event's quarantine, because it has lasted."""
        if event.report_at:
            event.report_at = None
            self._announce(event)

    def _announce(self, event: ModelEvent) -> None:
        if event.status in event.message.report and not event.report_at:
            self.send_report(event.sender, event, event.status, event.reason)
        self.changed.append(event)

    def send_report(
        self, to: str, event: ModelEvent, status: str, reason: str | None = None
    ) -> None:
        if not self.agents[to].removed:
            label = label_report(event.name, status, reason)
            report = self.create(Message(label, project=event.message.project), to)
            report.subject = event
            if status == "quarantined":
                event.report = report

    def end_lease(self, event: ModelEvent, action: str, delay: int = 0) -> None:
        """End a lease without an ack. `action` is `release`, `ask`, `fail`, `reject` or `timeout`."""
        is_free = action in ("release", "ask")
        event.was_released = action != "timeout"
        event.runs -= is_free
        event.releases = event.releases + 1 if action == "release" and not delay else 0
        if event.cancel_requested:
            self.end(event, "cancelled")
        elif action == "reject":
            self.end(event, "quarantined", "rejected")
        elif not is_free and event.attempts >= event.max_attempts:
            if action == "timeout" and event.resumable:
                event.report_at = min(self.now + DAY, event.expires or self.now + DAY)
            self.end(event, "quarantined", "attempts_exhausted")
        elif self.has_passed(event.expires):
            self.end(event, "expired")
        elif event.releases > MAX_RELEASES:
            self.end(event, "quarantined", "release_loop")
        elif event.superseded:
            self.end(event, "cancelled", "superseded")
        elif action == "ask" and event.asks >= MAX_ASKS:
            self.end(event, "quarantined", "release_loop")
        else:
            event.status, event.until = "pending", self.now + delay if delay else None
            event.attempts -= is_free
            self.changed.append(event)

    def withdraw(self, event: ModelEvent) -> None:
        """Cancel an event unless it is final. The holder of a lease is only asked to stop."""
        if self.get_status(event) == "claimed":
            event.cancel_requested = True
        else:
            self.cancel_at_once(event)

    def cancel_at_once(self, event: ModelEvent, reason: str | None = None) -> None:
        """Cancel an event unless it is final, even under a lease. An expiry that is due wins."""
        if self.get_status(event) not in FINAL:
            event.report_at = None
            self.end(event, "cancelled", reason)
        elif event.status == "pending":
            self.end(event, "expired")

    def run_timers(self, agent: str) -> None:
        for event in sorted(self.find("scheduled", agent=agent), key=lambda event: event.until):
            if self.has_passed(event.until):
                self.append(event)
        for event in self.find("pending", agent=agent):
            if self.has_passed(event.expires):
                self.end(event, "expired")
            elif self.has_passed(event.until):
                event.until = None
        self.end_due_leases(self.find("claimed", agent=agent))

    def end_due_leases(self, claimed: Iterable[ModelEvent]) -> None:
        for event in claimed:
            if self.has_passed(event.until):
                if not event.is_restored:
                    event.lapses[event.claim_id] = event.generation
                self.end_lease(event, "timeout")
        self.follow_changes()

    def follow_questions(self, changed: Iterable[ModelEvent]) -> None:
        """Cancel the questions of events that have ended, and end the waits for those events."""
        for event in [event for event in changed if event.status not in ACTIVE]:
            if question := event.question:
                event.question = None
                self.withdraw(question)
            for asker in self.find(*ACTIVE, "quarantined"):
                if asker.latest is event and not event.report_at:
                    self.give_answer(asker, event)

    def give_answer(self, asker: ModelEvent, question: ModelEvent) -> None:
        for saved in asker.saved.values():
            if saved.question is question and not asker.has_final_outcome():
                saved.status = question.status
        if asker.question is question and not self.has_passed(asker.expires):
            asker.question = None
            asker.forgive()
            self.changed.append(asker)

    def follow_changes(self) -> None:
        """Update the assignments and tasks of the events in `changed`."""
        raise NotImplementedError
