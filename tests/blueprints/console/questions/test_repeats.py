"""The question of a copied event says that it is a repeat, and lists the earlier answers."""

from __future__ import annotations

from functools import partial

from restante.accounts.admin import AdminCaller
from restante.audit.entries import SERVER
from restante.ids import Prefix, parse_id
from restante.models.members import Role
from restante.operations.resend import resend
from tests.blueprints.console.support.browser import Browser, make_member, signed_in
from tests.blueprints.console.support.questions import ask, reply
from tests.blueprints.support import asks
from tests.blueprints.support.administration import change
from tests.blueprints.support.events import EVERY_REPORT, settle_next
from tests.support.world import Caller, World, verbs

REFUND = {"text": "Refund?", "proposal": {"amount": 900}}
REPEAT = "This question is a repeat."


def send_again(world: World, recipient: Caller, event_id: str, name: str = "sender") -> str:
    member = make_member(world, role=Role.TENANT_ADMIN, email=f"{name}@example.com")
    publish = partial(
        resend,
        admin=AdminCaller.from_member(member, SERVER, sudo=True),
        recipient_id=parse_id(Prefix.AGENT, recipient.id),
        project="main",
        type="refund",
        payload=b'{"text": "Refund?"}',
        copy_of=event_id,
        from_step=None,
    )
    copy, _ = world.state.database.run(publish)
    return copy.public_id


def read_earlier(person: Browser, question_id: str) -> list[str]:
    """Return the earlier questions that are in view."""
    assert person.get(f"/questions/{question_id}").status_code == 200
    folded = [row for details in person.page.all("details") for row in details.all("li")]
    rows = [row for row in person.page.all("li") if "data-row" in row.attributes]
    return [row.text for row in rows if row not in folded]


def test_copy_lists_the_answers_of_its_original_and_of_other_copies(
    world: World, alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    ask_refund = partial(asks.ask, bob, recipient=approvals, payload=REFUND, type="tool.approval")
    original = asks.start(alice, bob)
    first = ask_refund(original)
    assert REPEAT not in person.get(f"/questions/{first}").text
    reply(person, first, decision="edit", proposal='{"amount": 90}')
    settle_next(bob, "ack")

    send_again(world, bob, original["event_id"])
    second = ask_refund(bob.claim()[0])
    (edited,) = read_earlier(person, second)
    assert REPEAT in person.page.text
    assert edited.startswith("Refund? amount: 90 Edited ops@example.com")
    reply(person, second)
    settle_next(bob, "ack")

    send_again(world, bob, original["event_id"], "colleague")
    accepted, _ = read_earlier(person, ask_refund(bob.claim()[0]))
    assert accepted.startswith("Refund? amount: 900 Accepted")
    assert read_earlier(person, first) == []
    assert REPEAT not in person.page.text


def test_reviewer_learns_of_the_repeat_but_not_of_another_inboxs_answer(
    world: World, admin: Caller, alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    reviewer = signed_in(world, role=Role.REVIEWER, email="rev@example.com")
    change(admin, own := world.agent("acme", "own", verbs("main")), answered_by=["rev@example.com"])
    original = asks.start(alice, bob)
    reply(person, asks.ask(bob, original, approvals, payload={"text": "Salary?"}))
    settle_next(bob, "ack")
    send_again(world, bob, original["event_id"])
    page = reviewer.get(f"/questions/{asks.ask(bob, bob.claim()[0], own)}").text
    assert [text in page for text in (REPEAT, "Salary?", original["event_id"])] == [1, 0, 0]


def test_question_that_was_itself_sent_again_is_a_repeat(
    world: World, alice: Caller, approvals: Caller, person: Browser
) -> None:
    reply(person, original := ask(alice, approvals, REFUND))
    (accepted,) = read_earlier(person, send_again(world, approvals, original))
    assert accepted.startswith("Refund? amount: 900 Accepted")
    assert REPEAT in person.page.text


def test_delivery_report_is_not_a_copy(
    alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    reply(person, asks.ask(bob, asks.start(alice, bob, report=EVERY_REPORT), approvals))
    settle_next(bob, "ack")
    assert read_earlier(person, asks.ask(alice, alice.claim()[0], approvals)) == []
    assert REPEAT not in person.page.text
