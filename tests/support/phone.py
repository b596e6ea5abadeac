"""A member who uses the console in a phone-sized browser."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from playwright.sync_api import Page

from tests.support.processes import Process
from tests.support.programs.chromium import STEP_MILLISECONDS, chromium, program
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.waiting import wait_until


@dataclass
class Phone:
    page: Page

    def submit(self, button: str | re.Pattern[str]) -> None:
        with self.page.expect_navigation():
            self.page.get_by_role("button", name=button, exact=True).click()

    def approve_login(self, login: Process) -> None:
        """Approve a running `restante-agent login`, and wait for it to succeed."""
        url = wait_until(lambda: re.search(r"(\S+user_code=\S+)\n", login.tail()), "the URL")
        assert url is not None
        self.page.goto(url[1])
        self.page.get_by_label("The device shows exactly this code").check()
        self.submit(re.compile(r"[Aa]pprove"))  # The label differs for a new agent.
        assert login.popen.wait(60) == 0, login.tail()

    def turn_on_notifications(self, url: str, token: str) -> None:
        self.page.goto("/account")
        self.page.get_by_text("Set up notifications").click()
        self.page.get_by_label("URL", exact=True).fill(url)
        self.page.get_by_label("Access token").fill(token)
        self.submit("Save URL")
        self.page.get_by_text("Send test message").wait_for()

    def accept(self, link: str, asked: str, shown: str) -> None:
        """Open a question that says `asked`, or a list with it. Accept it if it shows `shown`."""
        self.page.goto(link)
        if link.endswith("/questions"):
            self.page.get_by_role("link", name=asked).click()
        for text in (asked, shown):
            self.page.locator(".question").get_by_text(text).first.wait_for()
        self.submit("Accept")

    def accept_call(self, link: str, tool: str, shown: str) -> None:
        self.accept(link, f"wants to {'run' if tool == 'Bash' else tool.lower()}", shown)


@contextmanager
def open_phone(sign_in_link: str) -> Iterator[Phone]:
    skip_if_unavailable(program)
    with chromium() as browser:
        page = browser.new_page(base_url=sign_in_link, viewport={"width": 390, "height": 844})
        page.set_default_timeout(STEP_MILLISECONDS)
        page.goto(sign_in_link)
        phone = Phone(page)
        phone.submit("Sign in")
        yield phone
