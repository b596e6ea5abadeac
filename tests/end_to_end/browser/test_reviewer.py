"""A new reviewer on a phone: from the invitation to the third answer about one job."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.blueprints.support import asks
from tests.blueprints.support.administration import administrator, change
from tests.end_to_end.browser.accessibility import check_page
from tests.end_to_end.browser.navigation import follow, open_tab, press
from tests.support.programs.axe_core import script
from tests.support.programs.ntfy import run_ntfy
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import Serve
from tests.support.waiting import wait_until
from tests.support.world import open_world, verbs

EMAIL = "jo@example.com"


@pytest.mark.timeout(200)
def test_reviewer_is_invited_and_notified_and_answers_three_rounds(
    browser: Browser, migrated_on: Callable[[str], str], serve: Serve, tmp_path: Path
) -> None:
    url = migrated_on("sqlite")
    with (
        run_ntfy(tmp_path) as ntfy,
        open_world(url, {}) as world,
        browser.new_context(viewport={"width": 390, "height": 844}, has_touch=True) as context,
    ):
        shop, writer, inbox = (
            world.agent("acme", n, verbs("main")) for n in ("shop", "bot", "mail")
        )
        served = serve(url, settings=ntfy.settings)
        invitation = served.command.text("member", "invite", "--email", EMAIL, "--role", "reviewer")
        change(administrator(world, "acme"), inbox, answered_by=[EMAIL])
        context.add_init_script(skip_if_unavailable(script))
        page = open_tab(context)
        page.goto(re.findall(r"http://\S+", invitation)[0])
        page.locator("button.primary").tap()
        expect(page.get_by_role("heading", name="No open questions")).to_be_visible()
        follow(page, "get notified")
        page.locator("#notifications summary").tap()
        page.get_by_label("URL").fill(ntfy.url)
        page.get_by_label("Access token").fill(ntfy.token)
        press(page, "Save URL")
        expect(page.get_by_text("Notifications are on.")).to_be_visible()

        def ask(draft: str) -> str:
            (event,) = writer.claim()
            payload = {"text": "Send this reply?", "proposal": draft}
            return f"{served.url}/questions/{asks.ask(writer, event, inbox, payload=payload)}"

        shop.publish(writer, ordering_key="ticket-7")
        link = ask("Your refund is on its way, and we are deeply sorry.")
        (message,) = wait_until(
            ntfy.read_messages, "the notification", timeout_seconds=60, interval_seconds=0.5
        )
        assert message["click"] == link
        page.goto(link)
        page.get_by_text("Respond with text").tap()
        page.get_by_label("Your response").fill("Shorter, please.")
        press(page, "Send response")
        expect(page.get_by_role("heading", name="No open questions")).to_be_visible()

        page.goto(ask("Refund sent."))
        expect(page.get_by_text("Shorter, please.")).to_be_in_viewport()
        page.get_by_text("Edit proposal").tap()
        page.get_by_label("Edited proposal").fill("We have sent your refund.")
        press(page, "Send edited proposal")
        expect(page.get_by_role("heading", name="No open questions")).to_be_visible()

        page.goto(ask("We have sent your refund. Regards"))
        shop.publish(writer, ordering_key="ticket-7")
        expect(page.get_by_text("1 newer event has the same ordering key.")).to_be_in_viewport()
        expect(page.locator(".earlier li")).to_have_count(2)
        check_page(page, "Question from bot")
        press(page, "Accept")
        expect(page.get_by_role("heading", name="No open questions")).to_be_visible()
        assert writer.claim()[0]["answer"]["result"]["decision"] == "accept"
