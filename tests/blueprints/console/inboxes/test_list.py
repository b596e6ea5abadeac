"""Test the inbox list, an inbox's page, and pausing or disabling an agent."""

from __future__ import annotations

import pytest

from restante.models.members import Role
from tests.blueprints.console.support.browser import actions, signed_in
from tests.blueprints.console.support.pages import row_event_ids, row_headings
from tests.blueprints.support.events import quarantine_events
from tests.support.world import Caller, World, unknown_id, verbs

pytestmark = pytest.mark.quick

ACTIONS = ("pause", "resume", "disable", "enable")


def cells(browser, name: str) -> list[str]:
    """Return the cell texts of the named agent's row."""
    rows = [[c.text for c in row.all("td")] for row in find_rows(browser, name)]
    assert len(rows) == 1
    return rows[0]


def find_rows(browser, name: str) -> list:
    rows = browser.page.all("tr")
    return [row for row in rows if row.all("th", scope="row") and row.all("th")[0].text == name]


def test_list_shows_counts_and_can_be_filtered(world: World, alice: Caller, bob: Caller) -> None:
    quarantine_events(alice, bob, "x")
    for _ in range(3):
        bob.publish(alice)
    alice.claim(limit=1)
    browser = signed_in(world)
    browser.get("/inboxes")
    waiting = cells(browser, "alice")
    assert waiting[0] == cells(browser, "bob")[0] == "Never connected"
    for name, highlighted in (("alice", True), ("bob", False)):  # Only alice has pending events.
        assert bool(find_rows(browser, name)[0].all("span", **{"class": "away"})) is highlighted
    assert [waiting[n].split()[0] for n in (2, 4, 5)] == ["2", "1", "1"]
    assert cells(browser, "bob")[2].endswith("pending")
    browser.get("/inboxes?name=LIC")
    assert (len(find_rows(browser, "alice")), len(find_rows(browser, "bob"))) == (1, 0)
    browser.get("/inboxes?name=zed")
    assert "No agents match these filters" in browser.page.text
    for none in ("?state=disabled", "?name=%25", "?name=_lice"):
        browser.get(f"/inboxes{none}")
        assert find_rows(browser, "alice") == [], none
    assert browser.get("/inboxes?page=forged").status_code == 404
    browser.get("/inboxes?state=nonsense")
    assert (
        "State: This value is not one of the available options"
        in browser.page.one("div", role="alert").text
    )
    assert browser.page.all("th", scope="row") == []
    assert browser.get(f"/inboxes/{alice.id}?status=nonsense").status_code == 422
    for path in ("/callbacks", "/assignments"):
        assert browser.get(f"{path}?state=nonsense").status_code == 422, path
        assert "State: This value is not one of the available options" in browser.page.text


@pytest.mark.slow
def test_inboxes_are_paginated_by_name(world: World) -> None:
    for number in range(30):
        world.agent("acme", f"agent-{number:02}", verbs("main"))
    browser = signed_in(world)
    browser.get("/inboxes?name=agent-")
    first = [item.text for item in browser.page.all("th", scope="row")]
    browser.get(browser.page.one("a", rel="next").attributes["href"])
    rest = [item.text for item in browser.page.all("th", scope="row")]
    assert first + rest == [f"agent-{number:02}" for number in range(30)]


def sort_headers(browser) -> dict[str, tuple[str | None, str]]:
    """Return the sort direction and link of each sortable column, keyed by title."""
    found = browser.page.one("thead").all("th", scope="col")
    return {
        item.all("a")[0].text.strip(" \u2193\u2191"): (
            item.attributes.get("aria-sort"),
            item.all("a")[0].attributes["href"],
        )
        for item in found
        if item.all("a")
    }


@pytest.mark.slow
def test_column_headers_sort_and_reverse_the_list(world: World, alice: Caller, bob: Caller) -> None:
    world.agent("acme", "carol", verbs("main"))
    quarantine_events(bob, alice, "x")
    alice.publish(bob)
    browser = signed_in(world)
    browser.get("/inboxes?state=active")
    assert set(sort_headers(browser)) == {
        *("Agent", "Pending", "Oldest pending", "In progress", "Quarantined", "Status")
    }
    assert sort_headers(browser)["Pending"] == ("descending", "/inboxes?state=active&order=back")
    assert row_headings(browser) == ["bob", "alice", "carol"], "the fullest first"
    browser.get(sort_headers(browser)["Agent"][1])
    assert sort_headers(browser)["Agent"] == (
        "ascending",
        "/inboxes?state=active&sort=name&order=back",
    )
    for title, falls in (
        ("Pending", "descending"),
        ("Oldest pending", "descending"),
        ("Quarantined", "descending"),
        ("Status", "ascending"),  # carol has never been seen.
    ):
        browser.get(sort_headers(browser)[title][1])
        assert {t: how for t, (how, _) in sort_headers(browser).items() if how} == {title: falls}
        assert row_headings(browser)[0] == "bob" or title == "Status"
        assert row_headings(browser)[-1] == "carol"
        assert browser.page.one("summary", id="chip-state").text == "Status Active"
        browser.get(sort_headers(browser)[title][1])
        assert sort_headers(browser)[title][0] != falls, title
        browser.get(sort_headers(browser)[title][1])
        assert sort_headers(browser)[title][0] == falls, title
    assert browser.get("/inboxes?sort=nonsense&order=nonsense").status_code == 200
    assert row_headings(browser) == ["bob", "alice", "carol"]


