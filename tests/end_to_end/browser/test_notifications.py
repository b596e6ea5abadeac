"""Set up notifications in Chromium, and send a test message to a real ntfy server."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest
from playwright.sync_api import Browser

from tests.end_to_end.browser.accessibility import check_page
from tests.end_to_end.browser.navigation import open_tab, press
from tests.support.factories import enroll_tenant
from tests.support.programs.axe_core import script
from tests.support.programs.ntfy import run_ntfy
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import Serve

pytestmark = pytest.mark.long_simulation(reason="plays the whole setup with a real ntfy server")


def test_member_sets_up_a_protected_ntfy_topic(
    browser: Browser,
    migrated_on: Callable[[str], str],
    serve: Serve,
    tmp_path: Path,
) -> None:
    database_url = migrated_on("sqlite")
    with run_ntfy(tmp_path) as ntfy, browser.new_context() as context:
        served = serve(database_url, settings=ntfy.settings)
        enroll_tenant(served.database, name="acme")
        options = ("--tenant", "acme", "--email", "ops@example.com", "--role", "operator")
        invitation = served.command.text("member", "invite", *options)
        context.add_init_script(skip_if_unavailable(script))
        page = open_tab(context)
        page.goto(re.findall(r"http://\S+", invitation)[0])
        with page.expect_navigation():
            page.locator("button.primary").click()
        page.goto(f"{served.url}/account")

        for token, result in (("", "responded with HTTP 403"), (ntfy.token, "was delivered")):
            page.locator("#notifications summary").click()
            page.get_by_label("URL").fill(ntfy.url)
            page.get_by_label("Access token").fill(token)
            check_page(page, "Your account")
            with page.expect_navigation():
                press(page, "Save URL")
            press(page, "Send test message")
            page.get_by_text(result).wait_for()

        (message,) = ntfy.read_messages()
        assert message["title"] == "Restante: Test notification"
        assert message["click"] == f"{served.url}/account"
