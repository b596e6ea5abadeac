"""Open a page and use it by the names that a person sees."""

from __future__ import annotations

from playwright.sync_api import BrowserContext, Page, expect

from tests.support.programs.chromium import STEP_MILLISECONDS


def open_tab(context: BrowserContext) -> Page:
    """Open a page whose steps and assertions wait long enough for a busy machine."""
    context.set_default_timeout(STEP_MILLISECONDS)
    expect.set_options(timeout=STEP_MILLISECONDS)
    return context.new_page()


def press(page: Page, name: str) -> None:
    page.get_by_role("button", name=name, exact=True).click()


def follow(page: Page, name: str) -> None:
    page.get_by_role("link", name=name).first.click()


def expect_heading(page: Page, text: str) -> None:
    expect(page.get_by_role("heading", level=1)).to_contain_text(text, ignore_case=True)
