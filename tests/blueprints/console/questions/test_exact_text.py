"""A person sees every character of what an answer sends, and cannot send an empty edit."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.blueprints.console.support.browser import Browser
from tests.blueprints.console.support.html import Element
from tests.blueprints.console.support.publishing import deliver, make_source
from tests.blueprints.console.support.questions import ask, ask_about_call, reply
from tests.support.world import Caller, World


@pytest.fixture
def world_database_url(migrated_on):
    """These rules do not depend on the database."""
    return migrated_on("sqlite")


def open_question(person: Browser, event_id: str) -> Element:
    assert person.get(f"/questions/{event_id}").status_code == 200
    return person.page.one("div", **{"class": "panel"})


def read_in_view(element: Element) -> str:
    """Return the text that is visible without opening anything."""
    return "".join(
        child if isinstance(child, str) else read_in_view(child)
        for child in element.children
        if isinstance(child, str) or child.tag != "details"
    )


def test_markdown_is_shown_as_written(alice: Caller, approvals: Caller, person: Browser) -> None:
    for text in (
        "- 20 EUR\n+ 5 EUR\n> 100 EUR",
        "# 1\n\n---\n\n*5* **6** _7_ `8`\n\n1) a\n\n|a|b|\n|-|-:|\n|c|d|\n\n```sh\n  e\n```",
    ):
        event_id = ask(alice, approvals, {"text": "Send?", "proposal": text})
        assert text in read_in_view(open_question(person, event_id))
        reply(person, event_id)
        assert text in read_in_view(open_question(person, event_id))


def test_blank_characters_are_escaped_wherever_they_are(
    alice: Caller, approvals: Caller, person: Browser
) -> None:
    hidden = "a\u3164\u2800\u202eb"
    payloads: list[dict[str, Any]] = [
        {"proposal": {hidden: 1}},
        {"proposal": [*range(900), hidden]},
        {"proposal": {"padding": [0] * 7_000, "then": {"command": hidden}}},
        {"proposal": {"padding": "x" * 70_000, "then": {"command": hidden}}},
        {"proposal": {"k" * 300: hidden}},
        {"choices": [hidden]},
    ]
    for payload in payloads:
        open_question(person, ask(alice, approvals, {"text": "Send?", **payload}))
        assert r"a\u3164\u2800\u202eb" in read_in_view(person.page.one("main"))


def test_white_space_at_the_edges_is_marked(
    alice: Caller, approvals: Caller, person: Browser
) -> None:
    def list_marked(event_id: str) -> list[str]:
        open_question(person, event_id)
        return [mark.raw for mark in person.page.one("main").all("mark")]

    text = "\n a b  \nc\t\n"
    for fields in ({"proposal": text}, {"proposal": {"to": text}}, {"choices": [text]}):
        event_id = ask(alice, approvals, {"text": "Send?", **fields})
        assert list_marked(event_id) == ["\n", " ", "  ", "\t", "\n"]
    assert list_marked(ask(alice, approvals, {"text": "Send?", "proposal": {"to ": 1}})) == [" "]
    assert list_marked(ask_about_call(alice, approvals, "Bash", {"command": "a \\ \n  b"})) == [" "]


def test_folded_gap_can_be_read_exactly(alice: Caller, approvals: Caller, person: Browser) -> None:
    gap = "\ufe01\u200b" * 150
    for proposal in (f"a{gap}b", {"body": f"a{gap}b"}, [*range(900), f"a{gap}b"]):
        panel = open_question(person, ask(alice, approvals, {"text": "Go?", "proposal": proposal}))
        assert r"\ufe01\u200b" * 150 in panel.raw


def test_diff_stands_only_for_the_arguments_of_a_file_tool(
    alice: Caller, approvals: Caller, person: Browser
) -> None:
    event_id = ask_about_call(alice, approvals, "send_mail", {"content": "Pay now"}, diff="+Hi")
    assert "Pay now" in open_question(person, event_id).text


def test_empty_edit_is_refused(alice: Caller, approvals: Caller, person: Browser) -> None:
    cases: list[tuple[Any, dict[str, str]]] = [
        *(("Hello", {"proposal": text}) for text in ("", " \r\n", "\u200b\xa0")),
        *(([1], {"proposal": text}) for text in ("", '""', "[]", "{}", "null", '{"a": [" "]}')),
        ({"body": "Hello", "cc": None}, {"field-0": " ", "field-1": ""}),
    ]
    for proposal, form in cases:
        event_id = ask(alice, approvals, {"text": "Send?", "proposal": proposal})
        assert reply(person, event_id, decision="edit", **form).status_code == 422, form
        assert "The edited proposal is empty" in person.page.text
        assert alice.get(f"events/{event_id}").json["status"] == "pending"


def test_edit_can_clear_one_of_several_fields(
    alice: Caller, approvals: Caller, person: Browser
) -> None:
    event_id = ask(alice, approvals, {"text": "Send?", "proposal": {"amount": 5, "cc": "Bo"}})
    reply(person, event_id, decision="edit", **{"field-0": "0", "field-1": ""})
    assert alice.get(f"events/{event_id}").json["result"]["value"] == {"amount": 0, "cc": ""}


def test_huge_question_is_accepted_only_from_a_page_that_shows_all_of_it(
    world: World, approvals: Caller, person: Browser
) -> None:
    body = json.dumps({"commits": [{"message": "x" * 5_000}] * 1_000, "last": "THE END"}).encode()
    assert deliver(world, make_source(world, approvals), body).status_code < 300
    assert len(person.get("/questions").data) < 50_000
    path = person.page.one("div", id="list").one("a").attributes["href"]
    assert len(person.get(path).data) < 100_000
    assert ("Accept" in person.page.buttons(), "Decline" in person.page.buttons()) == (False, True)
    (link,) = [link for link in person.page.all("a") if link.text == "Show all"]
    assert len(person.get(link.attributes["href"]).data) < 1.1 * len(body)
    assert "THE END" in person.page.text
    assert "Accept" in person.page.buttons()
    assert not person.page.all("div", id="poll")
    assert person.send(link.attributes["href"], decision="accept").status_code == 303
    assert len(person.get(path).data) < 100_000
    assert len(person.get("/questions/answered").data) < 50_000
