"""The requests of senders and agents: publish, cancel, claim, settle, read and commit."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import takewhile
from typing import Any

from tests.simulations.model.messages import (
    DAY,
    FAILURE_RECORD,
    MAX_FAILED_ATTEMPTS,
    PROJECTS,
    Claim,
    Claimed,
    Message,
    Refused,
    Settle,
)
from tests.simulations.model.reference.events import (
    ACTIVE,
    FINAL,
    Events,
    ModelEvent,
    SavedQuestion,
)

HOUR = 3600
UNLIMITED = 1000


class Inboxes(Events):
    """The inboxes of the tenant."""

    def __init__(self) -> None:
        super().__init__()
        self.claims: dict[tuple[str, str], list[Claimed]] = {}  # By agent and claim ID.

    def publish(self, sender: str, *messages: Message) -> None:
        self.add_events(sender, messages)

    def add_events(self, sender: str | None, messages: Sequence[Message]) -> list[ModelEvent]:
        """Publish to all recipients or to none."""
        deliveries = [(message, agent) for message in messages for agent in message.to]
        if any(self.agents[agent].removed for _, agent in deliveries):
            raise Refused("RecipientRefused")
        earlier = self.find(*ACTIVE, "quarantined")
        events = [self._add_event(sender, message, agent) for message, agent in deliveries]
        for event in events:
            self._supersede(earlier, event)
        is_full = any(self._exceeds_max_pending(event, events) for event in events)
        self.append_in_order([event for event in events if not event.message.delay])
        for index, event in enumerate(events):
            self._supersede(events[:index], event)
        if is_full:
            raise Refused("InboxFull")
        return events

    def _add_event(self, sender: str | None, message: Message, agent: str) -> ModelEvent:
        event, start = self.create(message, agent), self.now + (message.delay or 0)
        event.sender = sender
        event.expires = message.expires_in and start + message.expires_in
        if message.delay:
            event.status, event.until = "scheduled", start
        return event

    def _supersede(self, earlier: Sequence[ModelEvent], newer: ModelEvent) -> None:
        def get_scope(event: ModelEvent) -> object:
            return event.sender, event.agent, event.message.project, event.message.supersedes

        for event in earlier:
            if newer.message.supersedes and get_scope(event) == get_scope(newer):
                if self.get_status(event) in ("claimed", "quarantined"):
                    event.superseded = True
                else:
                    self.cancel_at_once(event, "superseded")

    def _exceeds_max_pending(self, new: ModelEvent, request: Sequence[ModelEvent]) -> bool:
        """Return whether the inbox is too full. Reports from the same request do not count."""
        pending = [e for e in self.find("pending", agent=new.agent) if e.sequence or e in request]
        scheduled = self.find("scheduled", agent=new.agent) if new.message.delay else []
        for events in (pending, scheduled):
            count = sum(event.message.project == new.message.project for event in events)
            if count > (self.agents[new.agent].max_pending or UNLIMITED):
                return True
        return False

    def cancel(self, name: str) -> str:
        event = self.events[name]
        if self.get_status(event) in FINAL:
            raise Refused("EventFinal")
        self.withdraw(event)
        return "cancel_requested" if event.status == "claimed" else "cancelled"

    def settle(self, _agent: str, *settlements: Settle) -> list[str]:
        results = [self.apply_settlement(settlement) for settlement in settlements]
        self.follow_changes()
        return results

    def ask_and_wait(
        self, name: str, generation: int, message: Message, label: str = ""
    ) -> tuple[str, str | None]:
        """Return the event's status, and the name of the question if there is one."""
        event = self.events[name]
        if generation in event.asked:
            return "pending", event.asked[generation]
        if self.find_stale_reason(Settle("release", name, generation)):
            raise Refused("StaleClaim")
        if self.agents[message.to[0]].removed:
            raise Refused("RecipientRefused")
        self.end_lease(event, "ask")
        self.follow_changes()
        if event.status != "pending":
            return event.status, None
        if label and label not in event.saved and _is_twin(event.saved.get(""), message):
            saved = event.saved[label] = event.saved.pop("")
            saved.generation, saved.step_count = generation, event.step_count
            event.asks, event.asked[generation] = event.asks + 1, saved.question.name
            event.latest = saved.question
            event.forgive()
            return "pending", saved.question.name
        message = replace(message, expires_in=message.expires_in or 7 * DAY)
        (event.question,) = self.add_events(event.agent, [message])
        if event.expires and event.expires > self.now + (message.delay or 0):
            event.question.expires = min(event.expires, event.question.expires or event.expires)
        event.asks, event.asked[generation] = event.asks + 1, event.question.name
        event.latest = event.question
        event.saved[label] = SavedQuestion(event.question, generation, event.step_count)
        return "pending", event.question.name

    def wear_out(self, name: str) -> None:
        """Act as if progress had forgiven nearly all failures that an event may have."""
        self.events[name].forgiven = MAX_FAILED_ATTEMPTS - 2

    def explain(self, agent: str) -> dict[str, str]:
        """Return the `waiting_for` of each of an agent's scheduled and pending events."""
        self.run_timers(agent)
        self.append_follow_ups(self.arrival_order)
        by_state = {"scheduled": "schedule", "delayed": "retry", "waiting": "ordering_key"}
        by_state["claimable"] = self._find_limit(agent) or "agent"
        return {
            event.name: "answer" if event.question else by_state[self.get_state(event)]
            for event in self.find("scheduled", "pending", agent=agent)
        }

    def _find_limit(self, name: str) -> str | None:
        """Return why an agent can claim nothing."""
        agent, claimed = self.agents[name], self.find("claimed", agent=name)
        limits = {
            "throttled": self._get_allowance(name) <= 0,
            "in_flight": len(claimed) >= (agent.max_in_flight or UNLIMITED),
        }
        return next((reason for reason, applies in limits.items() if applies), None)

    def apply_settlement(self, settlement: Settle) -> str:
        event = self.events[settlement.event]
        if reason := self.find_stale_reason(settlement):
            was_acked = reason == "completed" and event.was_claimed
            if not (settlement.is_ack and was_acked and settlement.generation == event.generation):
                return f"stale: {reason}"
        elif settlement.is_ack:
            self.end(event, "completed", settlement.action)
        elif settlement.action == "renew":
            if settlement.seconds:
                event.until = self.now + settlement.seconds
            if settlement.step and settlement.step not in event.steps:
                event.steps[settlement.step] = settlement.step_result
                if not settlement.step.startswith(FAILURE_RECORD):
                    event.step_count, event.step_generation = event.step_count + 1, event.generation
                    event.forgive()
        else:
            self.end_lease(event, settlement.action, settlement.seconds)
            return event.status
        return event.status + (", cancel requested" if event.cancel_requested else "")

    def find_stale_reason(self, settlement: Settle) -> str | None:
        event = self.events[settlement.event]
        if (status := self.get_status(event)) not in ACTIVE:
            return status
        if not 1 <= settlement.generation <= event.generation:
            return "never_claimed"
        if settlement.generation < event.generation:
            return "reclaimed"
        if event.status == "pending" and event.was_released:
            return "released"
        return None if status == "claimed" else "lease_expired"

    def claim(self, agent: str, claim: Claim, *settlements: Settle) -> dict[str, Any]:
        results = self.settle(agent, *settlements)
        self.append_follow_ups(self.arrival_order)
        self.run_timers(agent)
        if (agent, claim.id) in self.claims:
            events = self.list_leases(agent, claim.id, claim.projects)
            return {"results": results, "events": events, "reason": None}
        limits, allowance = self.agents[agent], self._get_allowance(agent)
        room = (limits.max_in_flight or UNLIMITED) - len(self.find("claimed", agent=agent))
        if reason := self._find_limit(agent):
            return {"results": results, "events": [], "reason": reason}
        queue = self._keep_apart(agent, self.list_claimable(agent, claim.projects))
        queue = queue[: min(room, allowance)]
        taken, rest = queue[: claim.limit], queue[claim.limit :]
        if not limits.max_claims_per_hour and not any(map(_is_at_risk, taken)):
            taken += takewhile(_can_prefetch, rest[: claim.prefetch])
        events = [self._start_lease(event, claim) for event in taken]
        if events and claim.id:
            self.claims[agent, claim.id] = events
        return {"results": results, "events": events, "reason": None}

    def _keep_apart(self, agent: str, queue: Sequence[ModelEvent]) -> list[ModelEvent]:
        """Leave out the events that must not join those of the only consumer."""
        held = [event for event in self.find("claimed", agent=agent) if event.attempts > 1]
        are_last = [event.attempts >= event.max_attempts for event in held if event.lapses]
        allowed = []
        for event in queue:
            if event.attempts and event.lapses:
                is_last = event.attempts + 1 >= event.max_attempts
                if are_last and (is_last or any(are_last)):
                    continue
                are_last.append(is_last)
            allowed.append(event)
        return allowed

    def list_claimable(self, agent: str, projects: Sequence[str] = PROJECTS) -> list[ModelEvent]:
        """Return the events that the agent can claim now, in claim order."""
        if self._get_allowance(agent) <= 0:
            return []
        events = [
            event
            for event in self.find("pending", agent=agent)
            if event.sequence and self.get_state(event) == "claimable"
        ]
        return in_claim_order(events, projects)

    def list_leases(self, agent: str, claim_id: str, projects: Sequence[str]) -> list[Claimed]:
        held = [event for event in self.find("claimed", agent=agent) if event.claim_id == claim_id]
        return list(map(_describe_lease, in_claim_order(held, projects)))

    def _get_allowance(self, name: str) -> int:
        agent = self.agents[name]
        used = 0 if self.has_passed(agent.hour_ends) else agent.claims_in_hour
        return (agent.max_claims_per_hour or UNLIMITED) - used

    def _start_lease(self, event: ModelEvent, claim: Claim) -> Claimed:
        agent = self.agents[event.agent]
        if agent.max_claims_per_hour:
            if self.has_passed(agent.hour_ends):
                agent.claims_in_hour, agent.hour_ends = 0, self.now + HOUR
            agent.claims_in_hour += 1
        event.runs += 1
        self.grant_lease(event, claim.id, claim.lease, resumable=claim.resumable)
        return _describe_lease(event)

    def grant_lease(
        self, event: ModelEvent, claim_id: str | None, seconds: int, *, resumable: bool
    ) -> None:
        event.claim_id, event.resumable, event.report = claim_id, resumable, None
        event.is_restored = False
        for other in self.events.values():
            if event.key and other.key is event.key:
                other.is_overtaken = other is not event
        event.status, event.until, event.was_claimed = "claimed", self.now + seconds, True
        event.generation += 1
        event.attempts += 1
        self.changed.append(event)

    def commit(self, agent: str, cursor: int) -> int:
        self.run_timers(agent)
        if cursor > self.agents[agent].head:
            raise Refused("ValidationFailed")
        events = [
            event
            for event in self.find("pending", agent=agent)
            if event.sequence and event.sequence <= cursor
            if not event.was_claimed and not event.assignment
        ]
        for event in events:
            self.end(event, "completed")
        return len(events)

    def read(self, agent: str) -> dict[str, Any]:
        """Return the inbox's events from its oldest cursor, and its statistics."""
        self.run_timers(agent)
        log = [event for event in self.events.values() if event.agent == agent and event.sequence]
        oldest = self.agents[agent].oldest_cursor
        return {
            "page": sorted((e.sequence, e.status) for e in log if e.sequence > oldest),
            "claimable": len(self.list_claimable(agent)),
            "scheduled": len(self.find("scheduled", agent=agent)),
            **{
                status: sum(event.status == status for event in log)
                for status in ("pending", "claimed", "quarantined")
            },
        }


