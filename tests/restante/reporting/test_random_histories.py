"""Give inboxes random histories, and compare the alerts with what the events alone imply.

The test knows no causes. It keeps a diary of what its agents did, reads each event's status through the
API, and works out the three symptoms from those.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from random import Random
from typing import Any

import pytest

from restante.inbox.leasing.settle import Release
from restante.reporting.inboxes.diagnosis import diagnose_inboxes
from restante.reporting.inboxes.findings import SYMPTOMS
from restante.reporting.inboxes.overviews import read_inboxes
from restante.reporting.stats.counters import CounterBuffer
from restante.storage.clock import database_now
from tests.restante.reporting.operators import list_diagnoses, operator_of
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, Event, make_tenant, pass_time
from tests.support.jobs import make_job

MINUTE, HOUR, DAY = timedelta(minutes=1), timedelta(hours=1), timedelta(days=1)
AGENTS, STEPS = 4, 80
LEASE_SECONDS = 3_600
PAUSES_SECONDS = (2, 2, 30, 30, 240, 900, 1_500, 3_000)
NIGHT_SECONDS = 9 * 3_600


@dataclass
class Diary:
    """What has happened to one event.

    Attributes:
        waits_from: When its sender or handler last wanted it to be handled, or last reported progress.
    """

    waits_from: datetime
    claimed_at: datetime | None = None
    seen: dict[str, Any] = field(default_factory=dict)


class Agent:
    """An agent that does random things with its inbox."""

    def __init__(self, inbox: AgentInbox, random: Random) -> None:
        self.inbox, self.random = inbox, random
        self.diaries: dict[bytes, Diary] = {}
        self.completions: list[datetime] = []
        self.expiries: list[datetime] = []
        self.running: list[Event] = []
        self.habit, self.cursor = self.work, 0

    @property
    def now(self) -> datetime:
        return self.inbox.run(database_now)

    def act(self) -> None:
        """Keep a habit for a while, as a faulty release or a sleeping laptop does."""
        if self.random.random() < 0.15:
            habits = (
                self.work,
                self.work,
                self.fail,
                self.fail,
                self.hang,
                self.postpone,
                self.sleep,
            )
            self.habit = self.random.choice((*habits, self.report_outage, self.crash))
        if self.random.random() < 0.08:
            limits = ({"paused": True}, {"max_in_flight": 1}, *[{}] * 3)
            self.inbox.set_limits(
                **{"paused": False, "max_in_flight": None} | self.random.choice(limits)
            )
        if self.random.random() < 0.4:
            self.publish()
        self.habit()

    def publish(self) -> None:
        choose = self.random.choice
        fields = {
            "project": choose("ppq"),
            "priority": choose((0, 0, 0, 5)),
            "ordering_key": choose((None, None, None, "k")),
            **choose(({}, {}, {}, {}, {}, {"delay_seconds": 5_000}, {"expires_in_seconds": 2_000})),
        }
        waits_from = self.now + timedelta(seconds=fields.get("delay_seconds", 0))
        for sent in self.inbox.publish_many([self.inbox.publication(**fields)] * choose((1, 2, 6))):
            self.diaries[sent.event_id] = Diary(waits_from)

    def take(self, limit: int = 8) -> list[Event]:
        """Claim events, and return them with those that are still running."""
        events = self.inbox.take(limit=limit, lease_seconds=LEASE_SECONDS)
        for event in events:
            self.diaries[event.id].claimed_at = self.now
        held, self.running = [*self.running, *events], []
        return held

    def work(self) -> None:
        for event in self.take(self.random.choice((2, 50))):
            self.inbox.ack(event)
            self.completions.append(self.now)

    def fail(self) -> None:
        for event in self.take(20):
            self.inbox.fail(event, delay=None)

    def postpone(self) -> None:
        for event in self.take():
            seconds = self.random.choice((60, 7_000))
            self.random.choice((self.inbox.release, self.inbox.fail))(event, delay=seconds)
            self.diaries[event.id].waits_from = self.now + timedelta(seconds=seconds)

    def report_outage(self) -> None:
        for event in self.take(1):
            self.inbox.order(Release(event.id, event.generation, 900, outage="It is down."))

    def hang(self) -> None:
        self.running = self.running or self.take(2)
        for event in self.running:
            progress = self.random.choice((None, None, None, b"{}"))
            self.inbox.renew(event, lease_seconds=LEASE_SECONDS, progress=progress)
            if progress:
                self.diaries[event.id].waits_from = self.now

    def crash(self) -> None:
        self.take()

    def sleep(self) -> None:
        """Do nothing."""

    def read_inbox(self) -> dict[bytes, dict[str, Any]]:
        """Return the events from the oldest one that has not ended, as the API shows them."""
        numbers = [diary.seen.get("sequence_number") for diary in self.diaries.values()]
        self.cursor = min(filter(None, numbers), default=self.cursor + 1) - 1
        events, cursor = list[Event](), self.cursor
        while page := list(map(Event.of, self.inbox.page(after_cursor=cursor, limit=100).events)):
            events += page
            cursor = page[-1].json["sequence_number"]
        return {event.id: event.json for event in events}

    def observe(self) -> None:
        """Run the timers, and note the status of each event that has not ended."""
        while self.inbox.run_due():
            pass
        now, seen = self.now, self.read_inbox()
        for event_id, diary in list(self.diaries.items()):
            diary.seen = seen.get(event_id, {})
            if diary.seen.get("status") == "expired":
                self.expiries.append(now)
            if diary.seen.get("status") in ("expired", "completed", "quarantined"):
                del self.diaries[event_id]
        self.running = [
            event
            for event in self.running
            if event.id in self.diaries and self.diaries[event.id].seen["status"] == "claimed"
        ]

    def list_symptoms(self, *, surely: bool) -> Iterator[str]:
        """Yield the symptoms that the inbox surely has, or all that it may have.

        The two differ because the history has slots of a minute and of a quarter of an hour, and because
        a higher priority can hide failed events whose delay is over.
        """
        now, diaries = self.now, self.diaries.values()
        pending = [diary for diary in diaries if diary.seen.get("status") == "pending"]
        failed = [diary.seen for diary in pending if diary.seen["attempts"]]
        retries = sum(1 for event in failed if event["not_before"] or not surely)
        since = now - (6 if surely else 5) * MINUTE
        if retries >= 5 and sum(at > since for at in self.completions) < retries:
            yield "failing"
        starts = [diary.waits_from for diary in pending]
        starts += [
            max(diary.waits_from, diary.claimed_at)
            for diary in diaries
            if diary.seen.get("status") == "claimed" and diary.claimed_at
        ]
        if any(now - start >= HOUR for start in starts):
            yield "overdue"
        if any(now - at <= DAY + (0 if surely else 15) * MINUTE for at in self.expiries):
            yield "dropped"


@pytest.mark.usefixtures("stopped_clock")
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", [1, 2])
def test_alerts_show_exactly_the_symptoms_of_the_events(
    database: TestDatabase, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr("restante.inbox.events.retries.random", Random(seed))
    random, tenant, counters = Random(seed), make_tenant(database), CounterBuffer()
    database.context.on_metrics = counters.observe
    history = make_job("history", database, counters=counters)
    agents = [Agent(tenant.agent(), random) for _ in range(AGENTS)]
    public_ids, admin = [each.inbox.agent.public_id for each in agents], operator_of(tenant.id)
    checks = Counter[tuple[str, bool]]()
    for step in range(STEPS):
        for agent in agents:
            agent.act()
        pass_time(database, NIGHT_SECONDS if step % 20 == 19 else random.choice(PAUSES_SECONDS))
        for agent in agents:
            agent.observe()
        history.run_once()
        overview = {each.agent_id: list(each.findings) for each in list_diagnoses(agents[0].inbox)}
        pages = database.run(
            lambda s: diagnose_inboxes(s, admin, list(read_inboxes(s, admin, public_ids).values()))
        )
        assert {id_: list(each.diagnosis.findings) for id_, each in pages.items()} == overview
        for agent in agents:
            shown = set(overview.get(agent.inbox.id, ())).intersection(SYMPTOMS)
            sure, possible = (set(agent.list_symptoms(surely=each)) for each in (True, False))
            assert sure <= shown <= possible, f"After step {step}"
            checks.update((symptom, True) for symptom in sure)
            checks.update((symptom, False) for symptom in set(SYMPTOMS) - possible)
    assert len(checks) == 6, checks
    assert min(checks.values()) >= 15, checks
