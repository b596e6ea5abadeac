"""Test the overview's alerts, figures and charts."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from sqlalchemy import update

from restante.models.accounts import Client
from restante.models.members import Role
from restante.reporting.inboxes.backlogs import LONG_WAIT
from tests.blueprints.console.support.browser import Browser, signed_in, visit
from tests.blueprints.console.support.pages import alert_titles, figures
from tests.blueprints.support.events import quarantine_events
from tests.support.jobs import make_job
from tests.support.world import Caller, World, verbs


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
    assert "No history yet" in browser.page.one("section", id="chart-depth").text


def test_alerts_are_ordered_by_severity_with_working_links(
    world: World, alice: Caller, bob: Caller
) -> None:
    quarantine_events(alice, bob, "x", "x", "another")
    for _ in range(2):
        bob.publish(alice)
    alice.publish(bob)
    world.pass_time(LONG_WAIT.total_seconds())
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
        "Retrying": "0",
        "Latency (p50)": "\u2013",
    }
    links = [a.attributes["href"] for a in browser.page.all("a", **{"class": "button"})]
    for link in links:
        assert browser.get(link).status_code == 200, link
    browser.get(f"/inboxes/{bob.id}/settings")
    browser.send(f"/inboxes/{bob.id}/disable")
    browser.get("/overview")
    assert "bob may not claim its pending events" in alert_titles(browser)


def alert_link(browser: Browser, begins: str) -> str:
    """Return the action link of the alert whose title starts with `begins`."""
    (item,) = [
        line
        for line in browser.page.one("ol", **{"class": "alerts"}).all("li")
        if line.one("strong").text.startswith(begins)
    ]
    return item.all("a")[-1].attributes["href"]


def test_almost_full_inbox_raises_an_alert(world: World, alice: Caller, bob: Caller) -> None:
    limit = update(Client).where(Client.name == "bob").values(max_pending=120)
    world.state.database.run(lambda s: s.execute(limit))
    body = {"recipients": [bob.id], "project": "main", "type": "note", "payload": {}}
    assert alice.post("events", {"events": [body] * 102}).status_code == 201
    browser = signed_in(world)
    browser.get("/overview")
    assert alert_titles(browser) == ["bob is almost full"]
    assert "102 of 120" in browser.page.one("ol", **{"class": "alerts"}).text
    assert alert_link(browser, "bob is almost") == f"/inboxes/{bob.id}"


def test_grouped_alert_links_to_a_filtered_sorted_list(
    world: World, alice: Caller, bob: Caller
) -> None:
    world.agent("acme", "carol", verbs("main"))
    alice.publish(bob)
    for _ in range(2):
        bob.publish(alice)
    make_job("sample", world.state.database).run_once()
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


def test_overview_excludes_other_tenants(world: World, alice: Caller, bob: Caller) -> None:
    quarantine_events(alice, bob, "x")
    bob.publish(alice)
    world.tenant("rival", "main")
    rival = signed_in(world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    rival.get("/overview")
    assert alert_titles(rival) == []
    assert "alice" not in rival.page.text
    assert figures(rival)["Quarantined"] == "0"


def test_minor_causes_share_one_alert(world: World, alice: Caller, bob: Caller) -> None:
    quarantine_events(alice, bob, *["x"] * 11, "y", "z")
    browser = signed_in(world)
    browser.get("/overview")
    assert alert_titles(browser) == [
        "11 events quarantined: x",
        "2 more events quarantined by 2 other causes",
    ]


def test_coming_expiry_is_shown_for_an_event_that_has_waited_a_day(
    world: World, alice: Caller, bob: Caller
) -> None:
    alice.publish(bob, expires_in_seconds=25 * 3_600)
    bob.publish(alice, expires_in_seconds=24 * 3_600 + 1_800)
    world.pass_time(23.9 * 3_600)
    assert "expires in" not in visit(world, "/overview").page.text
    world.pass_time(0.2 * 3_600 + 30)
    alerts = visit(world, "/overview").page.one("section", id="alerts").text
    assert "An event expires in 53 min" in alerts
    assert "An event expires in 23 min" in alerts


def test_figures_follow_the_project_filter_and_link_to_lists(
    world: World, alice: Caller, bob: Caller
) -> None:
    alice.publish(bob)
    make_job("sample", world.state.database).run_once()
    browser = signed_in(world)
    browser.get("/overview?project=other")
    assert figures(browser)["Pending"] == "0"
    browser.get("/overview?project=main")
    assert figures(browser)["Pending"] == "1"
    links = [a.attributes["href"] for a in browser.page.one("dl", id="stats").all("a")]
    assert len(links) == 6
    for link in links:
        assert "project=main" in link
        assert browser.get(link).status_code == 200, link


def test_truncated_alert_list_shows_each_kind_and_links_to_all(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("blueprints.console.overview.MAX_ALERTS", 2)
    quarantine_events(alice, bob, "x", "y")
    bob.publish(alice)
    world.pass_time(LONG_WAIT.total_seconds())
    browser = signed_in(world)
    browser.get("/overview?range=6h")
    cause, offline = alert_titles(browser)
    assert offline == "alice is offline and has pending events"
    (more,) = [item for item in browser.page.all("a") if "needs=all" in item.attributes["href"]]
    assert (more.text, "range=6h" in more.attributes["href"]) == ("Show all 3", True)
    browser.get(more.attributes["href"])
    first, second, third = alert_titles(browser)
    assert (first, "quarantined" in second, third) == (cause, True, offline)
    (back,) = [item for item in browser.page.all("a") if item.text == "Show fewer"]
    assert back.attributes["href"] == "/overview?range=6h"


def test_overview_runs_no_duplicate_count_queries(
    world: World, alice: Caller, bob: Caller, record_statements: Callable[[], Any]
) -> None:
    quarantine_events(alice, bob, "x")
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    with record_statements() as statements:
        browser.get("/overview")
    counts = [item for item in statements if "count(" in item and "callback_status" not in item]
    actual = {
        table: sum(f"FROM {table} " in item for item in counts)
        for table in ("restante_assignment", "restante_callback")
    }
    assert actual == {"restante_assignment": 1, "restante_callback": 1}
    failures = [item for item in statements if "FROM restante_event_failure" in item]
    assert 0 < len(failures) == len(set(failures))


@pytest.mark.parametrize(
    "errors",
    [["disk full"], ["OSError: disk full", "OSError: no such file"], ["disk full, " + "x" * 70]],
)
def test_alert_prints_an_error_once(
    world: World, alice: Caller, bob: Caller, errors: list[str]
) -> None:
    quarantine_events(alice, bob, *errors)
    browser = signed_in(world)
    browser.get("/overview")
    assert browser.page.one("section", id="alerts").text.count("disk full") == 1
