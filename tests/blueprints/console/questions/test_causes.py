"""A listener's question follows the event that it is about."""

from __future__ import annotations

import pytest
from sqlalchemy.orm import Session

from restante.member_notifications.items import EXPIRING, list_question_items
from restante.permissions.scopes import TenantScope
from restante.storage.clock import database_now
from tests.blueprints.console.support.browser import Browser, make_member, signed_in
from tests.blueprints.console.support.questions import ask, reply
from tests.blueprints.support import asks
from tests.blueprints.support.administration import administrator, change
from tests.blueprints.support.events import try_settle
from tests.support.world import Caller, World

DRAFT = {"text": "Post?", "proposal": "A private draft"}


def ask_about(
    asker: Caller, inbox: Caller, event_id: str, kind: str = "result.confirmation"
) -> str:
    return ask(asker, inbox, DRAFT, type=kind, causation_id=event_id, correlation_id=event_id)


@pytest.mark.parametrize("is_claimed", [True, False])
@pytest.mark.parametrize("is_replaced", [True, False])
def test_question_warns_if_its_event_was_cancelled_or_replaced(
    alice: Caller,
    bob: Caller,
    approvals: Caller,
    person: Browser,
    *,
    is_claimed: bool,
    is_replaced: bool,
) -> None:
    event_id = alice.publish(bob, supersedes_key="pr-2")[0]["event_id"]
    if is_claimed:
        bob.claim()
    url = f"/questions/{ask_about(bob, approvals, event_id)}"
    assert "out of date" not in person.get(url).text
    if is_replaced:
        alice.publish(bob, supersedes_key="pr-2")
    else:
        alice.post(f"events/{event_id}/cancel", {"reason": "Test"})
    assert "out of date" in person.get(url).text


def test_question_warns_of_an_expiry_before_its_timer_has_run(
    world: World, alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    event_id = alice.publish(bob, expires_in_seconds=60)[0]["event_id"]
    question_id = ask_about(bob, approvals, event_id)
    world.pass_time(61)
    assert "out of date" in person.get(f"/questions/{question_id}").text


def test_confirmation_offers_no_text_reply(
    alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    event_id = alice.publish(bob)[0]["event_id"]
    for kind, is_offered in (("result.confirmation", False), ("question", True)):
        page = person.get(f"/questions/{ask_about(bob, approvals, event_id, kind)}").text
        assert ("Respond with text" in page) is is_offered


def test_erasing_an_event_erases_its_listeners_questions(
    world: World, alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    admin = world.service("acme", "eraser", ["tenant:data:erase"])

    def erase(event_id: str) -> set[str]:
        return set(admin.post(f"admin/events/{event_id}/erase", {"reason": "Test"}).json["copies"])

    event_id = alice.publish(bob)[0]["event_id"]
    answered = ask_about(bob, approvals, event_id)
    reply(person, answered, decision="accept")
    waiting = ask_about(bob, approvals, event_id, "tool.approval")
    planted = ask_about(alice, approvals, event_id)
    assert erase(ask_about(bob, approvals, event_id)) == set()
    assert erase(event_id) == {answered, waiting}
    for question_id in (answered, waiting, planted):
        page = person.get(f"/questions/{question_id}").text
        assert ("private draft" in page) is (question_id == planted)


@pytest.mark.parametrize(
    ("action", "warning"),
    [(None, "was not used"), ("release", "may not have been used"), ("ack", None)],
)
def test_question_says_if_its_answer_was_not_used(
    alice: Caller,
    bob: Caller,
    approvals: Caller,
    person: Browser,
    action: str | None,
    warning: str | None,
) -> None:
    question_id = asks.ask(bob, asks.start(alice, bob, supersedes_key="pr-2"), approvals)
    reply(person, question_id)
    assert "This answer" not in person.get(f"/questions/{question_id}").text
    if action:
        try_settle(bob, bob.claim()[0], action)
    alice.publish(bob, supersedes_key="pr-2")
    page = person.get(f"/questions/{question_id}").text
    assert f"This answer {warning}" in page if warning else "This answer" not in page


@pytest.mark.usefixtures("stopped_clock")
@pytest.mark.parametrize(
    "limit", ["event", "question", "event's retention", "question's retention"]
)
def test_pages_and_reminder_use_the_earliest_deadline(
    world: World, alice: Caller, bob: Caller, approvals: Caller, limit: str
) -> None:
    def is_reminded(session: Session) -> bool:
        items = list_question_items(session, member, database_now(session))
        return EXPIRING in [item.label for item in items]

    member = make_member(world, email="oncall@example.org")
    change(
        administrator(world, "acme", "boss", *TenantScope), approvals, answered_by=[member.email]
    )
    lifetime, retention = 7200, 30 * 86_400
    if limit == "event":
        question_id = asks.ask(bob, asks.start(alice, bob, expires_in_seconds=lifetime), approvals)
    elif limit == "question":
        event = asks.start(alice, bob, expires_in_seconds=2 * lifetime)
        question_id = asks.ask(bob, event, approvals, expires_in_seconds=lifetime)
    elif limit == "event's retention":
        alice.publish(bob)
        world.pass_time(retention - lifetime)
        question_id = asks.ask(bob, bob.claim()[0], approvals)
    else:
        question_id = ask(bob, approvals, expires_in_seconds=2 * retention)
        world.pass_time(retention - lifetime)
    assert not world.state.database.run(is_reminded)
    world.pass_time(lifetime - 630)
    assert world.state.database.run(is_reminded)
    browser = signed_in(world, member)
    for path in ("/questions", f"/questions/{question_id}"):
        browser.get(path)
        assert "Expires in 10 min" in browser.page.text
