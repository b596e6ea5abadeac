"""Test the API reference at /api/docs in a browser, against a demo server."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Literal

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from tests.end_to_end.browser.accessibility import overflow_pixels
from tests.end_to_end.browser.navigation import open_tab
from tests.support.cookies import get_cookie_name
from tests.support.programs import axe_core
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import LiveServer, Serve

pytestmark = [
    pytest.mark.version_matrix(reason="renders the whole API for each language, theme and width"),
    pytest.mark.timeout(400),
]
CLAIM_LINK = "/api/docs#tag/claims/claim_events"
REPORT_VIOLATIONS = """document.addEventListener("securitypolicyviolation",
    (event) => console.error(`CSP violation: ${event.violatedDirective} ${event.blockedURI}`))"""


@pytest.fixture
def server(serve: Serve, tmp_path: Path) -> LiveServer:
    settings = {"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    return serve(f"sqlite:///{tmp_path / 'demo.db'}", settings=settings, demo=True)


@pytest.fixture
def page(browser: Browser, server: LiveServer) -> Iterator[Page]:
    """A page that fails the test on a console error, a CSP violation or a foreign request.

    It opens the server as `localhost`, so that the server's public URL is a foreign origin too.
    """
    origin = f"http://localhost:{server.port}"
    context = browser.new_context(base_url=origin, viewport={"width": 1440, "height": 900})
    messages: list[tuple[str, str]] = []
    urls: list[str] = []
    context.on("request", lambda request: urls.append(request.url))
    new_page = open_tab(context)
    new_page.add_init_script(REPORT_VIOLATIONS)
    new_page.on("console", lambda message: messages.append((message.type, message.text)))
    new_page.on("pageerror", lambda error: messages.append(("error", str(error))))
    yield new_page
    context.close()
    assert [text for level, text in messages if level in ("error", "warning")] == []
    assert [url for url in urls if not url.startswith(f"{origin}/")] == []


def claim_section(page: Page) -> Locator:
    return page.locator("[id$='/claim_events']")


def test_deep_link_shows_samples_in_three_languages(page: Page) -> None:
    page.goto(CLAIM_LINK)
    section = claim_section(page)
    expect(section.get_by_role("heading").first).to_be_visible()  # Other sections start collapsed.
    expect(section).to_contain_text(re.compile(r"curl .*/inbox/claim"))
    for language, sample in (("Python", "requests.post("), ("JavaScript", "fetch(")):
        page.get_by_role("link", name="Introduction").click()
        page.get_by_role("tab", name=language).click()
        page.goto(CLAIM_LINK)
        expect(section).to_contain_text(sample)


def test_demo_agent_gets_a_token_and_claims_its_event(page: Page, server: LiveServer) -> None:
    agent_id, secret = server.demo_credentials("agent")
    page.goto("/api/docs")
    page.get_by_role("combobox", name="Client ID").fill(agent_id)
    page.get_by_role("textbox", name="Client Secret").fill(secret)
    with page.expect_response("**/oauth/token") as token_response:
        page.get_by_role("button", name="Authorize").click()
    token = token_response.value.json()["access_token"]

    page.get_by_role("button", name="Open Search").click()
    page.get_by_role("combobox", name="Enter search query").fill("claim events")
    page.get_by_role("option", name=re.compile(r"inbox.claim$")).click()
    expect(page).to_have_url(CLAIM_LINK)

    claim_section(page).get_by_role("button", name="Test Request").click()
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("row", name="agent_id").get_by_role("combobox", name="Value").fill(agent_id)
    page.context.add_cookies([{"name": get_cookie_name(page.url), "value": "x", "url": page.url}])
    with page.expect_response("**/inbox/claim") as claim_response:
        dialog.get_by_role("button", name="Send post request").click()
    assert claim_response.value.status == 200
    assert "cookie" not in claim_response.value.request.all_headers()
    (event,) = claim_response.value.json()["events"]
    expect(dialog.get_by_role("region", name="Response")).to_contain_text(event["event_id"])

    stored = str(page.context.storage_state(indexed_db=True))
    stored += page.evaluate("JSON.stringify(sessionStorage)")
    assert secret not in stored
    assert token not in stored


def test_query_string_cannot_choose_the_document(page: Page) -> None:
    urls: list[str] = []
    page.on("request", lambda request: urls.append(request.url))
    names = ("url", "api", "spec", "config", "configUrl", "proxyUrl", "scalar_url")
    page.goto("/api/docs?" + "&".join(f"{name}=/other.json" for name in names))
    expect(page.get_by_role("heading", level=1)).to_contain_text("Restante")
    assert [url for url in urls[1:] if "other.json" in url] == []


@pytest.mark.parametrize(("width", "theme"), [(1440, "light"), (390, "dark")])
def test_page_passes_axe_and_does_not_overflow(
    page: Page, width: int, theme: Literal["light", "dark"]
) -> None:
    page.add_init_script(skip_if_unavailable(axe_core.script))
    page.set_viewport_size({"width": width, "height": 900})
    page.emulate_media(color_scheme=theme)
    page.goto(CLAIM_LINK)
    expect(claim_section(page)).to_contain_text("curl")
    assert overflow_pixels(page) == 0
    assert axe_core.found_by(page) == []
