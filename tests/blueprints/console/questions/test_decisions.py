"""A question accepts exactly the answers that its page offers."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.console.support.browser import Browser
from tests.blueprints.console.support.questions import ask, reply
from tests.support.world import Caller

PROPOSAL = {"text": "Send?", "proposal": "Hello"}
CHOICES = {"text": "When?", "choices": ["Now"]}
FORMS = {
    "accept": {"decision": "accept"},
    "edit": {"decision": "edit", "proposal": "1"},
    "respond": {"decision": "respond", "response": "Later"},
    "choice": {"choice": "0"},
    "decline": {"decision": "decline"},
}
WARNING = "cannot be accepted or edited"


def list_buttons(person: Browser, event_id: str) -> set[str]:
    person.get(f"/questions/{event_id}")
    decisions = {
        button.attributes["value"] for button in person.page.all("button", name="decision")
    }
    return decisions | ({"choice"} if person.page.all("button", name="choice") else set())


@pytest.mark.parametrize(
    ("payload", "offered"),
    [
        (PROPOSAL, {"accept", "edit", "respond"}),
        (PROPOSAL | {"decisions": None}, {"accept", "edit", "respond"}),
        (PROPOSAL | {"decisions": ["accept", "accept"]}, {"accept"}),
        (PROPOSAL | {"decisions": ["edit", "respond"]}, {"edit", "respond"}),
        (PROPOSAL | {"decisions": []}, set()),
        ({"text": "Go?", "decisions": ["accept", "edit"]}, {"accept"}),
        (CHOICES | {"decisions": ["accept", "decline"]}, {"choice"}),
        (CHOICES | {"decisions": ["respond"]}, {"choice", "respond"}),
        ({"txet": "Go?", "decisions": ["respond"]}, {"respond"}),
    ],
)
def test_only_offered_decisions_are_accepted(
    alice: Caller,
    approvals: Caller,
    person: Browser,
    payload: Any,
    offered: set[str],
) -> None:
    for name, form in FORMS.items():
        event_id = ask(alice, approvals, payload)
        assert list_buttons(person, event_id) == {*offered, "decline"}
        assert "Other fields" not in person.page.text
        assert WARNING not in person.page.text
        expected = (303, "completed") if name in {*offered, "decline"} else (422, "pending")
        status = reply(person, event_id, **form).status_code
        assert (status, alice.get(f"events/{event_id}").json["status"]) == expected, name


def test_edit_of_single_fields_must_be_offered_too(
    alice: Caller, approvals: Caller, person: Browser
) -> None:
    event_id = ask(
        alice, approvals, {"text": "Pay?", "proposal": {"n": 1}, "decisions": ["accept"]}
    )
    response = reply(person, event_id, **{"decision": "edit", "field-0": "2"})
    assert response.status_code == 422
    assert "does not offer" in person.page.text


@pytest.mark.parametrize(
    "fields",
    [
        '"text":"Go?","decisions":["accept","m4rker"]',
        '"text":"Go?","decisions":"m4rker"',
        '"text":"Go?","proposal":1,"decisions":[{"made":"m4rker"}]',
        '"text":"Go?","decisions":{"accept":"m4rker"}',
        '"minutes":"m4rker","decisions":["Use MariaDB"]',
        '"text":"m4rker","decisions":["respond"],"decisions":["accept"]',
        "".join(f'"{n}":0,' for n in range(1_001)) + '"text":"m4rker","decisions":["respond"]',
    ],
    ids=["typo", "string", "objects", "object", "no text", "repeated", "too many fields"],
)
def test_unreadable_decisions_are_shown_and_approve_nothing(
    alice: Caller, approvals: Caller, person: Browser, fields: str
) -> None:
    body = f'{{"recipients":["approvals"],"project":"main","type":"t","payload":{{{fields}}}}}'
    (event,) = alice.post("events", data=body, content_type="application/json").json["events"]
    assert list_buttons(person, event["event_id"]) == {"respond", "decline"}
    assert "m4rker" in person.page.text
    assert WARNING in person.page.text
    for name, status in (("accept", 422), ("edit", 422), ("respond", 303)):
        assert reply(person, event["event_id"], **FORMS[name]).status_code == status
