"""Drive the system's Chromium with Playwright."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from playwright.sync_api import Browser, sync_playwright

from tests.support.programs.debian import download_lock, install, on_path

SHELL = "chromium-headless-shell"
"""Chromium without its own windows and toolbars, which it otherwise draws for every context."""
BROWSERS = (SHELL, "chromium", "chromium-browser", "google-chrome")
STEP_MILLISECONDS = 60_000


def program() -> str:
    """Return the path of Chromium, installing it if needed. Raises Unavailable."""
    with download_lock(
        "browser"
    ):  # one that another worker is installing is on the path before it runs
        if not any(map(on_path, BROWSERS)):
            install(SHELL, "fonts-liberation")
    return next(filter(None, map(on_path, BROWSERS)))


@contextmanager
def chromium() -> Iterator[Browser]:
    """Run the browser for the duration of the block. Raises Unavailable."""
    found = program()
    with sync_playwright() as player:
        # Drawing without a GPU is cheaper than emulating one.
        browser = player.chromium.launch(
            executable_path=found, args=["--disable-gpu"], timeout=STEP_MILLISECONDS
        )
        try:
            yield browser
        finally:
            browser.close()
