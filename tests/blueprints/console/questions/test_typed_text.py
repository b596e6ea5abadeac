"""An answer never silently drops text that the member typed into another box."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.console.support.browser import Browser
from tests.blueprints.console.support.questions import ask, reply
from tests.support.world import Caller

QUESTION = {"text": "Send?", "proposal": {"body": "Hi", "amount": 5}, "choices": ["Now"]}
BOXES = {"response": "Wait until Monday", "field-1": "Hello", "proposal": '{"amount": 1}'}
BUTTONS = [
    ({"decision": "accept"}, None),
    ({"decision": "decline"}, None),
    ({"choice": "0"}, None),
    ({"decision": "respond"}, "response"),
    ({"decision": "edit"}, "field-1"),
    ({"decision": "edit_json"}, "proposal"),
]


def read_form(person: Browser, event_id: str) -> dict[str, str]:
    """Return the fields that a browser sends, with any of the question's buttons."""
    path = f"/questions/{event_id}"
    assert len(person.page.all("form", action=path)) == 1
    return {
        name: text.replace("\r\n", "\n").replace("\r", "\n").replace("\n", "\r\n")
        for name, text in person.page.form(path).items()
    }


@pytest.mark.parametrize(("button", "own_box"), BUTTONS)
def test_button_is_refused_until_the_other_text_is_given_up(
    alice: Caller, approvals: Caller, person: Browser, button: dict[str, str], own_box: str | None
) -> None:
    for box in BOXES.keys() - {own_box}:
        event_id = ask(alice, approvals, QUESTION)
        person.get(f"/questions/{event_id}")
        typed = {name: text for name, text in BOXES.items() if name in (box, own_box)}
        form = read_form(person, event_id) | typed | button
        assert reply(person, event_id, **form).status_code == 422
        assert alice.get(f"events/{event_id}").json["status"] == "pending"
        assert typed.items() <= read_form(person, event_id).items()
        discard = person.page.one("input", name="discard").attributes["value"]
        assert reply(person, event_id, **form, discard=discard).status_code == 303
        assert BOXES[box] not in str(alice.get(f"events/{event_id}").json["result"])


def test_giving_up_one_box_does_not_cover_another(
    alice: Caller, approvals: Caller, person: Browser
) -> None:
    form = {"decision": "accept", "response": "Wait", "proposal": "1", "discard": "response"}
    assert reply(person, ask(alice, approvals, QUESTION), **form).status_code == 422


@pytest.mark.parametrize(
    "proposal",
    [
        "\nA\r\nB\rC \u202e\u00a0<&>",
        {"a": "\nx\r\n", "b": None, "c": 1.50, "d": ""},
        [{"a": "\u202e"}],
        "<" * 250_000,
        {"body": "<" * 250_000},
        [[[[[[[[[[0] * 19_000]]]]]]]]],
    ],
    ids=["text", "fields", "json", "large text", "large field", "large when indented"],
)
def test_untouched_boxes_do_not_hold_up_an_answer(
    alice: Caller, approvals: Caller, person: Browser, proposal: Any
) -> None:
    event_id = ask(alice, approvals, {"text": "Send?", "proposal": proposal})
    person.get(f"/questions/{event_id}")
    form = read_form(person, event_id) | {"decision": "accept", "response": " \r\n"}
    assert "proposal" in form
    for _ in range(2):
        assert reply(person, event_id, **form).status_code == 303


def test_late_answer_shows_the_text_of_every_box(
    alice: Caller, approvals: Caller, person: Browser
) -> None:
    event_id = ask(alice, approvals, QUESTION)
    person.get(f"/questions/{event_id}")
    form = read_form(person, event_id) | BOXES | {"decision": "accept"}
    alice.post(f"events/{event_id}/cancel", {"reason": "Test"})
    assert reply(person, event_id, **form).status_code == 409
    assert all(text in person.page.text for text in BOXES.values())
