"""Test the search box."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from restante.storage import search_steps
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.console.support.pages import row_event_ids
from tests.blueprints.console.support.resources import seed_resources
from tests.blueprints.support.events import quarantine_events
from tests.support.world import Caller, World, verbs


def search(browser: Browser, text: str) -> dict[str, list[str]]:
    """Return the texts of the results by the title of their group."""
    assert browser.get("/search", query_string={"q": text}).status_code == 200
    groups = browser.page.one("main").all("section")
    return {group.one("h2").text: [item.text for item in group.all("div")] for group in groups}


def test_search_finds_parts_of_names_and_event_fields(
    world: World, alice: Caller, bob: Caller
) -> None:
    world.agent("acme", "Übernight-batch", verbs("main"))
    quarantine_events(alice, bob, "E_SCHEMA: no currency")
    bob.publish(alice, type="invoice.reconcile", correlation_id="Order-77", ordering_key="acct/9")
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
    member = signed_in(world, email="operator@example.com")
    assert search(member, ids["member_id"]) == search(member, "anna@") == {}
    assert search(admin, "anna@") == {"Members": ["anna@example.com"]}


def test_suggestions_are_escaped_options(world: World, alice: Caller, bob: Caller) -> None:
    bob.publish(alice, type="<b>urgent</b>")
    browser = signed_in(world)
    browser.get("/search/suggestions?q=urg", headers={"HX-Request": "true"})
    options = [option.text for option in browser.page.all("a", role="option")]
    assert options == ["<b>urgent</b>", "Show all results"]


def filter_events(browser: Browser, path: str) -> list[str]:
    assert browser.get(path).status_code == 200
    return row_event_ids(browser)


def find_older_url(browser: Browser) -> str:
    (link,) = (a for a in browser.page.all("a") if a.text == "Search older events")
    return link.attributes["href"]


def test_search_says_how_far_it_looked_and_continues(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search_steps, "SCAN_LIMIT", 2)
    (event,) = bob.publish(alice, correlation_id="checkout-7707-eu")
    for _ in range(2):
        bob.publish(alice)
    browser = signed_in(world)
    assert search(browser, "7707") == {}
    assert "Searched 2 events, back to" in browser.page.text
    browser.get(find_older_url(browser))
    assert browser.page.one("main").one("li").text == "checkout-7707-eu"
    assert "Search older events" not in browser.page.text
    assert search(browser, "checkout-7707-eu") == {"Conversations": ["checkout-7707-eu"]}
    assert filter_events(browser, "/events?correlation_id=checkout-7707-eu") == [event["event_id"]]
    assert filter_events(browser, "/events?correlation_id=7707") == []
    assert "Search for similar values" in browser.page.text
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="rival@example.com")
    assert search(rival, "checkout-7707-eu") == search(rival, "bo") == {}


def test_search_finds_titles_unless_they_are_hidden(
    world: World, admin: Browser, alice: Caller
) -> None:
    (event,) = alice.publish(alice, title="Slow <login> page")
    alice.publish(alice, title="Check the login later", delay_seconds=60)
    operator = signed_in(world, email="operator@example.com")
    found = {"Event titles": ["Slow <login> page", "Check the login later"]}
    assert search(operator, "LOGIN") == found
    link = operator.page.one("a", href=f"/events/{event['event_id']}")
    assert link.text.endswith(f"#1 note · {event['event_id']}")
    admin.get("/settings")
    admin.send("/settings", redacted_paths="/iban")
    assert (search(admin, "login"), search(operator, "login")) == (found, {})
    world.tenant("rival", "main")
    assert search(signed_in(world, tenant="rival", email="rival@example.com"), "login") == {}
