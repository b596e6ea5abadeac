"""Test the tenant-wide event list."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from restante.storage import search_steps
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.failures import ERROR, release_all
from tests.blueprints.console.support.pages import row_event_ids
from tests.blueprints.support.events import quarantine_events
from tests.support.world import Caller, World


def list_event_ids(browser: Browser, path: str = "/events") -> list[str]:
    """Open a list page and return its event IDs in order."""
    assert browser.get(path).status_code == 200
    return row_event_ids(browser)


def test_events_are_listed_newest_first_and_filtered(
    world: World, alice: Caller, bob: Caller
) -> None:
    browser = signed_in(world)
    assert list_event_ids(browser) == []
    assert "No events yet" in browser.page.text
    (bad,) = quarantine_events(alice, bob, "x")
    (second,) = (e["event_id"] for e in bob.publish(bob, type="order.made"))
    world.pass_time(7200)
    third = bob.publish(alice, type="order.made", project="main")[0]["event_id"]
    bob.publish(alice, delay_seconds=600)
    browser = signed_in(world, email="b@example.com")
    assert list_event_ids(browser) == [third, second, bad]
    for query, expected in (
        ("recipient=alice", [third, bad]),
        ("type=order.made", [third, second]),
        ("status=quarantined", [bad]),
        ("since=1h", [third]),
        ("project=main&recipient=bob", [second]),
        ("project=other", []),
        ("project=none", []),
        ("recipient=nobody", []),
        ("type=order", []),
        ("since=2020-01-01", [third, second, bad]),
    ):
        assert list_event_ids(browser, f"/events?{query}") == expected, query
    for query in ("status=nonsense", "hours=5", "since=2026-13-45"):
        assert list_event_ids(browser, f"/events?{query}") == [], query
        name = query.partition("=")[0].capitalize()
        assert browser.page.one("div", role="alert").text.startswith(f"{name}: ")


def test_long_type_is_truncated_with_full_text_in_title(
    world: World, alice: Caller, bob: Caller
) -> None:
    type_ = "t" * 128
    bob.publish(alice, type=type_, title="Long type")
    browser = signed_in(world)
    for path in ("/events", f"/inboxes/{alice.id}"):
        browser.get(path)
        cell = browser.page.one("td", **{"class": "truncate optional type"})
        assert cell.one("a", title=f"Filter by {type_}").text == type_


def test_each_count_links_to_that_many_events(world: World, alice: Caller, bob: Caller) -> None:
    bob.publish(alice, type="a")
    release_all(alice, error=ERROR)
    bob.publish(alice, type="a")
    bob.publish(alice, type="a", delay_seconds=600)
    bob.publish(alice, type="b")
    browser = signed_in(world)
    browser.get("/events?type=a&status=retrying")
    assert (
        "Cancel all" not in browser.page.text
    )  # The job would cancel the other pending event too.
    assert "is a minimum" not in browser.page.text
    links = browser.page.one("nav", id="states").all("a")
    counts = [int(link.one("b").text) for link in links]
    assert counts == [2, 1, 2, 1, 0, 0, 0, 0, 0]
    assert [len(list_event_ids(browser, link.attributes["href"])) for link in links] == counts


def test_project_filter_needs_a_choice_or_a_value(world: World, alice: Caller) -> None:
    world.tenant("small", "main")
    small = signed_in(world, tenant="small", email="s@example.com")
    for browser, path, chips in (
        (signed_in(world), "/overview", ["All projects"]),
        (small, "/overview", []),
        (small, "/events?project=main", ["Project main"]),
    ):
        browser.get(path)
        assert [chip.text for chip in browser.page.all("summary", id="chip-project")] == chips


@pytest.mark.slow
def test_every_value_in_a_row_is_a_filter(world: World, alice: Caller, bob: Caller) -> None:
    (wanted,) = bob.publish(alice, type="a.b", correlation_id=" 50% & <more>", ordering_key="k")
    alice.publish(bob)
    browser = signed_in(world)
    browser.get(f"/events?ordering_key=k&selected={wanted['event_id']}")
    links = [a.attributes["href"] for a in browser.page.all("a", **{"class": "filter-link"})]
    assert len(links) == 11
    for link in links:
        assert wanted["event_id"] in list_event_ids(browser, link), link
    for query in (f"sender={bob.id}", f"recipient={alice.id}", "correlation_id=+50%25+%26+<more>"):
        assert list_event_ids(browser, f"/events?{query}") == [wanted["event_id"]], query


def test_scheduled_events_have_their_own_list(world: World, alice: Caller, bob: Caller) -> None:
    later, sooner = (bob.publish(alice, type="t", delay_seconds=s)[0] for s in (900, 600))
    browser = signed_in(world)
    assert list_event_ids(browser, "/events?type=t") == []
    (link,) = (a for a in browser.page.all("a") if a.text == "View scheduled events")
    listed = list_event_ids(browser, link.attributes["href"])
    assert listed == [sooner["event_id"], later["event_id"]]


def test_side_panel_hides_another_tenants_event(world: World, alice: Caller, bob: Caller) -> None:
    (event,) = bob.publish(alice, type="secret.type")
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com")
    rival.get(f"/events?selected={event['event_id']}")
    assert "Event not found" in rival.page.text
    assert "secret.type" not in rival.page.text


@pytest.mark.slow
def test_pagination_is_stable_when_events_arrive(world: World, alice: Caller, bob: Caller) -> None:
    ids = [bob.publish(who)[0]["event_id"] for _ in range(15) for who in (alice, bob)]
    browser = signed_in(world)
    seen = list_event_ids(browser, "/events?since=24h")
    bob.publish(alice)
    world.pass_time(30)
    seen += list_event_ids(browser, browser.page.one("a", rel="next").attributes["href"])
    assert seen == ids[::-1]
    assert browser.page.all("a", rel="next") == []
    assert browser.get("/events?page=forged").status_code == 404


def test_page_reports_when_scan_limit_is_reached(
    world: World, alice: Caller, bob: Caller, monkeypatch
) -> None:
    monkeypatch.setattr(search_steps, "SCAN_LIMIT", 2)
    (wanted,) = bob.publish(alice, type="a")
    for _ in range(3):
        bob.publish(alice, type="b")
    browser = signed_in(world)
    assert list_event_ids(browser, "/events?type=a&recipient=alice") == []
    assert list_event_ids(browser, "/events?type=a") == []
    assert "Searched 2 events, back to" in browser.page.text
    assert browser.page.one("nav", id="states").all("b")[0].text.endswith("+")
    assert "is a minimum" in browser.page.text
    (more,) = [a for a in browser.page.all("a") if a.text == "Search older events"]
    assert list_event_ids(browser, more.attributes["href"]) == [wanted["event_id"]]


@pytest.mark.slow
def test_list_excludes_other_tenants(world: World, alice: Caller, bob: Caller) -> None:
    bob.publish(alice)
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    mine = signed_in(world)
    for _ in range(26):
        bob.publish(alice)
    list_event_ids(mine)
    token = mine.page.one("a", rel="next").attributes["href"]
    assert list_event_ids(rival) == list_event_ids(rival, "/events?recipient=alice") == []
    assert rival.get(token).status_code == 404