def in_claim_order(events: Sequence[ModelEvent], projects: Sequence[str]) -> list[ModelEvent]:
    """Return those of the events that are in these projects, in claim order."""
    events = [event for event in events if event.message.project in projects]
    return sorted(events, key=lambda event: (-event.message.priority, event.sequence))


def _describe_lease(event: ModelEvent) -> Claimed:
    answer, answers = None, {}
    for name, saved in event.saved.items():
        is_latest, outcome = saved.question is event.latest, (saved.question.name, saved.status)
        if saved.status and is_latest:
            answer = (*outcome, not event.asks)
        if saved.status and name:
            is_last = is_latest and saved.step_count == event.step_count
            answers[name] = (*outcome, is_last and not event.asks)
    return Claimed(
        event.name,
        event.generation,
        event.attempts,
        event.position,
        event.gap,
        answer,
        tuple(event.steps.items()),
        answers,
        event.max_attempts,
    )


def _is_twin(saved: SavedQuestion | None, message: Message) -> bool:
    """Return whether a message repeats a question that has ended."""
    if saved is None or saved.status is None or saved.question.erased:
        return False
    return (saved.question.message.label, (saved.question.agent,)) == (message.label, message.to)


def _is_at_risk(event: ModelEvent) -> bool:
    """Return whether the next attempt is a retry or the last one."""
    return event.attempts > 0 or event.max_attempts == 1


def _can_prefetch(event: ModelEvent) -> bool:
    return not (_is_at_risk(event) or event.assignment or event.task)
