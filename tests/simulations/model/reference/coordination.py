"""The features that build on events: assignments, A2A tasks, a room, memory and turns."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from tests.simulations.model.messages import AGENTS, Message, Refused, Settle, Work
from tests.simulations.model.reference.events import ACTIVE, ModelEvent
from tests.simulations.model.reference.inboxes import UNLIMITED
from tests.simulations.model.reference.resuming import Resuming

OPEN_ASSIGNMENT = ("assigned", "unroutable")
OPEN_TASK = ("submitted", "working", "input_required")


@dataclass
class Assignment:
    """An assignment. `event` is the one that its latest candidate received."""

    work: Work
    sender: str
    deadline: int | None
    state: str = "assigned"
    event: ModelEvent | None = None
    unread_at: int | None = None
    failed: int = 0
    tried: list[str] = field(default_factory=list)


@dataclass
class Task:
    """An A2A task, with the messages that the agent has not answered yet."""

    agent: str
    state: str = "submitted"
    unanswered: list[ModelEvent] = field(default_factory=list)


@dataclass
class Memory:
    """An agent's memory, as `{key: (value, version)}`. A deleted key has the value None."""

    revision: int = 0
    entries: dict[str, tuple[Any, int]] = field(default_factory=dict)

    def put(self, key: str, value: Any) -> None:
        self.revision += 1
        self.entries[key] = (value, self.revision)


