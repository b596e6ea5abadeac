"""Provide Chromium, and a default page and server that most modules override.

If Chromium is unavailable, tests are skipped, or fail when CI is set.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page

from tests.end_to_end.browser.navigation import open_tab
from tests.support.factories import enroll_tenant
from tests.support.programs.chromium import chromium
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import LiveServer
from tests.support.world import verbs


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    context = chromium()
    yield skip_if_unavailable(context.__enter__)
    context.__exit__(None, None, None)


@pytest.fixture
def served(tmp_path: Path) -> Iterator[LiveServer]:
    """Serve the tenant acme, whose agent dock-tablet can log in."""
    with LiveServer.in_folder(tmp_path) as started:
        tenant = enroll_tenant(started.database, "main", name="acme")
        tenant.agent(*verbs("main", "read", "claim"), name="dock-tablet")
        yield started


@pytest.fixture
def page(browser: Browser) -> Iterator[Page]:
    """A 360 px page without JavaScript. CSP violations fail the test."""
    context = browser.new_context(java_script_enabled=False, viewport={"width": 360, "height": 700})
    new_page = open_tab(context)
    received: list[str] = []
    new_page.on("console", lambda message: received.append(message.text))
    yield new_page
    context.close()
    assert not [text for text in received if "Content Security Policy" in text]
