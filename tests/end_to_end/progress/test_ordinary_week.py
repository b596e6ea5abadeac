"""In an ordinary week with default settings, nothing is delayed, discarded or reported."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator
from datetime import datetime, timedelta
from functools import partial
from typing import Any

import pytest
from sqlalchemy import select

from restante.audit.entries import IN_PROCESS
from restante.ids import Prefix, parse_id
from restante.lifecycle import State
from restante.member_notifications.items import list_alert_items
from restante.models.inbox import InboxEvent
from restante.models.members import Role
from restante.permissions.scopes import TenantScope
from restante.questions.answering import Reply, answer_question
from restante.questions.payload import Decision
from restante.storage.clock import database_now
from restante_server.jobs.base import JobGroup
from restante_server.jobs.runtime import make_maintenance_jobs
from tests.blueprints.console.support.browser import make_member
from tests.blueprints.support.administration import administrator, change
from tests.blueprints.support.asks import QUESTION, ask
from tests.blueprints.support.events import try_settle
from tests.blueprints.support.sources import SECRET, SourceSender, build_body, create_sender
from tests.support.databases.per_worker import TestDatabase
from tests.support.jobs import make_job
from tests.support.world import Caller, World, open_world, verbs

Event = dict[str, Any]
DAYS, BUSY_DAY = 7, 2
REPORT_HOUR, MORNING_HOUR, EVENING_HOUR = 6, 9, 21
BUSY_MINUTES = range(MORNING_HOUR * 60, 19 * 60, 10)
"""These 60 rounds exceed both the loop limit of a source and the hop limit."""


class Company:
    """Two agents that are always awake, a laptop that is open each morning, and a person."""

    def __init__(self, world: World) -> None:
        self.world, self.database = world, world.state.database
        self.clerk, self.expert, self.laptop, self.approvals = (
            world.agent("acme", name, verbs("main"))
            for name in ("clerk", "expert", "laptop", "approvals")
        )
        self.person = make_member(world, role=Role.TENANT_ADMIN)
        admin = administrator(world, "acme", "admin", *TenantScope)
        change(admin, self.approvals, answered_by=[self.person.email])
        self.stripe, self.slack, self.monitor = (
            create_sender(world, scheme, name=scheme, recipients=["clerk"])
            for scheme in ("stripe", "slack", "alertmanager")
        )
        presence = make_job("presence", self.database, presence=world.state.presence)
        self.jobs = JobGroup([presence, *make_maintenance_jobs(self.database)])
        self.completed = Counter[str]()
        self.posted: list[str] = []
        self.last_reply_id: str | None = None
        self.open_question_id = ""

    def wake(self, agent: Caller) -> None:
        agent.token = self.world.token(agent, verbs("main"))

    def advance_to(self, moment: datetime) -> None:
        """Move the clock, run the background jobs, and check "Needs attention"."""
        self.database.clock_offset += moment - self.database.run(database_now)
        for name, result in self.jobs.run_once().items():
            assert not result.get("failed"), name
            assert not result.get("corrected"), name
        for alert in self.database.run(partial(list_alert_items, member=self.person)):
            # The overview says that the laptop is closed, which is true and notifies nobody.
            assert alert.heading in ("Offline with pending events", "Events overdue")
            assert (alert.name, alert.is_due) == ("laptop", False)
        self.wake(self.clerk)

    def take(self, agent: Caller) -> Event:
        """Claim the event that has just been sent, which nothing may hold back."""
        events = agent.claim()
        assert [event["attempts"] for event in events] == [1], f"After {self.completed}"
        return events[0]

    def complete(self, agent: Caller, event: Event, result: object = None) -> None:
        assert try_settle(agent, event, "ack", result=result).json["status"] == "completed"
        self.completed[event["type"]] += 1

    def answer(self, question_id: str, reply: Reply) -> None:
        event_id = parse_id(Prefix.EVENT, question_id)
        self.database.run(lambda s: answer_question(s, self.person, IN_PROCESS, event_id, reply))

    def receive(self, sender: SourceSender, body: bytes) -> None:
        assert sender.deliver(body, {"Authorization": SECRET}) == "accepted"
        self.complete(self.clerk, self.take(self.clerk))

    def receive_webhooks(self, number: int) -> None:
        """Handle a payment, a person's message and the next change of a flapping alert."""
        self.receive(self.stripe, build_body(number, type="charge.succeeded"))
        self.receive(self.slack, build_body(number, event={"type": "message", "user": "U1"}))
        alert = {"groupKey": "disk", "status": "resolved" if number % 2 else "firing"}
        self.receive(self.monitor, json.dumps(alert).encode())

    def chat(self, text: str) -> None:
        """Continue one conversation in the console. Each reply causes the next question."""
        (question,) = self.clerk.publish(
            self.approvals, causation_id=self.last_reply_id, report=["completed"]
        )
        assert question["status"] == "pending"
        self.answer(question["event_id"], Reply(Decision.RESPOND, text))
        report = self.take(self.clerk)
        assert report["payload"]["result"]["value"] == text
        self.complete(self.clerk, report)
        self.last_reply_id = report["event_id"]

    def consult(self) -> None:
        """Let the clerk ask the expert about an order, and the expert ask for a detail."""
        self.wake(self.expert)
        self.expert.publish(self.clerk, type="order", ordering_key="order-7")
        ask(self.clerk, self.take(self.clerk), self.expert)
        ask(self.expert, self.take(self.expert), self.clerk)
        self.complete(self.clerk, self.take(self.clerk), 42)
        for agent in (self.expert, self.clerk):
            event = self.take(agent)
            assert event["answer"]["result"] == 42
            self.complete(agent, event, 42)

    def schedule_report(self) -> None:
        event = {"recipients": ["laptop"], "project": "main", "type": "report", "payload": {}}
        schedule = {"name": "report", "cron": f"0 {REPORT_HOUR} * * *", "event": event}
        assert self.clerk.post("schedules", schedule).status_code == 201

    def open_laptop(self, draft: str) -> None:
        """Post the report that was accepted, and ask about the new one."""
        self.wake(self.laptop)
        for event in self.laptop.claim(limit=10):
            if "answer" in event:
                self.posted.append(event["answer"]["result"]["value"])
                self.complete(self.laptop, event)
            else:
                payload = QUESTION | {"proposal": draft}
                self.open_question_id = ask(self.laptop, event, self.approvals, payload=payload)


