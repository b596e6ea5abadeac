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
        page.get_by_role("button", name="Send edited proposal").tap()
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
            press(page, "Send answer")
            expect(page.get_by_role("heading", name="No open questions")).to_be_visible()
        assert asker.get(f"events/{event_id}").json["result"]["value"].strip() == text.strip()
