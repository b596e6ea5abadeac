"""Play a job with steps and questions over HTTP, in a project that keeps completed payloads."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Any

from sqlalchemy import update

from restante.models.inbox import KeptPayload
from tests.blueprints.support.asks import ask, run_timers, start
from tests.blueprints.support.erasure import change_project
from tests.blueprints.support.events import settle, settle_next
from tests.blueprints.support.failed_calls import build_record
from tests.blueprints.support.people import Person
from tests.blueprints.support.route_requests import ALL_TENANT
from tests.support.world import Caller, World, verbs


@dataclass
class Jobs:
    """The agent `writer`, its current claim, and those that it can ask."""

    world: World
    admin: Caller
    writer: Caller
    researcher: Caller
    person: Person
    claimed: dict[str, Any]

    @classmethod
    def create(cls, world: World) -> Jobs:
        admin = world.service("acme", "admin", ALL_TENANT)
        change_project(admin, keep_payload_seconds=3600)
        writer, researcher = (
            world.agent("acme", name, verbs("main", "read", "claim", "publish"))
            for name in ("writer", "researcher")
        )
        return cls(world, admin, writer, researcher, Person.create(world), {})

    def start(self, **fields: Any) -> str:
        self.claimed = start(self.researcher, self.writer, **fields)
        return str(self.claimed["event_id"])

    def claim(self) -> dict[str, Any]:
        (self.claimed,) = self.writer.claim()
        return self.claimed

    def step(self, *names: str, result: Any = None, **fields: Any) -> None:
        for name in names:
            step = {"name": name, "result": f"{name}!" if result is None else result}
            settle(self.writer, self.claimed, "renew", step=step, **fields)

    def fail(self, number: int, **calls: list[Any]) -> None:
        """Save the entries of failed calls, by the names of their steps."""
        settle(self.writer, self.claimed, "renew", step=build_record(number, calls))

    def ask_agent(self, name: str | None, *, expires: bool = False, **fields: Any) -> str:
        fields |= {"expires_in_seconds": 5} | ({"name": name} if name else {})
        question_id = ask(self.writer, self.claimed, self.researcher, **fields)
        if expires:
            run_timers(self.world, 10)
        else:
            settle_next(self.researcher, "ack", result=f"{name}?")
        self.claim()
        return question_id

    def ask_person(self, name: str | None, decision: str = "accept", **fields: Any) -> None:
        fields |= {"name": name} if name else {}
        question_id = ask(self.writer, self.claimed, self.person.inbox, **fields)
        form = {"proposal": "Version 5"} if decision == "edit" else {}
        self.person.answer(question_id, decision, **form)
        self.claim()

    def finish(self, **fields: Any) -> None:
        settle(self.writer, self.claimed, **fields)

    def quarantine(self) -> None:
        settle(self.writer, self.claimed, "reject", reason="Broken")

    def play(self, decision: str = "accept", **fields: Any) -> str:
        """Complete the usual job, and return its event ID."""
        event_id = self.start(**fields)
        self.step("read", run={"cost_usd": 0.25, "input_tokens": 7, "step": "Reading"})
        self.ask_agent("facts")
        self.step("outline", "draft")
        self.ask_person("review", decision)
        self.step("send", "log")
        self.finish(result={"sent": True})
        return event_id

    def expire_payloads(self) -> None:
        """End the time for which payloads are kept. A command does not share the world's clock."""
        statement = update(KeptPayload).values(expires_at=datetime(2020, 1, 1))
        self.world.state.database.run(lambda session: session.execute(statement))

    def claim_saved(self) -> tuple[list[str], list[str]]:
        """Claim the next event, and return the names of its steps and of its answers."""
        claimed = self.claim()
        return list(claimed.get("steps", {})), list(claimed.get("answers", {}))
