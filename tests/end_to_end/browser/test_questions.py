"""Answer questions on a phone, in Chromium."""

from __future__ import annotations

import re
from datetime import timedelta
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page, expect

from restante.members.links import create_link
from restante.models.members import LinkPurpose, Role
from tests.blueprints.console.support.questions import ask
from tests.blueprints.support.administration import administrator, change
from tests.end_to_end.browser.navigation import open_tab, press
from tests.end_to_end.browser.passkeys import age_sessions
from tests.end_to_end.browser.seeded_server import TENANT, ask_about_review, seeded_server
from tests.support.programs.axe_core import found_by, script
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.world import verbs

WIDTH, HEIGHT = 390, 844


def assert_within_reach(page: Page, name: str) -> None:
    """Assert that a button is large, and in the lower half of the screen without scrolling."""
    box = page.get_by_role("button", name=name, exact=True).bounding_box()
    assert box is not None
    assert box["height"] >= 44
    assert HEIGHT / 2 <= box["y"] <= HEIGHT - box["height"]
    assert page.evaluate("document.documentElement.scrollWidth") <= WIDTH
    assert not list(found_by(page, ()))


@pytest.mark.timeout(200)
def test_person_answers_each_question_in_turn_on_a_phone(browser: Browser, tmp_path: Path) -> None:
    with seeded_server(f"sqlite:///{tmp_path}/restante.db", tmp_path, full=False) as server:
        world = server.world
        asker, inbox = (world.agent(TENANT, n, verbs("billing")) for n in ("refunds", "approvals"))
        change(administrator(world, TENANT), inbox, answered_by=["operator@example.com"])
        payloads = [
            {"text": "Send this letter?", "proposal": {"body": "Hi" + "\n" * 60 + ".\n" * 60}},
            {
                "text": "Refund this order?",
                "proposal": {
                    "amount": 80,
                    "body": '\nHi "Jo",\n\nSorry.',
                    "notify": True,
                    "cc": None,
                },
            },
            {"text": "Which carrier?", "choices": ["Rail", "Road"]},
        ]
        ids = [ask(asker, inbox, payload, project="billing") for payload in payloads]
        size = {"width": WIDTH, "height": HEIGHT}
        context = server.context(browser, Role.OPERATOR, viewport=size, has_touch=True)
        page = open_tab(context)
        page.add_init_script(skip_if_unavailable(script))

        page.goto("/questions")
        page.get_by_role("link", name="Send this letter?").tap()
        expect(page.get_by_role("heading", name="Question from refunds")).to_be_visible()
        proposal = page.locator(".values")
        expect(proposal).to_contain_text("[60 blank characters]")
        assert proposal.evaluate("box => box.scrollHeight == box.clientHeight")
        expect(page.get_by_role("button", name="Accept")).not_to_be_in_viewport()
        devtools = context.new_cdp_session(page)
        devtools.send("Animation.enable")
        devtools.send("Animation.setPlaybackRate", {"playbackRate": 0})
        page.get_by_role("button", name="Accept").tap()

        expect(page.get_by_text("Refund this order?")).to_be_visible()
        # The second tap of a double tap must not answer this question.
        expect(page.get_by_role("button", name="Accept")).to_have_css("pointer-events", "none")
        devtools.send("Animation.setPlaybackRate", {"playbackRate": 1})
        assert_within_reach(page, "Accept")
        page.get_by_text("Edit proposal").tap()
        expect(page.get_by_role("button", name="Accept")).to_be_hidden()
        body = page.get_by_label("body", exact=True)
        body.fill(f"{body.input_value()}\nRegards")
        page.get_by_label("notify", exact=True).select_option("No")
        page.get_by_label("amount", exact=True).fill("forty")
        # The test types so fast that a tap could count as the second of a double tap.
        page.get_by_role("button", name="Send edited proposal").click()
        expect(page.get_by_text("Enter a number")).to_be_in_viewport()
        assert not list(found_by(page, ()))
        page.get_by_label("amount", exact=True).fill("40")
        page.get_by_role("button", name="Send edited proposal").tap()

        expect(page.get_by_text("Which carrier?")).to_be_visible()
        assert_within_reach(page, "Road")
        page.get_by_role("button", name="Road").tap()
        expect(page.get_by_role("heading", name="No open questions")).to_be_visible()

        for event_id in ask_about_review(asker, inbox, "billing"):
            page.goto(f"/questions/{event_id}")
            expect(page.get_by_text("#2 Add the average price")).to_be_in_viewport()
            assert not re.search(r'[{"]|evt_', page.locator(".question").inner_text())
            assert_within_reach(page, "Accept")
        context.close()
        values = [asker.get(f"events/{event_id}").json["result"]["value"] for event_id in ids]
        edited = {
            "amount": 40,
            "body": '\nHi "Jo",\n\nSorry.\nRegards',
            "notify": False,
            "cc": None,
        }
        assert values == [payloads[0]["proposal"], edited, "Road"]


