"""Test the search box."""

from __future__ import annotations

import pytest

from restante.permissions.roles import Role
from restante.reporting import key_scan
from tests.blueprints.admin.test_quarantine import quarantine_events
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.resources import seed_resources
from tests.blueprints.support.world import Caller, World, verbs
from tests.support.jobs import make_job


def search(browser: Browser, text: str) -> dict[str, list[str]]:
    """Return the texts of the results by the title of their group."""
    assert browser.get("/search", query_string={"q": text}).status_code == 200
    groups = browser.page.one("main").all("section")
    return {group.one("h2").text: [item.text for item in group.all("li")] for group in groups}


@pytest.mark.parametrize("is_indexed", [False, True])
def test_search_finds_parts_of_names_and_event_fields(
    world: World, alice: Caller, bob: Caller, *, is_indexed: bool
) -> None:
    world.agent("acme", "Übernight-batch", verbs("main"))
    quarantine_events(alice, bob, "E_SCHEMA: no currency")
    bob.publish(alice, type="invoice.reconcile", correlation_id="Order-77", ordering_key="acct/9")
    if is_indexed:
        make_job("search_index", world.state.database).run_once()
    browser = signed_in(world)
    for text, expected in (
        ("üBERnight", {"Agents": ["Übernight-batch"]}),
        ("RECON", {"Event types": ["invoice.reconcile"]}),
        ("order-7", {"Conversations": ["Order-77"]}),
        ("DER-7", {"Conversations": ["Order-77"]}),
        ("t/9", {"Ordering keys": ["acct/9"]}),
        ("acct", {"Ordering keys": ["acct/9"]}),
        ("bo", {"Agents": ["bob"], "Events by sender": ["bob"]}),
        ("othe", {"Projects": ["other"]}),
        ("e_schema", {"Errors": ["E_SCHEMA no currency"]}),
        ("CURRENCY", {"Errors": ["E_SCHEMA no currency"]}),
    ):
        assert search(browser, text) == expected, text
        for link in [item.one("a") for item in browser.page.one("main").all("li")]:
            assert browser.get(link.attributes["href"]).status_code == 200, text
    for text in ("%", "a_i", "\0", "\\", "x" * 3_000):
        assert search(browser, text) == {}, text
        assert browser.heading.startswith("No results for")
    assert browser.get("/search?q=bob").headers["Location"] == f"/inboxes/{bob.id}"


@pytest.mark.slow
def test_every_id_leads_to_a_page_of_its_own_tenant_only(world: World) -> None:
    _, ids = seed_resources(world, "acme", "anna", slug="main")
    world.tenant("rival", "main")
    admin = signed_in(world, role=Role.TENANT_ADMIN, email="admin@example.com")
    rival = signed_in(world, tenant="rival", role=Role.TENANT_ADMIN, email="rival@example.com")
    public_ids = [value for value in ids.values() if value[-33:-32] == "_"]
    assert len(public_ids) >= 15
    for public_id in public_ids:
        response = admin.get("/search", query_string={"q": f" {public_id.upper()} "})
        assert response.status_code == 303, public_id
        assert admin.follow().status_code == 200, public_id
        assert search(rival, public_id) == {}, public_id
    path = f"/events/{ids['event_id']}"
    digits = ids["event_id"][4:]
    for text in (f"https://restante.example{path}?x=1", digits, digits[:16], f"evt_ {digits}"):
        assert admin.get("/search", query_string={"q": text}).headers["Location"] == path, text
        assert search(rival, text) == {}, text
    operator = signed_in(world, email="operator@example.com")
    assert search(operator, ids["operator_id"]) == search(operator, "anna@") == {}
    assert search(admin, "anna@") == {"Members": ["anna@example.com"]}


def test_suggestions_are_escaped_options(world: World, alice: Caller, bob: Caller) -> None:
    bob.publish(alice, type="<b>urgent</b>")
    browser = signed_in(world)
    browser.get("/search/suggestions?q=urg", headers={"HX-Request": "true"})
    options = [option.text for option in browser.page.all("a", role="option")]
    assert options == ["<b>urgent</b>", "Show all results"]


def filter_events(browser: Browser, path: str) -> list[str]:
    assert browser.get(path).status_code == 200
    return [cell.one("a").attributes["href"][8:] for cell in browser.page.all("th", scope="row")]


def find_older_url(browser: Browser) -> str:
    (link,) = (a for a in browser.page.all("a") if a.text == "Search older events")
    return link.attributes["href"]


@pytest.mark.slow
@pytest.mark.parametrize("is_indexed", [False, True])
def test_event_filter_matches_part_of_a_key_unless_it_is_a_whole_key(
    world: World, alice: Caller, bob: Caller, *, is_indexed: bool
) -> None:
    (long,) = bob.publish(alice, correlation_id="Über-7707-eu", ordering_key="ü" * 70 + "end")
    (short,) = bob.publish(alice, correlation_id="7707-eu")
    bob.publish(alice, type="7707")
    (later,) = bob.publish(alice, correlation_id="a-7707", delay_seconds=600)
    if is_indexed:
        make_job("search_index", world.state.database).run_once()
    browser = signed_in(world)
    for query, expected in (
        ("correlation_id=7707-eu", [short]),
        ("correlation_id=7707&state=scheduled", [later]),
        ("correlation_id=7707&state=pending&inbox=alice", [short, long]),
        ("correlation_id=null", []),
        ("correlation_id=%25%00", []),
        ("correlation_id=üBER", [long]),
        ("ordering_key=END", [long]),
    ):
        assert filter_events(browser, f"/events?{query}") == [e["event_id"] for e in expected], (
            query
        )
    assert 'whose ordering key contains "END"' in browser.page.text
    assert "Cancel all" not in browser.page.text
    assert list(search(browser, "üend")) == ["Ordering keys"]
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="rival@example.com")
    assert search(rival, "707") == {}
    assert filter_events(rival, f"/events?correlation_id=707&inbox={alice.id}") == []


def test_key_scan_says_how_far_it_looked_and_continues(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key_scan, "FIRST_STEP", 2)
    (event,) = bob.publish(alice, correlation_id="checkout-7707-eu")
    for _ in range(2):
        bob.publish(alice)
    make_job("search_index", world.state.database).run_once()
    browser = signed_in(world)
    assert search(browser, "7707") == {}
    assert "of 2 events, back to" in browser.page.text
    browser.get(find_older_url(browser))
    assert browser.page.one("main").one("li").text == "checkout-7707-eu"
    assert "Search older events" not in browser.page.text
    assert filter_events(browser, "/events?correlation_id=7707") == []
    assert "Searched 2 events, back to" in browser.page.text
    assert filter_events(browser, find_older_url(browser)) == [event["event_id"]]
    assert filter_events(browser, "/events?correlation_id=checkout-77") == [event["event_id"]]
