"""Test the tables behind the charts."""

from __future__ import annotations

import pytest

from restante.reporting.stats.series import RANGES
from tests.blueprints.console.support.browser import Browser, signed_in
from tests.blueprints.support.events import quarantine_events
from tests.support.jobs import make_job
from tests.support.world import Caller, World


def sample(world: World, after_seconds: float = 0) -> None:
    world.pass_time(after_seconds)
    make_job("history", world.state.database, counters=world.state.counters).run_once()
    make_job("sample", world.state.database).run_once()


def complete(agent: Caller, count: int) -> None:
    for event in agent.claim(limit=count):
        body = {"claim_generation": event["claim_generation"]}
        assert agent.post(f"A/inbox/{event['event_id']}/ack", body).status_code == 200


def read_legend(browser: Browser, chart: str) -> list[str]:
    return [button.text for button in browser.page.one("div", id=f"{chart}-data").all("button")]


def read_column(browser: Browser, chart: str, column: int) -> list[str]:
    rows = browser.page.one("div", id=f"{chart}-data").one("tbody").all("tr")
    return [row.all("td")[column].text for row in rows]


def read_values(browser: Browser, chart: str, column: int) -> list[int]:
    """Leave out the steps without a sample, because a step can end at any moment of a test."""
    return [int(text) for text in read_column(browser, chart, column) if text != "\N{EN DASH}"]


def test_legend_has_no_sample_that_could_contradict_the_tiles(
    world: World, alice: Caller, bob: Caller
) -> None:
    alice.publish(bob)
    sample(world, after_seconds=5)
    world.pass_time(60)
    alice.publish(bob)
    complete(bob, 1)
    make_job("history", world.state.database, counters=world.state.counters).run_once()
    browser = signed_in(world)
    browser.get("/overview?range=1h")
    assert read_legend(browser, "depth") == ["Pending"]


@pytest.mark.slow
def test_charts_show_what_happened_in_every_range(world: World, alice: Caller, bob: Caller) -> None:
    quarantine_events(bob, alice, "x")
    for _ in range(5):
        alice.publish(bob)
    complete(bob, 2)
    sample(world)
    browser = signed_in(world)
    for path in ("/overview", f"/inboxes/{bob.id}/metrics"):
        for name in RANGES:
            browser.get(f"{path}?range={name}&project=main")
            assert [read_values(browser, "depth", n) for n in range(2)] == [[3], [1]]
            assert read_legend(browser, "depth") == ["Pending", "Quarantined"]
            assert read_legend(browser, "throughput") == ["Arrived 6", "Completed 2"]
            assert read_legend(browser, "failures") == ["Failed attempts 1", "Quarantined 1"]
            assert sum(read_values(browser, "throughput", 0)) == 6
    for path in (f"/inboxes/{alice.id}/metrics", "/overview?project=other"):
        browser.get(path)
        assert read_legend(browser, "throughput") == [], "A chart without data is not drawn."


def test_chart_has_no_point_before_the_first_agent(
    world: World, alice: Caller, bob: Caller
) -> None:
    browser = signed_in(world)
    browser.get(f"/inboxes/{bob.id}")
    assert "No history yet" in browser.page.one("section", id="chart-depth").text
    alice.publish(bob)
    sample(world)
    for path in ("/overview", f"/inboxes/{bob.id}"):
        for name in RANGES:
            browser.get(f"{path}?range={name}")
            assert read_values(browser, "depth", 0) == [1]
            assert len(read_column(browser, "depth", 0)) <= 2  # A step may have just ended.


@pytest.mark.parametrize("query", ["range=2h", "project=unknown", "project=%00", "range=%ED%A0%80"])
def test_unknown_range_or_project_is_an_error(world: World, bob: Caller, query: str) -> None:
    browser = signed_in(world)
    for path in ("/overview", f"/inboxes/{bob.id}/metrics"):
        assert browser.get(f"{path}?{query}").status_code in (400, 422)


def test_chart_without_values_says_so(world: World, alice: Caller, bob: Caller) -> None:
    alice.publish(bob)
    sample(world)
    browser = signed_in(world)
    browser.get("/overview")
    assert read_legend(browser, "throughput") == ["Arrived 1"]
    for name, text in (("failures", "No failures"), ("latency", "No completions")):
        assert browser.page.one("div", id=f"{name}-data").text == f"{text} in this time range."
