"""Every step of an action links back to the filtered list on which it started."""

from __future__ import annotations

from urllib.parse import parse_qs, urlsplit

import pytest

from restante.context import SessionTimeouts
from tests.blueprints.console.support.browser import Browser, make_member, signed_in
from tests.blueprints.console.support.failures import ERROR, release_all
from tests.blueprints.support.events import quarantine_events
from tests.support.world import Caller, World


def click(browser: Browser, start: str) -> None:
    urls = (link.attributes["href"] for link in browser.page.one("main").all("a"))
    browser.get(next(url for url in urls if url.startswith(start)))


def read_return_links(browser: Browser) -> list[str]:
    return [a.attributes["href"] for a in browser.page.all("a") if a.text == "Back to the list"]


@pytest.mark.parametrize(
    ("list_url", "action"),
    [
        ("/quarantine/events?code=rejected&since=1h", "/quarantine/redrive"),
        ("/events?sender=bob", "/events/cancel"),
        ("/inboxes/{agent}", "/events/cancel"),
    ],
)
def test_job_for_selected_events_links_to_the_list(
    admin: Browser, alice: Caller, bob: Caller, list_url: str, action: str
) -> None:
    quarantine_events(alice, bob, "x")
    bob.publish(alice)
    list_url = list_url.format(agent=alice.id)
    admin.get(list_url)
    event_id = admin.page.one("input", name="event").attributes["value"]
    admin.get(action, query_string=admin.page.form(action) | {"event": event_id})
    assert read_return_links(admin) == [list_url]
    admin.submit(action)
    assert read_return_links(admin) == [list_url]
    admin.submit(f"{admin.answer.request.path}/cancel")
    assert read_return_links(admin) == [list_url]


def test_link_survives_the_event_page_and_a_rejected_form(
    admin: Browser, alice: Caller, bob: Caller
) -> None:
    quarantine_events(alice, bob, "x")
    admin.get("/quarantine/events?code=rejected")
    click(admin, "/events/evt_")
    click(admin, "/quarantine/discard")
    for typed in ("7", "1"):
        admin.submit("/quarantine/discard", typed=typed)
        assert read_return_links(admin) == ["/quarantine/events?code=rejected"]
    assert admin.answer.request.path.startswith("/jobs/")


def test_retry_links_to_the_list_of_retries(admin: Browser, alice: Caller) -> None:
    alice.publish(alice)
    (event_id,) = release_all(alice, error=ERROR)
    list_url = f"/inboxes/{alice.id}?status=pending&retrying=yes"
    admin.get(list_url)
    admin.submit(f"/events/{event_id}/deliver")
    assert read_return_links(admin) == [list_url]


def test_link_leads_only_to_a_list(admin: Browser) -> None:
    for url in (
        *("https://evil.example/events", "//evil.example", "/\\evil.example", "javascript:x"),
        *("/quarantine/discard?all=yes", '/events?"><b>', "/events/../sign-out"),
    ):
        assert admin.get("/events/cancel", query_string={"back": url}).status_code == 200
        assert read_return_links(admin) == [], url


def test_link_survives_signing_in_again(world: World, alice: Caller, bob: Caller) -> None:
    quarantine_events(alice, bob, "x")
    member = make_member(world)
    browser = signed_in(world, member)
    browser.get("/quarantine?code=rejected")
    click(browser, "/quarantine/redrive")
    world.pass_time(SessionTimeouts().idle.total_seconds() + 1)
    sign_in_url = browser.send("/quarantine/redrive").headers["Location"]
    browser = signed_in(world, member)
    browser.get(parse_qs(urlsplit(sign_in_url).query)["next"][0])
    browser.follow()
    assert browser.heading == "Redrive 1 event"
    assert read_return_links(browser) == ["/quarantine?code=rejected"]
