"""Redact, open and search payloads in the console."""

from __future__ import annotations

from tests.blueprints.console.support.browser import Browser
from tests.blueprints.console.support.pages import row_event_ids
from tests.support.world import World

IBAN = "DE02120300000000202051"
CONVERSATION = "/conversations?correlation_id=c"


def set_redacted_paths(world: World, *paths: str) -> None:
    admin_service = world.service("acme", "boss", ["tenant:agents:write"])
    response = admin_service.call("PATCH", "admin/tenant", json={"redacted_paths": list(paths)})
    assert (response.status_code, response.json["redacted_paths"]) == (200, sorted(paths))


def open_payload(browser: Browser, event_id: str) -> Browser:
    browser.get(f"/events/{event_id}")
    browser.submit(f"/events/{event_id}/payload#payload")
    assert browser.answer.status_code == 200
    return browser


def show_contents(browser: Browser, path: str = CONVERSATION) -> str:
    """Select Show contents, and return the URL that it leads to."""
    browser.get(path)
    url = browser.send("/conversations").headers["Location"]
    assert browser.follow().status_code == 200
    return url


def search_payloads(browser: Browser, text: str, path: str = "/events/payloads") -> list[str]:
    """Search payloads, and return the IDs of the listed events."""
    browser.get("/events")
    assert browser.post(path, {"csrf": browser.token(), "text": text}).status_code == 303
    assert browser.follow().status_code == 200
    return row_event_ids(browser)
