"""Open a page and use it by the names that a person sees."""

from __future__ import annotations

from weakref import WeakKeyDictionary

from playwright.sync_api import BrowserContext, CDPSession, Locator, Page, expect

from tests.support.programs.chromium import STEP_MILLISECONDS

_devtools: WeakKeyDictionary[Page, CDPSession] = WeakKeyDictionary()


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


def slow_down(page: Page, milliseconds: int = 200) -> None:
    """Give each of the page's requests this round trip."""
    if page not in _devtools:
        _devtools[page] = page.context.new_cdp_session(page)
        _devtools[page].send("Network.enable")
    unlimited = {"offline": False, "downloadThroughput": -1, "uploadThroughput": -1}
    _devtools[page].send("Network.emulateNetworkConditions", {"latency": milliseconds, **unlimited})


def double_click(button: Locator) -> None:
    """Click twice, 150 ms apart, without waiting for what the first click does."""
    button.page.wait_for_load_state()
    expect(button).to_be_enabled()
    button.hover()
    for count in (1, 2):
        button.page.mouse.down(click_count=count)
        button.page.mouse.up(click_count=count)
        button.page.wait_for_timeout(150 if count == 1 else 0)
