"""Compare the tiles and charts with the events themselves, for waits from milliseconds to days."""

from __future__ import annotations

import math
import re
from collections import Counter
from datetime import datetime, timedelta
from itertools import cycle, pairwise, product
from types import SimpleNamespace

import pytest

from blueprints.console.common.filters import latency_range
from restante import ids
from restante.reporting.stats.counters import LATENCY_BUCKETS_MS
from restante.reporting.stats.series import RANGES
from restante.storage.clock import process_now, to_unix_time
from tests.blueprints.console.support.browser import Browser, signed_in, visit
from tests.blueprints.console.support.event_log import EventLog
from tests.blueprints.console.support.pages import figures
from tests.support.world import Caller, World, verbs

MINUTE, HOUR, DAY = 60, 3_600, 86_400
UNITS = {"ms": 0.001, "s": 1, "min": MINUTE, "h": HOUR, "d": DAY}
WAITS = (
    *(20 * DAY, 4 * DAY, 2 * DAY, 20 * HOUR, 5 * HOUR, 2 * HOUR, 30 * MINUTE, 10 * MINUTE),
    *(3 * MINUTE, 45, 20, 5, 2, 0.5, 0.2, 0.05, 0.02, 0.001),
)
"""One wait for each latency bucket, and a second one for the bucket without an upper bound."""
STATUSES = ("Pending", "In progress", "Scheduled", "Quarantined")
COUNTS = {
    "throughput": ("Arrived", "Completed"),
    "failures": ("Failed attempts", "Expired leases", "Quarantined", "Expired events"),
}
DASH = "\N{EN DASH}"


@pytest.fixture
def log(world: World, stopped_clock: None, monkeypatch: pytest.MonkeyPatch) -> EventLog:
    """Return an empty log. An event's ID holds its creation time, so IDs follow the test's clock."""

    def read_clock() -> int:
        now = datetime.fromisoformat(process_now()) + world.state.database.clock_offset
        return int(to_unix_time(now) * 1e9)

    monkeypatch.setattr(ids, "time", SimpleNamespace(time_ns=read_clock))
    monkeypatch.setattr(ids, "_generator", type(ids._generator)())
    scopes = ["tenant:events:publish", "tenant:quarantine:write"]
    log = EventLog(world, world.service("acme", "publisher", scopes))
    # Start in the middle of a minute, so that no action spans two steps of a chart.
    world.pass_time(2 * DAY + 27 - to_unix_time(log.now) % DAY)
    return log


def create_agent(world: World, name: str) -> Caller:
    return world.agent("acme", name, [*verbs("main"), *verbs("other")])


def parse_range(text: str) -> tuple[float, float]:
    """Return the ends of a range such as `16-50 min` or `Over 3.4 d`, in seconds."""
    if match := re.fullmatch(r"Over ([\d.]+) (\w+)", text):
        return float(match[1]) * UNITS[match[2]], math.inf
    match = re.fullmatch(rf"([\d.]+){DASH}([\d.]+) (\w+)", text)
    assert match, f"{text} is not a range."
    return float(match[1]) * UNITS[match[3]], float(match[2]) * UNITS[match[3]]


def assert_percentile(text: str, latencies: list[float], percent: int) -> None:
    if not latencies:
        assert text == DASH
        return
    low, high = parse_range(text)
    assert low <= latencies[math.ceil(len(latencies) * percent / 100) - 1] <= high


def read_captions(browser: Browser) -> dict[str, str]:
    tiles = browser.page.one("dl", id="stats").all("div")
    return {tile.one("dt").text: tile.all("dd")[1].text for tile in tiles}


def read_chart(browser: Browser, name: str) -> tuple[list[dict[str, str]], dict[str, str]]:
    """Return a chart's rows, oldest first, and its legend. Both map a series to its text."""
    chart = browser.page.one("div", id=f"{name}-data")
    legend = {
        button.one("span").text: "".join(value.text for value in button.all("b"))
        for button in chart.all("button")
    }
    rows = [
        dict(zip(legend, (cell.text for cell in row.all("td")), strict=True))
        for row in chart.all("tr")[1:]
    ]
    return rows[::-1], legend


def read_counts(row: dict[str, str]) -> Counter[str]:
    return Counter({label: int(text) for label, text in row.items() if text != DASH})


def select(counts: Counter[str], labels: tuple[str, ...]) -> Counter[str]:
    return Counter({label: counts[label] for label in labels if counts[label]})


def assert_tiles(browser: Browser, log: EventLog) -> None:
    values, captions, now = figures(browser), read_captions(browser), log.now
    statuses = Counter(event.status for event in log.events)
    for status in ("Pending", "In progress", "Quarantined"):
        assert values[status] == str(statuses[status])
    assert captions["Pending"] == f"{statuses['Scheduled']} scheduled"

    if arrivals := [event.available_at for event in log.events if event.status == "Pending"]:
        parts = re.findall(r"([\d.]+) (\w+)", values["Oldest pending"])
        shown = sum(float(number) * UNITS[unit] for number, unit in parts)
        assert shown == pytest.approx((now - min(arrivals)).total_seconds(), rel=0.05, abs=0.01)
    else:
        assert values["Oldest pending"] == DASH

    latencies = log.list_latencies(now - timedelta(hours=1), now)
    assert_percentile(values["Latency (p50)"], latencies, 50)
    period, _, p95 = captions["Latency (p50)"].partition(", p95: ")
    assert period == "Last hour"
    assert_percentile(p95 or DASH, latencies, 95)