@pytest.mark.slow
def test_pagination_keeps_the_sort_order(world: World, bob: Caller) -> None:
    agents = [world.agent("acme", f"agent-{n:02}", verbs("main")) for n in range(30)]
    for number, agent in enumerate(agents):
        for _ in range(number % 3):
            bob.publish(agent)
    browser = signed_in(world)
    browser.get("/inboxes?name=agent-&sort=pending")
    assert "25 agents." in browser.page.text
    first = row_headings(browser)
    browser.get(browser.page.one("a", rel="next").attributes["href"])
    lying = [n for turn in (2, 1) for n in range(30) if n % 3 == turn]
    empty = [n for n in range(30) if n % 3 == 0]
    assert first + row_headings(browser) == [f"agent-{n:02}" for n in lying + empty]
    browser.get(next(a.attributes["href"] for a in browser.page.all("a") if a.text == "First page"))
    assert row_headings(browser) == first


def test_inbox_page_filters_events_by_state(world: World, alice: Caller, bob: Caller) -> None:
    (bad,) = quarantine_events(alice, bob, "x")
    (held,) = bob.publish(alice, priority=5)
    alice.claim(limit=1, consumer="laptop-a")
    (waits,) = bob.publish(alice, type="waits")
    (done,) = bob.publish(alice, priority=9)
    (event,) = alice.claim(limit=1)
    alice.post(f"A/inbox/{event['event_id']}/ack", {"claim_generation": event["claim_generation"]})
    (later,) = bob.publish(alice, delay_seconds=600)
    browser = signed_in(world)
    for state, expected in (
        ("", {bad, held["event_id"], waits["event_id"], later["event_id"]}),
        ("pending", {waits["event_id"]}),
        ("claimed", {held["event_id"]}),
        ("quarantined", {bad}),
        ("completed", {done["event_id"]}),
        ("scheduled", {later["event_id"]}),
        ("cancelled", set()),
    ):
        browser.get(f"/inboxes/{alice.id}?status={state}")
        assert set(row_event_ids(browser)) == set(expected), state


@pytest.mark.slow
@pytest.mark.parametrize("state", ["pending", "scheduled"])
def test_inbox_events_are_paginated(world: World, alice: Caller, bob: Caller, state: str) -> None:
    later = {"delay_seconds": 600} if state == "scheduled" else {}
    ids = [bob.publish(alice, priority=n % 3, **later)[0]["event_id"] for n in range(30)]
    browser = signed_in(world)
    browser.get(f"/inboxes/{alice.id}?status={state}")
    seen = []
    while True:
        seen += row_event_ids(browser)
        more = browser.page.all("a", rel="next")
        if not more:
            break
        browser.get(more[0].attributes["href"])
    assert len(seen) == 30
    assert set(seen) == set(ids)


def test_admin_can_pause_resume_disable_and_enable(
    world: World, alice: Caller, bob: Caller
) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    path = f"/inboxes/{alice.id}"
    bob.publish(alice)
    for act, action, expected in (
        ("pause", "agent.pause", "resume the inbox, which is paused"),
        ("resume", "agent.resume", "Pause inbox"),
        ("disable", "agent.disable", "enable the agent, which is disabled"),
        ("enable", "agent.enable", "Pause inbox"),
    ):
        browser.get(f"{path}/settings")
        response = browser.send(f"{path}/{act}")
        place = "/settings#access" if act == "disable" else "#actions"
        assert (response.status_code, response.headers["Location"]) == (303, path + place)
        assert actions(world)[-1] == (action, "done")
        browser.get(path)
        assert expected in browser.page.text, act
    assert len(alice.claim()) == 1


def test_operator_can_pause_and_resume_but_change_nothing_else(world: World, alice: Caller) -> None:
    browser, path = signed_in(world), f"/inboxes/{alice.id}"
    form = {"csrf": browser.token(), "agent": alice.id}
    browser.get(f"{path}/settings")
    assert "Disable" not in browser.page.text
    browser.submit(f"{path}/pause")
    browser.submit(f"{path}/resume")
    for act in ("pause", "resume"):
        assert browser.post(f"/inboxes/{act}", form).status_code == 303
    for act in ("disable", "enable", "remove", "settings", "a2a/on"):
        assert browser.post(f"{path}/{act}", form).status_code == 403, act
    changes = [a for a, _ in actions(world) if a.startswith("agent.") and a != "agent.create"]
    assert changes == ["agent.pause", "agent.resume"] * 2


@pytest.mark.slow
def test_inboxes_of_other_tenants_return_404(world: World, alice: Caller) -> None:
    world.tenant("rival", "main")
    service = world.service("acme", "ci", ["tenant:events:publish"])
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    form = {"csrf": rival.token()}
    for named_id in (alice.id, unknown_id("agt"), service.id, "x"):
        assert rival.get(f"/inboxes/{named_id}").status_code == 404
        assert rival.heading == "Page not found"
        for act in ACTIONS:
            assert rival.post(f"/inboxes/{named_id}/{act}", form).status_code == 404
    rival.get("/inboxes")
    assert "alice" not in rival.page.text
    assert world.agent("rival", "alice", verbs("main")).id != alice.id
