"""A question inbox, and the person who answers it."""

from __future__ import annotations

from dataclasses import dataclass

from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.questions import reply
from tests.blueprints.support.administration import change
from tests.blueprints.support.route_requests import ALL_TENANT
from tests.support.world import Caller, World, verbs

EMAIL = "ops@example.com"


@dataclass
class Person:
    """A member who answers the inbox `approvals` in the console."""

    browser: Browser
    inbox: Caller

    @classmethod
    def create(cls, world: World) -> Person:
        browser, inbox = signed_in(world), world.agent("acme", "approvals", verbs("main"))
        admin = world.service("acme", "answerers", ALL_TENANT)
        assert change(admin, inbox, answered_by=[EMAIL]).status_code == 200
        return cls(browser, inbox)

    def answer(self, question_id: str, decision: str, **form: str) -> None:
        reply(self.browser, question_id, decision=decision, **form)
        assert self.inbox.get(f"A/inbox/{question_id}").json["status"] == "completed"

    def count_questions(self) -> int:
        """Return how many questions the person has received, in any status."""
        return len(self.inbox.get("A/inbox?limit=100").json["events"])