def assert_charts(browser: Browser, log: EventLog, range_name: str, *, has_latency: bool) -> None:
    """Check each cell and legend. Every test has an open event, so the depth chart is drawn."""
    step, now = RANGES[range_name].step, log.now
    table = browser.page.one("div", id="depth-data").one("table")
    start = datetime.fromisoformat(table.attributes["data-start"].removesuffix("Z"))
    assert now - RANGES[range_name].length <= start <= now - RANGES[range_name].length + step
    rows, legend = read_chart(browser, "depth")
    steps = [(start + n * step, start + (n + 1) * step) for n in range(len(rows))]
    depths = [select(log.count_statuses(*period), STATUSES) for period in steps]
    assert list(map(read_counts, rows)) == depths
    assert set(legend) == set().union(*depths)

    for name, labels in COUNTS.items():
        rows, legend = read_chart(browser, name)
        totals = select(log.count_activity(start, now), labels)
        assert legend == {label: str(total) for label, total in totals.items()}
        if totals:
            expected = [select(log.count_activity(*period), labels) for period in steps]
            assert list(map(read_counts, rows)) == expected
            since = browser.page.one("div", id=f"{name}-data").one("time").attributes["datetime"]
            assert datetime.fromisoformat(since.removesuffix("Z")) == start

    if has_latency:
        rows, legend = read_chart(browser, "latency")
        assert list(legend) == (["p50", "p95", "p99"] if log.list_latencies(start, now) else [])
        for row, period in zip([legend, *rows], [(start, now), *steps], strict=False):
            for label, text in row.items():
                assert_percentile(text, log.list_latencies(*period), int(label[1:]))


def test_each_latency_range_covers_its_bucket_closely() -> None:
    bounds = [0, *(milliseconds / 1000 for milliseconds in LATENCY_BUCKETS_MS), math.inf]
    for bucket, (lowest, highest) in enumerate(pairwise(bounds)):
        low, high = parse_range(latency_range(bucket))
        assert 0.95 * lowest <= low <= lowest
        assert highest <= high <= 1.05 * highest


@pytest.mark.parametrize("seconds", WAITS)
def test_tiles_are_true_for_any_wait(world: World, log: EventLog, seconds: float) -> None:
    event = log.publish(create_agent(world, "worker"), "main")
    log.wait(seconds)
    assert_tiles(visit(world, "/overview"), log)
    log.complete(event)
    log.sample()
    assert_tiles(visit(world, "/overview"), log)


def test_oldest_pending_event_is_not_rounded_down_by_half(world: World, log: EventLog) -> None:
    log.publish(create_agent(world, "worker"), "main")
    log.wait(47 * HOUR)
    assert_tiles(visit(world, "/overview"), log)


def test_capped_count_of_causes_is_shown_as_a_minimum(
    world: World, log: EventLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("restante.quarantine.causes", "blueprints.console.overview"):
        monkeypatch.setattr(f"{module}.MAX_GROUPS", 2)
    agent, captions = create_agent(world, "worker"), []
    for reason in ("Invalid", "Too large", "Unknown"):
        log.reject(log.publish(agent, "main"), reason)
        captions.append(read_captions(visit(world, "/overview"))["Quarantined"])
    assert captions == ["1 cause", "At least 2 causes", "At least 2 causes"]


def run_failures(log: EventLog, agent: Caller, project: str) -> None:
    """Let a scheduled event fail in every way before it completes, and let another one expire."""
    event = log.publish(agent, project, delay_seconds=6 * MINUTE)
    log.sample()
    log.wait(6 * MINUTE + 0.1)
    log.record(event, "Pending", "Arrived")
    log.fail(event)
    log.sample()
    log.wait(2 * MINUTE)
    log.claim(event, lease_seconds=30)
    log.sample()
    log.wait(MINUTE)
    log.record(event, "Pending", "Failed attempts", "Expired leases")
    log.wait(6 * MINUTE)
    log.reject(event)
    log.sample()
    log.redrive(event)
    log.complete(event)
    expiring = log.publish(agent, project, expires_in_seconds=30)
    log.wait(6 * MINUTE)
    log.record(expiring, "Expired", "Expired events")
    log.sample()


def leave_open_events(log: EventLog, agent: Caller, project: str) -> None:
    log.reject(log.publish(agent, project))
    log.claim(log.publish(agent, project), lease_seconds=600)
    log.publish(agent, project, delay_seconds=DAY)


def test_every_tile_and_chart_agrees_with_the_events(world: World, log: EventLog) -> None:
    agents = [create_agent(world, name) for name in ("first", "second")]
    inboxes = list(product(agents, ("main", "other")))
    run_failures(log, *inboxes[0])  # These events are older than the longest range.
    log.wait(5 * DAY)
    for seconds, (agent, project) in zip(WAITS, cycle(inboxes)):
        if seconds >= 10 * MINUTE:
            run_failures(log, agent, project)
        event = log.publish(agent, project)
        log.sample()
        log.wait(seconds)
        log.complete(event)
        log.sample()
    log.wait(6 * MINUTE)
    for agent, project in inboxes:
        leave_open_events(log, agent, project)
    for agent, project in inboxes[:3]:
        log.publish(agent, project)
        log.wait(MINUTE)
    log.sample()

    browser = signed_in(world)
    for agent, project, name in product((None, *agents), (None, "main", "other"), RANGES):
        path = f"/inboxes/{agent.id}/metrics" if agent else "/overview"
        browser.get(f"{path}?range={name}&project={project or ''}")
        assert_charts(browser, log.narrow(agent, project), name, has_latency=agent is None)
        if agent is None:
            assert_tiles(browser, log.narrow(None, project))
    for agent in agents:
        browser.get(f"/inboxes/{agent.id}")
        links = browser.page.one("nav", id="states").all("a")[1:]
        shown = {a.text.lstrip("0123456789 ").capitalize(): a.one("b").text for a in links}
        assert read_counts(shown) == Counter(e.status for e in log.narrow(agent, None).events)
