"""Test the overview's alerts, figures and charts."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from sqlalchemy import update

from restante.permissions.roles import Role
from restante.quarantine.causes import SPIKE_THRESHOLD, SPIKE_WINDOW
from restante.reporting.alerts import GROWTH_PERIOD, MIN_GROWTH
from restante.stats.series import RANGES
from restante.storage.tables.accounts import principal
from restante_server.jobs.schedule import HISTORY_JOB
from restante_server.jobs.stats import SamplerJob
from tests.blueprints.admin.test_quarantine import quarantine_events
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.support.world import Caller, World, verbs


def alert_titles(browser: Browser) -> list[str]:
    found = browser.page.all("ol", **{"class": "alerts"})
    return [item.one("strong").text for item in found[0].all("li")] if found else []


def figures(browser: Browser) -> dict[str, str]:
    found = browser.page.one("dl", **{"class": "stats"})
    names = found.all("dt")
    values = [item for item in found.all("dd") if "data-stat" in item.attributes]
    return {name.text: value.text for name, value in zip(names, values, strict=True)}


def test_quiet_tenant_has_no_alerts(world: World) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get("/overview")
    browser.send("/overview/checklist/dismiss")
    browser.follow()
    assert "No issues" in browser.page.text
    assert alert_titles(browser) == []
    assert figures(browser)["Pending"] == "0"
    marks = [item.one("span") for item in browser.page.one("dl", **{"class": "stats"}).all("dt")]
    assert {item.attributes["class"] for item in marks} == {""}, "zero values have no colour"
    assert "Show table" not in browser.page.text
    assert "(!)" not in browser.page.one("title").text


def test_alerts_are_ordered_by_severity_with_working_links(
    world: World, alice: Caller, bob: Caller
) -> None:
    quarantine_events(alice, bob, "x", "x", "another")
    for _ in range(2):
        bob.publish(alice)
    alice.publish(bob)
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get(f"/inboxes/{bob.id}")
    browser.send(f"/inboxes/{bob.id}/pause")
    browser.get("/overview")
    assert alert_titles(browser) == [
        "2 events quarantined: x",
        "1 event quarantined: another",
        "alice is offline and has pending events",
        "bob is paused but still receives events",
    ]
    assert figures(browser) | {"Oldest pending": ""} == {
        "Pending": "3",
        "Oldest pending": "",
        "In progress": "0",
        "Quarantined": "3",
        "Expired leases": "0",
        "Latency (p50)": "\u2013",
    }
    links = [a.attributes["href"] for a in browser.page.all("a", **{"class": "button"})]
    for link in links:
        assert browser.get(link).status_code == 200, link
    browser.get(f"/inboxes/{bob.id}")
    browser.send(f"/inboxes/{bob.id}/disable")
    browser.get("/overview")
    assert alert_titles(browser)[-1] == "bob is disabled and has pending events"


def alert_link(browser: Browser, begins: str) -> str:
    """Return the action link of the alert whose title starts with `begins`."""
    (item,) = [
        line
        for line in browser.page.one("ol", **{"class": "alerts"}).all("li")
        if line.one("strong").text.startswith(begins)
    ]
    return item.all("a")[-1].attributes["href"]


def test_full_growing_and_abandoned_inboxes_raise_alerts(
    world: World, alice: Caller, bob: Caller
) -> None:
    database = world.state.database
    limit = update(principal).where(principal.c.name == "bob").values(max_pending=MIN_GROWTH + 20)
    database.run(lambda s: s.connection().execute(limit))
    alice.publish(bob)
    bob.claim(limit=1, lease_seconds=30)
    alice.publish(bob)
    world.pass_time(31)
    assert bob.get("A/inbox/stats").json["pending"] == 2
    SamplerJob(database).run_once()
    world.pass_time(GROWTH_PERIOD.total_seconds() + 5)
    assert bob.get("A/inbox/stats").json["claimable"] == 2
    body = {"recipients": [bob.id], "project": "main", "type": "note", "payload": {}}
    assert alice.post("events", {"events": [body] * MIN_GROWTH}).status_code == 201
    SamplerJob(database).run_once()
    browser = signed_in(world)
    browser.get("/overview")
    assert alert_titles(browser) == [
        "bob is almost full",
        "bob is falling behind",
        "1 expired lease has not been reclaimed",
        "bob is offline and has pending events",
    ]
    assert "102 of 120" in browser.page.one("ol", **{"class": "alerts"}).text
    assert (
        alert_link(browser, "bob is almost")
        == alert_link(browser, "bob is falling")
        == f"/inboxes/{bob.id}"
    )
    browser.get(alert_link(browser, "1 expired lease"))
    assert "1/5" in browser.page.text


def test_grouped_alert_links_to_a_filtered_sorted_list(
    world: World, alice: Caller, bob: Caller
) -> None:
    world.agent("acme", "carol", verbs("main"))
    alice.publish(bob)
    for _ in range(2):
        bob.publish(alice)
    SamplerJob(world.state.database).run_once()
    world.pass_time(3_600)
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    for state, begins in (
        ("away_with_mail", "2 offline agents"),
        ("paused", "2 agents are paused"),
    ):
        if state == "paused":
            for agent in (alice, bob):
                browser.get(f"/inboxes/{agent.id}")
                browser.send(f"/inboxes/{agent.id}/pause")
        browser.get("/overview")
        assert alert_link(browser, begins) == f"/inboxes?state={state}&sort=pending"
        browser.get(alert_link(browser, begins))
        found = [item.text for item in browser.page.all("th", scope="row")]
        assert found == ["alice", "bob"]


def test_wu_039_overview_excludes_other_tenants(world: World, alice: Caller, bob: Caller) -> None:
    quarantine_events(alice, bob, "x")
    bob.publish(alice)
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    rival.get("/overview")
    assert alert_titles(rival) == []
    assert "alice" not in rival.page.text
    assert figures(rival)["Quarantined"] == "0"


def test_incident_banner_shows_on_other_pages_until_it_ends(
    world: World, alice: Caller, bob: Caller
) -> None:
    quarantine_events(alice, bob, *["x"] * SPIKE_THRESHOLD)
    browser = signed_in(world, role=Role.TENANT_ADMIN)

    def told(path: str) -> tuple[bool, str]:
        browser.get(path)
        title = browser.page.one("title").text
        return title.startswith("(!)"), browser.page.one("aside", id="incident").text

    burns, line = told("/inboxes")
    assert burns
    assert line.startswith(
        f"{SPIKE_THRESHOLD} events have been quarantined with the same error since "
    )
    assert "still rising. View events" in line
    link = browser.page.one("aside", id="incident").one("a").attributes["href"]
    for path in ("/overview", "/quarantine", link):
        assert told(path) == (True, ""), path  # These pages already show the incident.
    world.pass_time(90)
    assert "rising" not in told("/inboxes")[1]
    world.pass_time(SPIKE_WINDOW.total_seconds())
    assert told("/inboxes") == (False, "")
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com")
    rival.get("/inboxes")
    assert rival.page.one("aside", id="incident").text == ""


@pytest.mark.parametrize("name", RANGES)
def test_history_is_shown_as_charts_and_as_tables(
    world: World, alice: Caller, bob: Caller, name: str
) -> None:
    database = world.state.database
    for seconds in (0, 60):
        world.pass_time(seconds)
        alice.publish(bob)
        (event,) = bob.claim(limit=1)
        settled = {"claim_generation": event["claim_generation"]}
        assert bob.post(f"A/inbox/{event['event_id']}/ack", settled).status_code == 200
        HISTORY_JOB.bind(database, world.state.counters).run_once()
        SamplerJob(database).run_once()
    browser = signed_in(world)
    browser.get(f"/overview?range={name}")
    charts = browser.page.all("figure", role="img")
    assert [item.attributes["aria-label"].split(" over ")[0] for item in charts] == [
        "Arrivals and completions per minute",
        "Delivery latency",
    ]
    assert figures(browser)["Latency (p50)"].endswith(("ms", "s"))
    legends = [item.text for item in browser.page.all("p", **{"class": "legend"})]
    assert [item.startswith("Events per minute, last ") for item in legends] == [True, False]
    assert legends[1].startswith("Latest values")
    browser.get(f"/overview?range={name}&view=table")
    assert not browser.page.all("figure")
    for table in browser.page.all("table"):
        assert len(table.one("tbody").all("tr")) == RANGES[name].length // RANGES[name].step
        assert len(table.all("caption")) == 1


def test_truncated_alert_list_links_to_all_alerts(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("blueprints.console.overview.MAX_ALERTS", 2)
    quarantine_events(alice, bob, "x", "y")
    bob.publish(alice)
    browser = signed_in(world)
    browser.get("/overview?range=6h")
    worst = alert_titles(browser)
    assert len(worst) == 2
    (more,) = [item for item in browser.page.all("a") if "needs=all" in item.attributes["href"]]
    assert (more.text, "range=6h" in more.attributes["href"]) == ("Show all 3", True)
    browser.get(more.attributes["href"])
    assert alert_titles(browser) == [*worst, "alice is offline and has pending events"]
    (back,) = [item for item in browser.page.all("a") if item.text == "Show fewer"]
    assert back.attributes["href"] == "/overview?range=6h"


def test_overview_runs_no_duplicate_count_queries(
    world: World, alice: Caller, bob: Caller, counted: Callable[[], Any]
) -> None:
    quarantine_events(alice, bob, "x")
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    with counted() as statements:
        browser.get("/overview")
    counts = [item for item in statements if "count(" in item and "oldest_cursor" not in item]
    actual = {
        table: sum(f"FROM {table} " in item for item in counts)
        for table in ("restante_assignment", "restante_callback")
    }
    assert actual == {"restante_assignment": 1, "restante_callback": 2}, (
        "one count each for pending and suspended callbacks"
    )
    failures = [item for item in statements if "FROM restante_event_failure" in item]
    assert 0 < len(failures) == len(set(failures))
