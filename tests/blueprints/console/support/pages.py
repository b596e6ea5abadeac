"""Read the links, totals, alerts and figures of console pages."""

from __future__ import annotations

from tests.blueprints.console.support.browser import Browser, visit
from tests.blueprints.console.support.html import without_back
from tests.support.world import World

REDRIVE, DISCARD = "/quarantine/redrive", "/quarantine/discard"


def links(browser: Browser, start: str) -> list[str]:
    """Return the page's link targets that start with the given prefix, without `back`."""
    found = [without_back(a.attributes["href"]) for a in browser.page.all("a")]
    return [href for href in found if href.startswith(start)]


def read_totals(browser: Browser) -> dict[str, str]:
    """Return the totals of a dry run or job, keyed by label."""
    lists = browser.page.all("dl", **{"class": "totals"})
    names, values = ([e for item in lists for e in item.all(tag)] for tag in ("dt", "dd"))
    return {name.text: value.text for name, value in zip(names, values, strict=True)}


def alert_titles(browser: Browser) -> list[str]:
    found = browser.page.all("ol", **{"class": "alerts"})
    return [item.one("strong").text for item in found[0].all("li")] if found else []


def figures(browser: Browser) -> dict[str, str]:
    found = browser.page.one("dl", **{"class": "stats"})
    names = found.all("dt")
    values = [item for item in found.all("dd") if "data-stat" in item.attributes]
    return {name.text: value.text for name, value in zip(names, values, strict=True)}


def list_alerts(world: World) -> list[str]:
    return alert_titles(visit(world, "/overview"))


def row_headings(browser) -> list[str]:
    return [item.text for item in browser.page.all("th", scope="row")]


def row_event_ids(browser: Browser) -> list[str]:
    """Return the IDs of the events that the page lists, in order."""
    urls = [cell.all("a")[0].attributes["href"] for cell in browser.page.all("th", scope="row")]
    return [without_back(url).removeprefix("/events/") for url in urls]
