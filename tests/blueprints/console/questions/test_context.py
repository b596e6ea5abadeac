"""A question's page shows the earlier questions of its event, and the events that wait behind it."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from restante.reporting.events.event_questions import MAX_EARLIER
from tests.blueprints.console.support.browser import Browser, audit_entries, signed_in
from tests.blueprints.console.support.questions import ask, reply
from tests.blueprints.support import asks
from tests.blueprints.support.administration import change
from tests.blueprints.support.events import try_settle
from tests.support.world import Caller, World, verbs


def read_earlier(person: Browser, question_id: str) -> list[str]:
    assert person.get(f"/questions/{question_id}").status_code == 200
    return [item.text for item in person.page.all("li") if "data-row" in item.attributes]


def test_later_round_shows_the_earlier_answers_newest_first(
    world: World, alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    reply(person, asks.ask(bob, asks.start(alice, bob), approvals, payload={"text": "Other job?"}))
    try_settle(bob, bob.claim()[0], "ack")
    first = asks.ask(bob, asks.start(alice, bob), approvals, payload={"text": "Draft 1?"})
    assert read_earlier(person, first) == []
    reply(person, first, decision="respond", response="Be <b>shorter</b>")
    second = asks.ask(bob, bob.claim()[0], approvals, payload={"text": "Draft 2?"})
    reply(person, second, decision="decline")
    newer, older = read_earlier(person, asks.ask(bob, bob.claim()[0], approvals))
    assert newer.startswith("Draft 2? Declined ops@example.com")
    assert older.startswith("Draft 1? Be <b>shorter</b> Responded ops@example.com")
    assert read_earlier(person, first) == []


@pytest.mark.parametrize(
    ("role", "rules", "is_shown"),
    [
        (Role.REVIEWER, [], False),
        (Role.OPERATOR, [], True),
        (Role.OPERATOR, ["/text"], False),
        (Role.TENANT_ADMIN, ["/text"], True),
    ],
)
def test_question_to_another_inbox_is_shown_only_to_a_member_who_may_read_it(
    world: World, admin: Caller, alice: Caller, role: Role, rules: list[str], *, is_shown: bool
) -> None:
    member = signed_in(world, role=role, email="m@example.com")
    bob, own, other = (world.agent("acme", name, verbs("main")) for name in ("b", "own", "other"))
    change(admin, own, answered_by=["m@example.com"])
    admin.call_json("PATCH", "admin/tenant", redacted_paths=rules)
    hidden = asks.ask(bob, asks.start(alice, bob), other, name="n", payload={"text": "Salary?"})
    try_settle(other, other.claim()[0], "ack", result="A million")
    page = member.get(f"/questions/{asks.ask(bob, bob.claim()[0], own)}").text
    assert [text in page for text in ("Salary?", "A million", hidden)] == [is_shown] * 3
    reads = {entry.target for entry in audit_entries(world) if entry.action == "payload.read"}
    assert (hidden in reads) is is_shown


def test_only_the_agent_of_the_event_adds_to_its_context(
    alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    event_id = asks.start(alice, bob, ordering_key="order-1")["event_id"]
    about = {"causation_id": event_id, "correlation_id": event_id}
    alice.publish(bob, ordering_key="order-1")
    ask(bob, approvals, {"text": "First?"}, **about)
    planted = ask(alice, approvals, {"text": "Planted?"}, **about)
    assert read_earlier(person, planted) == []
    assert "newer event" not in person.page.text
    (earlier,) = read_earlier(person, ask(bob, approvals, **about))
    assert earlier.startswith("First? Not answered")


def test_long_job_shows_only_its_latest_questions(
    alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    event_id = asks.start(alice, bob)["event_id"]
    about = {"causation_id": event_id, "correlation_id": event_id}
    ids = [ask(bob, approvals, {"text": f"Q{n}?"}, **about) for n in range(MAX_EARLIER + 2)]
    earlier = read_earlier(person, ids[-1])
    assert [text.split()[0] for text in earlier] == [f"Q{n}?" for n in range(MAX_EARLIER, 0, -1)]


def test_open_question_says_that_newer_events_wait(
    alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    question_id = asks.ask(bob, asks.start(alice, bob, ordering_key="order-1"), approvals)
    alice.publish(bob, ordering_key="order-2")
    assert "newer event" not in person.get(f"/questions/{question_id}").text
    for text in ("1 newer event has", "2 newer events have"):
        alice.publish(bob, ordering_key="order-1")
        person.get(f"/questions/{question_id}")
        assert f"{text} the same ordering key" in person.page.text
    reply(person, question_id)
    assert "newer event" not in person.get(f"/questions/{question_id}").text


def test_earlier_edit_is_shown_as_labeled_values(
    alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    payload = {"text": "Refund?", "proposal": {"amount": 5, "payee": "al"}}
    first = asks.ask(bob, asks.start(alice, bob), approvals, payload=payload)
    reply(person, first, decision="edit", proposal='{"amount": 7.50, "payee": "Bo Li"}')
    (earlier,) = read_earlier(person, asks.ask(bob, bob.claim()[0], approvals))
    assert earlier.startswith("Refund? amount: 7.50 · payee: Bo Li Edited")
