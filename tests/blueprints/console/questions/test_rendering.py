"""What a question's page shows of a tool call, a result and the event that caused it."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from restante.models.members import Role
from restante.questions.payload import parse_question
from restante.questions.tool_calls import ToolCall
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.html import Element
from tests.blueprints.console.support.publishing import deliver, make_source
from tests.blueprints.console.support.questions import ask, ask_about_call, read_blocks, reply
from tests.support.prompt_texts import HIDDEN, ORDINARY
from tests.support.world import Caller, World, unknown_id

TITLE = "#2 Add the <b>average</b> price"
ShowCall = Callable[[str, Any], Element]


def open_panel(person: Browser, event_id: str) -> Element:
    """Return the part of the page that is visible without opening anything."""
    assert person.get(f"/questions/{event_id}").status_code == 200
    return person.page.one("div", **{"class": "panel"})


@pytest.fixture
def show(alice: Caller, approvals: Caller, person: Browser) -> ShowCall:
    return lambda tool, given: open_panel(person, ask_about_call(alice, approvals, tool, given))


def test_page_and_list_have_the_same_sentence(show: ShowCall, person: Browser) -> None:
    for tool, arguments, action in (
        ("Edit", {"file_path": "/srv/shop/prices.py"}, "edit prices.py"),
        ("Edit", {"file_path": ["a"], "old_string": 1}, "edit a file"),
        ("Write", {"file_path": "/srv/shop/.git/config"}, "write .git/config"),
        ("Write", {"file_path": "/srv/shop2/a"}, "write /srv/shop2/a outside its folder"),
        ("Write", {"file_path": "a\u202e\ud7ff"}, "write a file"),
        ("Bash", {"command": "ls", "file_path": "a"}, "run a command"),
        ("WebFetch", {"url": "https://example.com/<i>"}, "fetch https://example.com/<i>"),
        ("mcp__tracker__close", {}, "use the MCP tool tracker: close"),
        ("Deploy", {"command": "ls"}, "use the tool Deploy"),
    ):
        show(tool, arguments)
        assert person.heading == f"alice wants to {action}"
        person.get("/questions")
        assert person.page.all("strong")[-1].text == f"alice wants to {action}"


@pytest.mark.parametrize("path", ["/srv/shop/../a", "../a", "~/a", " /etc/a", "//srv/shop/a", "/"])
def test_doubtful_path_counts_as_outside_the_folder(path: str) -> None:
    call = ToolCall("alice", "Read", "/srv/shop", {"file_path": path})
    assert (call.leaves_folder, call.sentence.target) == (True, path)


def test_windows_path_is_relative_to_the_folder() -> None:
    call = ToolCall("alice", "Read", r"C:\shop", {"file_path": r"C:\shop\a.py"})
    assert (call.leaves_folder, call.sentence.target) == (False, "a.py")


def test_diff_leaves_nothing_out(alice: Caller, approvals: Caller, person: Browser) -> None:
    def show_edit(**fields: Any) -> Element:
        return open_panel(person, ask_about_call(alice, approvals, "Edit", edit, **fields))

    edit = {"old_string": "b", "new_string": "c", "file_path": "long/" * 90 + "a.py"}
    added = "c\n" * 900 + "#" + " " * 900 + "d"
    panel = show_edit(diff="@@ Line 7\n a\n-b\n+" + added.replace("\n", "\n+"))
    assert read_blocks(panel) == [
        *[("note", "Line 7\n"), ("unchanged", "a\n")],
        *[("removed", "b\n"), ("added", f"{added}\n")],
    ]
    assert [value.text for value in panel.all("dd")] == [edit["file_path"]]
    assert show_edit(diff="-a\n+b\n" * 3000 + "+last").text.endswith("+last")
    panel = show_edit()  # The model's strings alone must not look like the change to the file.
    assert (read_blocks(panel), len(panel.all("dd"))) == ([], 3)


def test_command_shows_its_flags_padding_and_invisible_characters(show: ShowCall) -> None:
    command = "ls" + "\n" * 60 + "touch <ran>\xa0#\u3164\u202e\\\r\nx\ufe0f"
    panel = show("Bash", {"command": command, "dangerouslyDisableSandbox": True, "": {"a": [7]}})
    shown = "ls\n[60 blank characters]\ntouch <ran>\\xa0#\\u3164\\u202e\\\\r\nx\\ufe0f\n"
    assert read_blocks(panel) == [("command", shown)]
    assert "runs outside the sandbox" in panel.text
    assert "a / 1 7" in panel.text


def test_only_an_agents_unambiguous_approval_is_a_call() -> None:
    payload = b'{"text":"","tool":"Bash","folder":"/srv","proposal":{"command":"ls"%b}}'
    envelope = {"type": "tool.approval", "producer": {"kind": "agent", "name": "alice"}}
    assert parse_question(payload % b"", envelope).call
    assert not parse_question(payload % b',"command":"rm"', envelope).call
    for changed in ({"type": "ask"}, {"producer": {"kind": "source", "name": "alice"}}):
        assert not parse_question(payload % b"", envelope | changed).call


def test_result_is_shown_as_text_or_as_fields(
    alice: Caller, approvals: Caller, person: Browser
) -> None:
    def read(result: Any) -> str:
        return open_panel(person, ask(alice, approvals, {"text": "Post?", "proposal": result})).text

    text = "\u26a0\ufe0f <!-- /merge --> [a](https://example.com/a) ![](https://example.com/b)"
    assert read(text) == f"Post? Proposal {text}"
    assert read("**Fine**") == "Post? Proposal **Fine**"
    assert read("") == "Post? Proposal Value Empty text"
    assert read({"body": text, "notes": [{"line": 3}, []]}) == (
        f"Post? Proposal body {text} notes / 1 / line 3 notes / 2 Empty list"
    )
    assert "last" in read([*range(900), "last"])


def test_title_comes_only_from_the_askers_inbox_and_obeys_redaction(
    world: World, alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    def read(path: str) -> str:
        assert person.get(path).status_code == 200
        return person.page.text

    cause = bob.publish(alice, title=TITLE, type="push")[0]["event_id"]
    for named in (cause, unknown_id("evt"), "text"):
        forged = ask(bob, approvals, causation_id=named)
        assert "Event:" not in read(f"/questions/{forged}") + read("/questions")
    event_id = ask_about_call(alice, approvals, "Bash", {"command": "ls"}, causation_id=cause)
    shown = f"alice wants to run a command Event: {TITLE}"
    assert shown in read("/questions")
    assert shown in read(f"/questions/{event_id}")
    reply(person, event_id)
    assert shown in read("/questions/answered")
    admin = signed_in(world, role=Role.TENANT_ADMIN, email="admin@example.com")
    admin.get("/settings")
    admin.send("/settings", redacted_paths="/title")
    assert "Event: #1 push" in read(f"/questions/{event_id}")
    assert TITLE not in read("/questions/answered")


def test_only_a_webhooks_pull_request_is_linked_and_obeys_redaction(
    world: World, alice: Caller, bob: Caller, approvals: Caller, person: Browser
) -> None:
    def read_links() -> list[str]:
        cause, links = alice.claim()[0]["event_id"], []
        for path in (f"/events/{cause}", f"/questions/{ask(alice, approvals, causation_id=cause)}"):
            assert person.get(path).status_code == 200
            links += [a.attributes["href"] for a in person.page.all("a", rel="noreferrer")]
        return links

    def receive(url: str) -> list[str]:
        body = json.dumps({"pull_request": {"html_url": url}}).encode()
        deliver(world, source, body, event="pull_request")
        return read_links()

    source, url = make_source(world, alice), "https://github.com/acme/shop/pull/2"
    assert receive(url) == [url, url]
    assert (
        receive("javascript://github.com/%0aalert")
        == receive("https://github.com@x.example/a")
        == []
    )
    bob.publish(alice, payload={"pull_request": {"html_url": url}})
    assert read_links() == []
    admin = signed_in(world, role=Role.TENANT_ADMIN, email="admin@example.com")
    admin.get("/settings")
    admin.send("/settings", redacted_paths="/pull_request")
    assert receive(f"{url}3") == []


def test_ordinary_text_is_shown_without_escapes(
    alice: Caller, approvals: Caller, person: Browser, show: ShowCall
) -> None:
    text = " ".join(ORDINARY)
    for proposal in text, {"body": text}:
        panel = open_panel(person, ask(alice, approvals, {"text": text, "proposal": proposal}))
        assert "\\" not in panel.text.partition("Show exact text")[0]
    assert "\\" not in show("send_mail", {"body": text}).text.partition("Show exact text")[0]


def test_code_and_hidden_characters_keep_their_escapes(
    alice: Caller, approvals: Caller, person: Browser, show: ShowCall
) -> None:
    def read(proposal: Any) -> str:
        panel = open_panel(person, ask(alice, approvals, {"text": "Run?", "proposal": proposal}))
        return panel.text.partition("Show exact text")[0]

    code = "rm\xa0x"
    for proposal in f"`{code}`", f"```\n{code}\n```", {"command": code}, {"args": [code]}:
        assert r"rm\xa0x" in read(proposal)
    assert r"rm\xa0x" in show("Edit", {"file_path": "a", "new_string": code, "b": code}).text
    assert r"ls\xa0#; rm x" in read("ls\xa0#; rm x")
    assert "a" + r"\u3000" * 20 + "b" in read("a" + "\u3000" * 20 + "b")
    assert "[300 blank characters]" in read("a" + "\xa0" * 300 + "b")
    assert [text for text in HIDDEN if not read(text).isprintable()] == []