class Coordination(Resuming):
    """The tenant's assignments, tasks and memories, and one room that starts with all agents."""

    def __init__(self) -> None:
        super().__init__()
        self.assignments: dict[str, Assignment] = {}
        self.sticky_agents: dict[str, str] = {}
        self.tasks: dict[str, Task] = {}
        self.memories = {agent: Memory() for agent in AGENTS}
        self.members = set(AGENTS)
        self.authors: list[str] = []

    def follow_changes(self) -> None:
        while self.changed:
            changed, self.changed = self.changed, []
            self.follow_questions(changed)
            for assignment in self.assignments.values():
                if assignment.event in changed:
                    self._update_assignment(assignment, assignment.event)
            for event in changed:
                if (
                    event.task
                    and not event.report_at
                    and event in self.tasks[event.task].unanswered
                ):
                    self._update_task(self.tasks[event.task], event)

    # Assignments

    def assign(self, sender: str, work: Work) -> None:
        if any(self.agents[agent].removed for agent in work.candidates or ()):
            raise Refused("RecipientRefused")
        assignment = Assignment(work, sender, work.deadline and self.now + work.deadline)
        self.assignments[work.label] = assignment
        self._route(assignment)

    def cancel_assignment(self, label: str) -> bool:
        """Return whether the assignment has ended. If not, its holder was asked to stop."""
        assignment = self.assignments[label]
        if assignment.state == "assigned":
            return self.cancel(assignment.event.name) == "cancelled"
        if assignment.state != "unroutable":
            raise Refused("EventFinal")
        if assignment.event:
            self.withdraw(assignment.event)
        self.end_assignment(assignment, "cancelled")
        return True

    def reroute_unread(self, label: str) -> None:
        assignment = self.assignments[label]
        if self.has_passed(assignment.unread_at):
            assignment.unread_at = None
            if not assignment.event.was_claimed:
                self.cancel_at_once(assignment.event)
                self._route(assignment)

    def end_assignment(self, assignment: Assignment, state: str) -> None:
        assignment.state, assignment.unread_at = state, None
        if assignment.event and state in assignment.work.report:
            self.send_report(assignment.sender, assignment.event, state)

    def _update_assignment(self, assignment: Assignment, event: ModelEvent) -> None:
        if event.status == "completed" and assignment.state in OPEN_ASSIGNMENT:
            self.end_assignment(assignment, "completed")
        elif assignment.state != "assigned" or event.status in ACTIVE:
            return
        elif event.status == "quarantined":
            if event.report_at and self._waits_for_holder(assignment):
                return
            event.report_at = None
            assignment.failed += 1
            if assignment.failed >= assignment.work.max_candidates:
                self.end_assignment(assignment, "unroutable")
            else:
                event.rerouted = self._route(assignment)
        elif event.reason == "recipient_removed" and not event.cancel_requested:
            self._route(assignment)
        else:
            self.end_assignment(assignment, event.status)

    def _waits_for_holder(self, assignment: Assignment) -> bool:
        """Return whether only the sleeping holder can still do the work."""
        is_last = assignment.failed + 1 >= assignment.work.max_candidates
        is_alone = is_last or self._choose_candidate(assignment) is None
        return is_alone and not self.has_passed(assignment.deadline)

    def _route(self, assignment: Assignment) -> bool:
        """Send the work to the next candidate and return True, or end the assignment."""
        work, agent = assignment.work, self._choose_candidate(assignment)
        is_late = self.has_passed(assignment.deadline)
        if is_late or agent is None:
            self.end_assignment(assignment, "expired" if is_late else "unroutable")
            return False
        event = assignment.event = self.create(Message(work.label), agent)
        event.assignment = event.family = work.label
        event.expires = assignment.deadline
        assignment.tried.append(agent)
        assignment.unread_at = work.unread_timeout and self.now + work.unread_timeout
        if work.sticky_key:
            self.sticky_agents[work.sticky_key] = agent
        return True

    def _choose_candidate(self, assignment: Assignment) -> str | None:
        work = assignment.work
        untried = [agent for agent in work.candidates or AGENTS if agent not in assignment.tried]
        eligible = list(filter(self._accepts_work, untried))
        if work.policy == "in_order" or not eligible:
            return next(iter(eligible), None)
        if (previous := self.sticky_agents.get(work.sticky_key)) in eligible:
            return previous
        return min(eligible, key=lambda agent: (len(self.find("pending", agent=agent)), agent))

    def _accepts_work(self, name: str) -> bool:
        agent = self.agents[name]
        pending = sum(event.message.project == "p" for event in self.find("pending", agent=name))
        return not agent.removed and pending < (agent.max_pending or UNLIMITED)

    # A2A tasks

    def send_message(self, agent: str, task_label: str, label: str) -> None:
        task = self.tasks.setdefault(task_label, Task(agent))
        if task.state not in OPEN_TASK:
            raise Refused("UnsupportedOperation")
        (event,) = self.add_events(None, [Message(label, (agent,), key=task_label)])
        event.task = event.family = task_label
        task.unanswered.append(event)
        if task.state == "input_required":
            task.state = "submitted"

    def cancel_task(self, label: str) -> None:
        if self.tasks[label].state not in OPEN_TASK:
            raise Refused("TaskNotCancelable")
        self._end_task(self.tasks[label], "canceled")

    def _update_task(self, task: Task, event: ModelEvent) -> None:
        if event.status in ACTIVE:
            task.state = "working" if event.status == "claimed" else "submitted"
            return
        task.unanswered.remove(event)
        if event.reason == "ask":
            task.state = "submitted" if task.unanswered else "input_required"
        elif event.reason == "rejected":
            self._end_task(task, "rejected")
        else:
            states = {"completed": "completed", "cancelled": "canceled"}
            self._end_task(task, states.get(event.status, "failed"))

    def _end_task(self, task: Task, state: str) -> None:
        task.state = state
        while task.unanswered:
            self.withdraw(task.unanswered.pop())

    # The room

    def post(self, author: str, label: str) -> int:
        self._check_member(author)
        self.add_events(author, [Message(label, tuple(sorted(self.members - {author})))])
        self.authors.append(author)
        return len(self.authors)

    def add_member(self, by: str, agent: str) -> None:
        self._check_member(by)
        self.members.add(agent)

    def remove_member(self, by: str, agent: str) -> None:
        self._check_member(by)
        self.members.discard(agent)

    def read_posts(self, agent: str, after: int, limit: int) -> tuple[list[tuple[int, str]], bool]:
        self._check_member(agent)
        if after > len(self.authors):
            raise Refused("ValidationFailed")
        posts = list(enumerate(self.authors, 1))[after:]
        return posts[:limit], len(posts) > limit

    def _check_member(self, agent: str) -> None:
        if agent not in self.members:
            raise Refused("NotFound")

    # Memory and turns

    def write_memory(
        self, agent: str, writer: str, action: str, key: str, value: Any, if_version: int | None
    ) -> int:
        memory = self.memories[agent]
        current, version = memory.entries.get(key, (None, 0))
        if if_version and (current is None or version != if_version):
            raise Refused("VersionConflict")
        if action == "delete" and current is None:
            raise Refused("NotFound")
        memory.put(key, {"put": value, "merge": _merge(current, value), "delete": None}[action])
        if writer != agent:
            self.add_events(None, [Message("memory_update", (agent,))])
        return memory.revision

    def read_memory(self, agent: str, after: int) -> list[tuple[int, str, Any]]:
        entries = self.memories[agent].entries.items()
        return sorted((version, key, value) for key, (value, version) in entries if version > after)

    def read_state(self, agent: str) -> dict[str, Any]:
        self.run_timers(agent)
        memory = self.memories[agent]
        return {
            "cursor": self.agents[agent].head,
            "claimable": len(self.list_claimable(agent)),
            "revision": memory.revision,
            "memory": {key: entry for key, entry in memory.entries.items() if entry[0] is not None},
            "assignments": [
                label
                for label, assignment in self.assignments.items()
                if assignment.state == "assigned" and assignment.event.agent == agent
            ],
        }

    def take_turn(
        self,
        agent: str,
        settlements: Sequence[Settle],
        messages: Sequence[Message],
        memory: dict[str, Any],
    ) -> None:
        is_refused = any(self.agents[to].removed for message in messages for to in message.to)
        if is_refused or any(map(self.find_stale_reason, settlements)):
            raise Refused("TurnConflict")
        self.settle(agent, *settlements)
        self.add_events(agent, messages)
        for key, value in memory.items():
            self.memories[agent].put(key, value)


def _merge(target: Any, patch: Any) -> Any:
    """Apply a JSON Merge Patch (RFC 7396, section 2)."""
    if not isinstance(patch, dict):
        return patch
    merged = dict(target) if isinstance(target, dict) else {}
    for name, value in patch.items():
        if value is None:
            merged.pop(name, None)
        else:
            merged[name] = _merge(merged.get(name), value)
    return merged
