"""Run `restante serve --demo`, and do an admin's jobs with its sample agents."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import psutil
from playwright.sync_api import Browser, Locator, Page, expect

from tests.end_to_end.browser.navigation import open_tab
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.serving import RESTANTE, environment
from tests.support.waiting import wait_until


@dataclass(frozen=True)
class LiveDemo:
    """A demo server, and a page on which its admin is signed in."""

    server: Process
    page: Page

    def list_sample_processes(self) -> list[psutil.Process]:
        """Return the children of the server's worker."""
        workers = psutil.Process(self.server.pid).children()
        return [child for worker in workers for child in worker.children()]


@contextmanager
def live_demo(browser: Browser, folder: Path, program: Path | str = RESTANTE) -> Iterator[LiveDemo]:
    """Start the demo in a folder, on a new port each time, and sign in."""
    port = free_port()
    env = environment("", {"RESTANTE_INSTANCE": str(folder / "instance"), "PYTHONPATH": ""})
    argv = [program, "serve", "--demo", "--port", str(port)]
    server = Process(argv, log=folder / f"serve-{port}.log", env=env, cwd=folder)
    try:
        wait_until(lambda: "/sign-in/" in server.tail(), "the demo starts", timeout_seconds=100)
        with browser.new_context(base_url=f"http://127.0.0.1:{port}") as context:
            page = open_tab(context)
            page.goto(re.findall(r"/sign-in/\S+", server.tail())[0])
            page.get_by_role("button", name="Sign in").click()
            yield LiveDemo(server, page)
    finally:
        server.kill_group()


def reload_until_visible(locator: Locator) -> Locator:
    """Wait for an element, without waiting for the page's own refresh."""

    def is_visible() -> bool:
        locator.page.reload()
        return locator.first.is_visible()

    wait_until(is_visible, f"the page shows {locator}", timeout_seconds=60)
    return locator.first


def wait_for_count(page: Page, agent: str, count: str) -> None:
    """Open an agent's inbox, and wait for a count that matches a pattern such as "8 pending"."""
    page.goto("/inboxes")
    page.get_by_role("link", name=agent, exact=True).click()
    expect(page.get_by_role("heading", level=1)).to_contain_text(agent)
    reload_until_visible(page.get_by_role("link", name=re.compile(f"^{count}$", re.IGNORECASE)))


def load_sample_data(page: Page) -> None:
    """Start the sample agents with a double click, and wait for their backlog and failures."""
    page.get_by_role("button", name="Load sample data").dblclick()
    expect(page.get_by_role("button", name="Load sample data")).to_be_hidden()
    wait_for_count(page, "sample-translator", "20 pending")
    wait_for_count(page, "sample-billing", "10 quarantined")


def do_admin_jobs(page: Page) -> None:
    """Unblock each sample agent, and see its events complete."""
    _grant_scope(page)
    _approve_callback(page)
    _answer_question(page)
    for cause in ("KeyError", "ValueError", "ZeroDivisionError"):
        _redrive(page, cause)
    wait_for_count(page, "sample-indexer", "8 completed")
    wait_for_count(page, "sample-shipping", "6 completed")
    wait_for_count(page, "sample-reviewer", "1 completed")
    wait_for_count(page, "sample-billing", "14 completed")
    wait_for_count(page, "sample-mailer", r"[1-9]\d* completed")
    wait_for_count(page, "sample-translator", "[24]0 completed")


def _grant_scope(page: Page) -> None:
    wait_for_count(page, "sample-indexer", "8 pending")
    page.locator("#notices").get_by_role("link", name="View scopes").click()
    page.get_by_role("group", name="demo").get_by_role("checkbox", name="claim").check()
    page.get_by_role("button", name="Preview changes").click()
    page.get_by_label("Reason").fill("It indexes our pages.")
    page.get_by_role("button", name="Apply changes").click()
    expect(page.get_by_text("Changes applied.")).to_be_visible()


def open_callback_review(page: Page) -> None:
    """Open the page on which an admin approves the sample callback."""
    wait_for_count(page, "sample-shipping", "6 pending")
    page.goto("/overview")
    reload_until_visible(page.get_by_role("link", name="Review callback")).click()
    expect(page.get_by_role("button", name="Approve callback")).to_be_visible()


def _approve_callback(page: Page) -> None:
    open_callback_review(page)
    page.get_by_role("button", name="Approve callback").click()
    expect(page.get_by_role("button", name="Approve callback")).to_be_hidden()


def _answer_question(page: Page) -> None:
    page.goto("/questions")
    reload_until_visible(page.get_by_role("link", name="Post this review?")).click()
    page.get_by_role("button", name="Accept").click()
    expect(page.get_by_role("button", name="Accept")).to_be_hidden()


def _redrive(page: Page, cause: str) -> None:
    page.goto("/quarantine")
    page.get_by_role("listitem").filter(has_text=cause).get_by_role("link", name="Redrive").click()
    page.get_by_label("Reason").fill("The bug is fixed.")
    page.get_by_role("button", name=re.compile(r"^Redrive \d")).click()
    page.wait_for_url(re.compile("job"))
