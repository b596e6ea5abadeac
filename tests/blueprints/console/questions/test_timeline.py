"""An event's timeline shows the questions that its agent asked while handling it."""

from __future__ import annotations

from typing import Any

from restante.lifecycle import MAX_ASKS
from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, actions, signed_in
from tests.blueprints.console.support.payloads import open_payload, set_redacted_paths
from tests.blueprints.console.support.questions import ask, reply
from tests.blueprints.support import asks
from tests.blueprints.support.erasure import erase
from tests.blueprints.support.events import settle_next
from tests.support.world import Caller, World


def test_timeline_has_only_the_agents_own_questions_with_their_answers(
    world: World, alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    def read_timeline() -> str:
        person.get(f"/events/{event_id}")
        return person.page.one("section", id="timeline").text

    event_id = alice.publish(bob, correlation_id="order-7")[0]["event_id"]
    other_id = alice.publish(bob, correlation_id=event_id)[0]["event_id"]
    planted = {"text": "Planted?"}
    ask(bob, approvals, planted, causation_id=event_id)
    world.pass_time(1)
    bob.claim(limit=2)
    ask(alice, approvals, planted, causation_id=event_id, correlation_id=event_id)
    ask(bob, approvals, planted, causation_id=other_id, correlation_id=event_id)
    ask(bob, alice, planted, causation_id=event_id)
    first = ask(bob, approvals, {"text": "Which day?"}, causation_id=event_id)
    reply(person, first, decision="respond", response="Friday")
    ask(bob, approvals, {"text": "Post it?"}, correlation_id=event_id)

    text = read_timeline()
    for part in (
        "Which day?",
        "ops@example.com Friday",
        "(waiting for an answer) to approvals Post it?",
    ):
        assert part in text
    assert "Planted" not in read_timeline()
    assert actions(world).count(("payload.read", "done")) == 2
    set_redacted_paths(world, "/n")
    assert not any(word in read_timeline() for word in ("Which", "Friday", "Post"))


def read_entries(person: Browser, event: dict[str, Any]) -> list[str]:
    """Return the timeline's entries after the first claim."""
    assert person.get(f"/events/{event['event_id']}").status_code == 200
    entries = person.page.all("div", **{"class": "entry"})[2:]
    return [entry.text.removesuffix(" View question") for entry in entries]


def ask_agent(alice: Caller, event: dict[str, Any], bob: Caller, name: str, result: Any) -> Any:
    """Ask a question that Bob answers, and return the event that Alice claims again."""
    asks.ask(alice, event, bob, name=name, payload={"text": f"About {name}?"})
    settle_next(bob, "ack", result=result)
    return alice.claim()[0]


def test_timeline_shows_each_question_with_its_name_and_its_ending(
    world: World, alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    event = ask_agent(alice, asks.start(bob, alice), bob, "<b>facts</b>", {"due": "<i>90</i>"})
    question = {"text": "Send?", "proposal": {"n": 1}}
    question_id = asks.ask(alice, event, approvals, name="review", payload=question)
    reply(person, question_id, decision="edit", proposal='{"n": 2}')
    asks.ask(alice, alice.claim()[0], bob, name="slow", expires_in_seconds=60)
    asks.run_timers(world, 61)
    alice.post(f"events/{asks.ask(alice, alice.claim()[0], bob)}/cancel", asks.WHY)
    asks.ask(alice, alice.claim()[0], bob, name="risky", payload={"text": "Delete?"})
    settle_next(bob, "reject", reason="No.")
    asks.ask(alice, alice.claim()[0], bob, name="last", payload={"text": "Stop?"})
    assert read_entries(person, event) == [
        "Question asked: <b>facts</b> to bob About <b>facts</b>?",
        'Answered: <b>facts</b> by bob {"due": "<i>90</i>"}',
        "Question asked: review to approvals Send?",
        'Edited and accepted: review by ops@example.com {"n":2}',
        "Question asked: slow to bob Deploy?",
        "Question expired: slow",
        "Question asked to bob Deploy?",
        "Question cancelled",
        "Question asked (quarantined): risky to bob Delete?",
        "Question asked (waiting for an answer): last to bob Stop?",
        "Waiting for an answer",
    ]


def test_timeline_shows_as_many_questions_as_an_event_can_ask(
    alice: Caller, bob: Caller, person: Browser
) -> None:
    event = asks.start(bob, alice)
    for number in range(MAX_ASKS):
        event = ask_agent(alice, event, bob, f"q{number}", f"a{number}")
    answers = [entry for entry in read_entries(person, event) if entry.startswith("Answered")]
    assert answers == [f"Answered: q{number} by bob a{number}" for number in range(MAX_ASKS)]


def test_question_that_a_name_has_taken_over_is_shown_once(
    alice: Caller, bob: Caller, person: Browser
) -> None:
    question_id = asks.ask(alice, event := asks.start(bob, alice), bob)
    settle_next(bob, "ack", result="Yes")
    assert asks.ask(alice, alice.claim()[0], bob, name="go") == question_id
    assert read_entries(person, event)[:-1] == [
        "Question asked: go to bob Deploy?",
        "Answered: go by bob Yes",
    ]


def test_answers_are_audited_redacted_and_erased(
    world: World, admin: Caller, alice: Caller, bob: Caller, person: Browser
) -> None:
    event = ask_agent(alice, asks.start(bob, alice), bob, "m4rker", "m4rker")
    for _ in range(2):
        read_entries(person, event)
    assert actions(world).count(("payload.read", "done")) == 1
    payload = open_payload(person, event["event_id"]).page.one("section", id="payload")
    assert "m4rker" in payload.one("div", **{"aria-label": "Answers"}).text
    set_redacted_paths(world, "/n")
    assert read_entries(person, event)[:2] == ["Question asked to bob", "Answered by bob"]
    assert "m4rker" not in open_payload(person, event["event_id"]).answer.text
    owner = signed_in(world, role=Role.TENANT_ADMIN, email="owner@example.com")
    erase(admin, event["answer"])
    assert read_entries(owner, event)[:-1] == ["Question asked (erased): m4rker to bob"]
    erase(admin, event)
    assert "m4rker" not in owner.get(f"/events/{event['event_id']}").text
