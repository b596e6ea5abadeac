"""Fill a database with a month of traffic, through the HTTP API and with a shifted clock."""

from __future__ import annotations

import random
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any
from unittest.mock import patch

from sqlalchemy import insert
from sqlalchemy.orm import Session

from bench.harness.servers import create_bench_project
from restante.accounts.admin import AdminCaller
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action
from restante.callbacks.delivery.attempt_log import build_attempt
from restante.callbacks.delivery.reply import Reply as EndpointReply
from restante.ids import Prefix, decode_id, new_id
from restante.members.accounts import create_member
from restante.models.callbacks import Callback, CallbackAttempt, DeliveryOutcome
from restante.models.members import Member, Role
from restante.questions.answering import Reply, answer_question
from restante.questions.inboxes import create_question_inbox
from restante.questions.payload import Decision
from restante.storage.clock import database_now
from tests.support.sample_history import write_sample_history
from tests.support.world import Caller, World, verbs

TENANT, PROJECT = "acme", "main"
AGE = timedelta(days=29)
BATCH_SIZE = 100
AGENTS = 20
OFFLINE_EVERY = 40
"""One batch in this many goes to the offline agent."""
REJECTED_EVERY = 500
AUDIT_ENTRIES_PER_BATCH = 10
RARE_TYPE, RARE_KEY = "refund.rare", "first-day"
"""Only the very first event has this type and this ordering key."""
_RESULT = {"text": "r" * 190}


@dataclass(frozen=True)
class Month:
    """The clients and records that the measurements refer to.

    Attributes:
        busy: The agent that got half of the events. Each of them also has a callback attempt.
        offline: The agent whose events are all pending.
        member: The tenant admin, who has answered one question for each batch.
    """

    events: int
    sender: Caller
    busy: Caller
    offline: Caller
    member: Member
    callback_id: bytes
    first_event_id: str


def write_month(world: World, events: int, payload_bytes: int) -> Month:
    """Create the tenant, and publish and settle its events at even intervals until now."""
    with _shift_clocks(world):
        world.state.database.clock_offset = -AGE
        writer = _Writer(world, payload_bytes)
        batches = events // BATCH_SIZE
        for number in range(batches):
            world.state.database.clock_offset = -AGE * (1 - number / batches)
            writer.write_batch(number)
    world.state.database.run(partial(write_sample_history, tenant_id=writer.tenant_id))
    return Month(
        events,
        writer.sender,
        writer.busy,
        writer.offline,
        writer.member,
        writer.callback_id,
        writer.first_event_id,
    )


def build_event(number: int, recipient: Caller, payload_bytes: int) -> dict[str, Any]:
    """Return a publication. A quarter of them have an ordering key, which two events share."""
    event = {
        "recipients": [recipient.id],
        "project": PROJECT,
        "type": f"order.step{number % 5}",
        "payload": {"id": number, "text": "x" * (payload_bytes - 25)},
        "idempotency_key": random.randbytes(16).hex(),
        "correlation_id": f"correlation-{number}",
    }
    if number == 0:
        return event | {"type": RARE_TYPE, "ordering_key": RARE_KEY}
    return event | ({"ordering_key": f"order-{number // 8}"} if number % 4 == 0 else {})


def settle_all(agent: Caller) -> list[str]:
    """Claim and settle all of an agent's events, and return their ids."""
    settled = []
    while claimed := agent.claim(limit=BATCH_SIZE):
        body: dict[str, list[Any]] = {"ack": [], "reject": []}
        for event in claimed:
            claim = {name: event[name] for name in ("event_id", "claim_generation")}
            if event["payload"]["id"] % REJECTED_EVERY == REJECTED_EVERY - 1:
                body["reject"].append(claim | {"reason": "The currency is unknown."})
            else:
                body["ack"].append(claim | {"result": _RESULT})
        results = agent.call_json("POST", "A/inbox/settle", **body)["results"]
        if refused := [each for each in results if "status" not in each or "problem" in each]:
            raise RuntimeError(f"A settlement was refused: {refused[0]}")
        settled += [event["event_id"] for event in claimed]
    return settled


