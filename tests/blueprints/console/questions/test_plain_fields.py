"""Test editing a flat proposal without JSON."""

from __future__ import annotations

import pytest

from restante.errors import ValidationFailed
from restante.questions.payload import QuestionContent, edit_fields
from tests.blueprints.console.support.browser import Browser
from tests.blueprints.console.support.questions import ask, reply
from tests.support.world import Caller


def edit(value: str, *typed: str) -> str:
    fields = QuestionContent(None, f'{{"a": {value}}}'.encode()).plain_fields
    return edit_fields(fields, typed).decode()


@pytest.mark.parametrize(
    ("value", "typed", "expected"),
    [
        ('"007"', "8", '"8"'),
        ('"a"', ' "a"\r\n', r'" \"a\"\n"'),
        (r'"a\r\nb"', "a\r\nb\r\nc", r'"a\r\nb\r\nc"'),
        (r'"\u00e9\r\n\n\r"', "é\r\n\r\n\r\n", r'"\u00e9\r\n\n\r"'),
        ("1", " 12345678901234567890123.10 ", "12345678901234567890123.10"),
        ("true", "false", "false"),
        ("null", "", "null"),
        ("null", "1", '"1"'),
    ],
)
def test_value_keeps_its_type_and_line_breaks(value: str, typed: str, expected: str) -> None:
    assert edit(value, typed) == f'{{"a":{expected}}}'


@pytest.mark.parametrize("value", ["1", "true"])
@pytest.mark.parametrize("typed", [[""], ["1,5"], ["NaN"], ["1e999"], ['1,"b":2'], ["1", "1"]])
def test_text_of_another_type_is_rejected(value: str, typed: list[str]) -> None:
    with pytest.raises(ValidationFailed):
        edit(value, *typed)


@pytest.mark.parametrize("proposal", [b"[{}]", b'{"a":[]}', b'{"a":1,"a":2}', rb'{"a":"\u0000"}'])
def test_proposal_that_fields_cannot_hold_stays_json(proposal: bytes) -> None:
    assert QuestionContent(None, proposal).plain_fields == []


def test_edit_is_confirmed_and_a_late_edit_is_shown_again(
    alice: Caller, approvals: Caller, person: Browser
) -> None:
    event_id = ask(alice, approvals, {"text": "Send?", "proposal": {"<i>": "Hi", "amount": 120}})
    assert "<bdi><i>" not in person.get(f"/questions/{event_id}").text
    form = person.page.form(f"/questions/{event_id}") | {"decision": "edit", "field-1": "100"}
    assert reply(person, event_id, **form).status_code == 303
    person.follow()
    person.follow()
    assert "You answered the previous question with an edited proposal." in person.page.text
    assert alice.get(f"events/{event_id}").json["result"]["value"] == {"<i>": "Hi", "amount": 100}
    late = reply(person, event_id, **form | {"field-0": "A long letter", "form_key": "other tab"})
    assert late.status_code == 409
    assert "A long letter" in late.text
