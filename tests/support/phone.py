"""A member who uses the console in a phone-sized browser."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from playwright.sync_api import Page

from testkit.processes import Process
from testkit.unavailable import skip_if_unavailable
from testkit.waiting import wait_until
from tests.support.chromium import STEP_MILLISECONDS, chromium, program


@dataclass
class Phone:
    page: Page

    def submit(self, button: str) -> None:
        with self.page.expect_navigation():
            self.page.get_by_role("button", name=button, exact=True).click()

    def approve_login(self, login: Process) -> None:
        """Approve a running `restante-agent login`, and wait for it to succeed."""
        url = wait_until(lambda: re.search(r"(\S+user_code=\S+)\n", login.tail()), "the URL")
        assert url is not None
        self.page.goto(url[1])
        self.submit("Continue")
        self.page.get_by_label("The device shows exactly this code").check()
        self.submit("Approve device")
        assert login.popen.wait(60) == 0, login.tail()

    def turn_on_notifications(self, url: str, token: str) -> None:
        self.page.goto("/account")
        self.page.get_by_text("Set up notifications").click()
        self.page.get_by_label("URL", exact=True).fill(url)
        self.page.get_by_label("Access token").fill(token)
        self.submit("Save URL")
        self.page.get_by_text("Send test message").wait_for()

    def accept_call(self, link: str, tool: str, shown: str) -> None:
        """Open a list with one question about `tool`, and accept it if its page has `shown`."""
        self.page.goto(link)
        self.page.get_by_role("link", name=f"to use {tool}").click()
        self.page.get_by_text(shown).first.wait_for()
        self.submit("Accept")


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