@pytest.mark.timeout(200)
def test_typed_response_survives_a_new_sign_in(browser: Browser, tmp_path: Path) -> None:
    with seeded_server(f"sqlite:///{tmp_path}/restante.db", tmp_path, full=False) as server:
        world, member, text = server.world, server.members[Role.OPERATOR], "\nBy rail,\nplease."
        asker, inbox = (world.agent(TENANT, n, verbs("billing")) for n in ("refunds", "approvals"))
        change(administrator(world, TENANT), inbox, answered_by=[member.email])
        event_id = ask(asker, inbox, {"text": "Which carrier?"}, project="billing")
        with server.context(browser, Role.OPERATOR) as context:
            page = open_tab(context)
            page.goto(f"/questions/{event_id}")
            page.get_by_label("Your response").fill(text)
            age_sessions(world.state.database, timedelta(hours=1))
            expect(page.get_by_text("Your session has ended.")).to_be_visible()
            press(page, "Send response")
            expect(page.get_by_text("Your form is saved")).to_be_visible()
            link = server.run(lambda s: create_link(s, member, LinkPurpose.SIGN_IN))
            page.goto(f"/sign-in/{link}")
            press(page, "Sign in")
            expect(page.get_by_label("Your response")).to_have_value(text)
            press(page, "Send response")
            expect(page.get_by_role("heading", name="No open questions")).to_be_visible()
        assert asker.get(f"events/{event_id}").json["result"]["value"].strip() == text.strip()


@pytest.mark.timeout(200)
@pytest.mark.parametrize("has_scripts", [True, False])
def test_no_button_drops_typed_text(browser: Browser, tmp_path: Path, *, has_scripts: bool) -> None:
    with (
        seeded_server(f"sqlite:///{tmp_path}/restante.db", tmp_path, full=False) as server,
        server.context(browser, Role.OPERATOR, java_script_enabled=has_scripts) as context,
    ):
        world, page = server.world, open_tab(context)
        asker, inbox = (world.agent(TENANT, n, verbs("billing")) for n in ("refunds", "approvals"))
        change(administrator(world, TENANT), inbox, answered_by=["operator@example.com"])

        def open_question(**payload: object) -> str:
            event_id = ask(asker, inbox, {"text": "Deploy?", **payload}, project="billing")
            page.goto(f"/questions/{event_id}")
            return event_id

        def read_result(event_id: str) -> object:
            expect(page.get_by_role("heading", name="No open questions")).to_be_visible()
            return asker.get(f"events/{event_id}").json["result"]

        event_id = open_question()
        page.get_by_label("Your response").fill("Wait until Monday")
        press(page, "Accept")
        expect(page.get_by_text("Your answer was not sent")).to_be_in_viewport()
        press(page, "Send response")
        assert read_result(event_id) == {"decision": "respond", "value": "Wait until Monday"}

        event_id = open_question(proposal="Version 4")
        page.get_by_text("Edit proposal").click()
        page.get_by_label("Edited proposal").fill("Version 5")
        page.get_by_text("Edit proposal").click()
        press(page, "Accept")
        expect(page.get_by_label("Edited proposal")).to_have_value("Version 5")
        page.get_by_label("Discard my changes to the proposal").check()
        press(page, "Accept")
        assert read_result(event_id) == {"decision": "accept", "value": "Version 4"}

        event_id = open_question(proposal={"version": 4}, choices=["Now"])
        page.get_by_text("Edit proposal").click()
        page.get_by_label("version", exact=True).press("Enter")
        assert read_result(event_id) == {"decision": "edit", "value": {"version": 4}}

        for proposal in ("\n\ta\r\nb\rc\0\x85\u2028\ufeff ", {"a": "\r\n\x80", "b": True}):
            event_id = open_question(proposal=proposal)
            press(page, "Accept")
            assert read_result(event_id) == {"decision": "accept", "value": proposal}


LEFT_EDGES = """element => {
  const text = element.firstChild, range = document.createRange();
  return [...text.data].map((_, index) => {
    range.setStart(text, index);
    range.setEnd(text, index + 1);
    return range.getBoundingClientRect().left;
  });
}"""


@pytest.mark.timeout(200)
def test_prose_runs_in_its_own_direction_but_code_never_does(
    browser: Browser, tmp_path: Path
) -> None:
    word = "\u0633\u067e\u0627\u0633"
    with (
        seeded_server(f"sqlite:///{tmp_path}/restante.db", tmp_path, full=False) as server,
        server.context(browser, Role.OPERATOR) as context,
    ):
        world, page = server.world, open_tab(context)
        asker, inbox = (world.agent(TENANT, n, verbs("billing")) for n in ("refunds", "approvals"))
        change(administrator(world, TENANT), inbox, answered_by=["operator@example.com"])
        command = f"{word} 1 > 2; rm /"
        for first in ("Hello", word):
            text = f"{first}\n\n{word}!\n\nThanks!\n\n{word} `{command}`\n\n```\n{command}\n```"
            event_id = ask(asker, inbox, {"text": "Send?", "proposal": text}, project="billing")
            page.goto(f"/questions/{event_id}")
            proposal = page.locator(".quoted.any-direction")
            edges = proposal.evaluate(LEFT_EDGES)
            persian, english = (
                edges[text.index(line) :][: len(line)] for line in (f"{word}!", "Thanks!")
            )
            assert (min(persian), max(english)) == (persian[-1], english[-1])
            expect(proposal.locator("code")).to_have_count(2)
            for code in proposal.locator("code").all():
                start = code.text_content().index(command)
                edges = code.evaluate(LEFT_EDGES)[start:][: len(command)]
                assert edges == sorted(edges)