def iter_moments() -> Iterator[timedelta]:
    """Yield a time every three hours, and every ten minutes during the busy day's work."""
    for day in range(DAYS):
        minutes = {*range(0, 24 * 60, 3 * 60), *(BUSY_MINUTES if day == BUSY_DAY else ())}
        for minute in sorted(minutes):
            yield timedelta(days=day, minutes=minute)


@pytest.fixture
def company(
    database: TestDatabase, stopped_clock: None, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Company]:
    # This interval is measured in real time.
    monkeypatch.setattr("restante.notifications.presence.WRITE_INTERVAL_SECONDS", 0)
    with open_world(database.url, {}) as world:
        yield Company(world)


@pytest.mark.timeout(900)
def test_nothing_is_delayed_discarded_or_reported(company: Company) -> None:
    start = company.database.run(database_now).replace(hour=0, minute=0, second=1) + timedelta(
        days=1
    )
    company.advance_to(start)
    company.schedule_report()

    for number, elapsed in enumerate(iter_moments()):
        company.advance_to(start + elapsed + timedelta(seconds=1))
        company.receive_webhooks(number)
        company.chat(f"Reply {number}")
        if elapsed.seconds == MORNING_HOUR * 3600:
            company.open_laptop(f"Report {elapsed.days}")
            company.consult()
        elif elapsed.seconds == EVENING_HOUR * 3600:
            company.answer(company.open_question_id, Reply(Decision.ACCEPT))
    company.open_laptop("No report is due.")

    assert company.posted == [f"Report {day}" for day in range(DAYS)]
    assert company.completed == {
        "stripe.charge.succeeded": 112,
        "slack.message": 112,
        "alertmanager.firing": 56,
        "alertmanager.resolved": 56,
        "delivery_report": 112,
        "report": DAYS,
        "order": DAYS,
        "question": 2 * DAYS,
    }
    assert company.database.run(lambda s: set(s.scalars(select(InboxEvent.state)))) == {
        State.COMPLETED
    }