@contextmanager
def _shift_clocks(world: World) -> Iterator[None]:
    """Make ids follow the database's clock, and return that clock to the present afterwards."""
    database, read_clock = world.state.database, time.time_ns

    def read_shifted_clock() -> int:
        return read_clock() + int(database.clock_offset.total_seconds() * 1e9)

    with (
        patch("time.time_ns", read_shifted_clock),
        patch("restante.ids._generator._last", 0),  # Otherwise ids never go back in time.
    ):
        yield
    database.clock_offset = timedelta()


class _Writer:
    """Creates the tenant's clients, and writes one batch of each kind of record at a time."""

    def __init__(self, world: World, payload_bytes: int) -> None:
        self._database, self._payload_bytes = world.state.database, payload_bytes
        self.tenant_id = world.tenant(TENANT)
        self._database.run(partial(create_bench_project, tenant_id=self.tenant_id, slug=PROJECT))
        self.sender = world.service(TENANT, "shop", ["tenant:events:publish"])
        names = ["busy", "offline", *(f"agent-{number}" for number in range(2, AGENTS))]
        agents = [world.agent(TENANT, name, verbs(PROJECT)) for name in names]
        self.busy, self.offline, *self._others = agents
        self.callback_id, self.first_event_id = new_id(), ""
        self.member, self._questions_id = self._database.run(self._create_records)

    def write_batch(self, number: int) -> None:
        """Publish a batch to one agent, and one question. The agent and the member settle them."""
        agent = self._choose_agent(number)
        numbers = range(number * BATCH_SIZE, (number + 1) * BATCH_SIZE)
        events = [build_event(each, agent, self._payload_bytes) for each in numbers]
        question = {
            "recipients": [self._questions_id],
            "project": PROJECT,
            "type": "question",
            "payload": {"text": f"May order {number} be refunded?"},
        }
        sender = self.sender.signed_in()
        published = sender.call_json("POST", "events", events=events)["events"]
        self.first_event_id = self.first_event_id or published[0]["event_id"]
        (asked,) = sender.call_json("POST", "events", **question)["events"]
        settled = [] if agent is self.offline else settle_all(agent.signed_in())
        delivered = settled if agent is self.busy else []
        self._database.run(lambda s: self._write_records(s, asked["event_id"], delivered))

    def _choose_agent(self, number: int) -> Caller:
        if number % 2 == 0:
            return self.busy
        if number % OFFLINE_EVERY == 1:
            return self.offline
        return self._others[number // 2 % len(self._others)]

    def _create_records(self, session: Session) -> tuple[Member, str]:
        """Create the member, the inbox for questions, and a callback that is never called."""
        role, now = Role.TENANT_ADMIN, database_now(session)
        member = create_member(session, self.tenant_id, email="admin@example.com", role=role)
        admin = AdminCaller(self.tenant_id, IN_PROCESS, role=role, sudo=True)
        questions = create_question_inbox(
            session, admin, name="questions", description=None, project=None, emails=[member.email]
        )
        session.execute(
            insert(Callback).values(
                callback_id=self.callback_id,
                tenant_id=self.tenant_id,
                agent_id=decode_id(Prefix.AGENT, self.busy.id),
                url="https://receiver.invalid/",
                mode="deliver",
                max_in_flight=10,
                status="active",
                created_at=now,
                changed_at=now,
                due_at=now,
                challenge_due_at=now + 2 * AGE,
            )
        )
        return member, questions.public_id

    def _write_records(self, session: Session, question_id: str, delivered: Sequence[str]) -> None:
        """Answer a question, and add audit entries and the attempts of delivered events."""
        answer = Reply(Decision.ACCEPT)
        answer_question(
            session, self.member, IN_PROCESS, decode_id(Prefix.EVENT, question_id), answer
        )
        for _ in range(AUDIT_ENTRIES_PER_BATCH):
            record(session, self.tenant_id, IN_PROCESS, Action.PAYLOAD_READ, question_id)
        reply, now = EndpointReply(200, 0.05), database_now(session)
        attempts = [
            build_attempt(new_id(), self.callback_id, reply, DeliveryOutcome.DELIVERED, now)
            | {"event_id": decode_id(Prefix.EVENT, event_id), "attempt": 1}
            for event_id in delivered
        ]
        if attempts:
            session.execute(insert(CallbackAttempt), attempts)
