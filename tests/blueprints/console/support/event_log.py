"""Publish and settle events, and keep an independent log of what happened to them."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any

from restante.storage.clock import database_now
from tests.blueprints.support.asks import redrive, run_timers
from tests.blueprints.support.events import settle_next
from tests.support.jobs import make_job
from tests.support.world import Caller, World


@dataclass
class LoggedEvent:
    """An event. `status` and `counts` use the labels of the charts' series."""

    id: str
    agent: Caller
    project: str
    created_at: datetime
    available_at: datetime
    status: str = "Scheduled"
    counts: list[tuple[datetime, str]] = field(default_factory=list)


@dataclass
class EventLog:
    """The events of a tenant, and their statuses at each sample."""

    world: World
    publisher: Caller
    events: list[LoggedEvent] = field(default_factory=list)
    samples: dict[datetime, dict[str, str]] = field(default_factory=dict)

    @property
    def now(self) -> datetime:
        return self.world.state.database.run(database_now)

    def publish(self, agent: Caller, project: str, **fields: Any) -> LoggedEvent:
        (published,) = self.publisher.publish(agent, project=project, **fields)
        now, delay = self.now, timedelta(seconds=fields.get("delay_seconds", 0))
        event = LoggedEvent(published["event_id"], agent, project, now, now + delay)
        self.events.append(event)
        if not delay:
            self.record(event, "Pending", "Arrived")
        return event

    def record(self, event: LoggedEvent, status: str, *counts: str) -> None:
        event.status = status
        event.counts += [(self.now, name) for name in counts]

    def wait(self, seconds: float) -> None:
        run_timers(self.world, seconds)

    def complete(self, event: LoggedEvent) -> None:
        settle_next(event.agent, "ack")
        self.record(event, "Completed", "Completed")

    def fail(self, event: LoggedEvent) -> None:
        error = {"code": "broken", "message": "It broke."}
        settle_next(event.agent, "release", error=error, delay_seconds=60)
        self.record(event, "Pending", "Failed attempts")

    def reject(self, event: LoggedEvent, reason: str = "Invalid") -> None:
        settle_next(event.agent, "reject", reason=reason)
        self.record(event, "Quarantined", "Failed attempts", "Quarantined")

    def redrive(self, event: LoggedEvent) -> None:
        redrive(self.world, self.publisher, event.id)
        self.record(event, "Pending")

    def claim(self, event: LoggedEvent, lease_seconds: int) -> None:
        (claimed,) = event.agent.claim(lease_seconds=lease_seconds)
        assert claimed["event_id"] == event.id
        self.record(event, "In progress")

    def sample(self) -> None:
        """Run the background jobs that write the history."""
        state = self.world.state
        make_job("history", state.database, counters=state.counters).run_once()
        if make_job("sample", state.database).run_once()["samples"]:
            self.samples[self.now] = {event.id: event.status for event in self.events}

    def narrow(self, agent: Caller | None, project: str | None) -> EventLog:
        """Return the log of one agent or project, or both."""
        events = [
            e for e in self.events if agent in (None, e.agent) and project in (None, e.project)
        ]
        return replace(self, events=events)

    def count_activity(self, start: datetime, end: datetime) -> Counter[str]:
        return Counter(name for e in self.events for at, name in e.counts if start <= at < end)

    def count_statuses(self, start: datetime, end: datetime) -> Counter[str]:
        """Count the events by their status at the last sample of a period."""
        times = [at for at in self.samples if start <= at < end]
        statuses = self.samples[max(times)] if times else {}
        return Counter(statuses[event.id] for event in self.events if event.id in statuses)

    def list_latencies(self, start: datetime, end: datetime) -> list[float]:
        """Return the sorted seconds from creation to completion of a period's completed events."""
        return sorted(
            (at - event.created_at).total_seconds()
            for event in self.events
            for at, name in event.counts
            if name == "Completed" and start <= at < end
        )
