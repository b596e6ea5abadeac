"""Questions with the same text can be told apart."""

from __future__ import annotations

import pytest

from tests.blueprints.console.support.browser import Browser
from tests.blueprints.console.support.questions import ask, ask_about_call, reply
from tests.blueprints.support import asks
from tests.blueprints.support.erasure import change_project
from tests.support.world import Caller


def read_previews(person: Browser, path: str) -> list[str]:
    assert person.get(path).status_code == 200
    return [each.text for each in person.page.all("span", **{"class": "quoted"})]


def test_open_questions_show_the_start_of_their_proposals(
    alice: Caller, approvals: Caller, person: Browser
) -> None:
    for proposal in ("Dear <b>Ada</b>,\n\n- 20 EUR", {"body": "x" * 9_000, "to": ["Bo"]}, 7):
        ask(alice, approvals, {"text": "Send?", "proposal": proposal}, title="Reply")
    ask(alice, approvals, {"text": "Send?", "ticket": 12})
    ask(alice, approvals, {"text": "Send?"})
    ask_about_call(alice, approvals, "Bash", {"command": "make\u202e clean"})
    ask_about_call(alice, approvals, "Write", {"file_path": "a.py", "content": "pass"})
    assert read_previews(person, "/questions") == [
        "Dear <b>Ada</b>, - 20 EUR",
        f"body: {'x' * 80}… · to / 1: Bo",
        "7",
        "ticket: 12",
        r"command: make\u202e clean",
        "content: pass",
    ]


@pytest.mark.parametrize(("seconds", "declined"), [(3_600, ["To Cy"]), (0, [])])
def test_answered_questions_show_only_what_their_pages_still_have(
    admin: Caller, alice: Caller, approvals: Caller, person: Browser, seconds: int, declined: list
) -> None:
    change_project(admin, keep_payload_seconds=seconds)
    for proposal, form in (
        ("To Ada", {"decision": "accept"}),
        ("To Bo", {"decision": "edit", "proposal": "To Bob"}),
        ("To Cy", {"decision": "decline"}),
    ):
        reply(person, ask(alice, approvals, {"text": "Send?", "proposal": proposal}), **form)
    assert read_previews(person, "/questions/answered") == [*declined, "To Bob", "To Ada"]


def test_next_question_says_if_it_is_about_another_event(
    alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    def answer(question_id: str) -> str:
        person.get(reply(person, question_id).location, follow_redirects=True)
        return person.page.one("div", id="flash").text

    first = asks.ask(bob, event := asks.start(alice, bob), approvals)
    same_event = ask(bob, approvals, causation_id=event["event_id"])
    asks.ask(bob, asks.start(alice, bob), approvals)
    assert "another event" not in answer(first)
    assert "It is about another event." in answer(same_event)
