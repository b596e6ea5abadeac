"""Check the markup and stylesheet size rules that apply to every console page."""

from __future__ import annotations

import gzip
import re
from functools import cache

from werkzeug.test import TestResponse

from blueprints.public.static_files import GZIP_LEVEL
from tests.blueprints.console.support.html import Element
from tests.support.paths import ROOT

STATIC = ROOT / "static"
LIVE_ROLES = ("alert", "log", "status")
MAX_STYLE_BYTES = 12 * 1024
"""The limit for a page's style sheets, compressed as the server sends them."""


@cache
def transfer_size(url: str) -> int:
    """Return the number of bytes that a browser downloads for a static file."""
    return len(gzip.compress((STATIC / url.removeprefix("/static/")).read_bytes(), GZIP_LEVEL))


def check_markup(page: Element) -> None:
    """Assert one heading, unique IDs, labelled fields, and no inline or external resources."""
    assert len(page.all("h1")) == 1
    assert not page.all("style")
    assert page.one("a", **{"class": "skip"}).attributes["href"] == "#page"
    ids = [item.attributes["id"] for item in page if "id" in item.attributes]
    assert len(set(ids)) == len(ids), sorted(ids)
    named = {label.attributes.get("for") for label in page.all("label")}
    for tag in ("input", "select", "textarea"):
        for item in page.all(tag):
            if item.attributes.get("type") not in ("hidden", "checkbox", "radio"):
                assert item.attributes["id"] in named, item.attributes
    for item in page:
        for name, value in item.attributes.items():
            assert name != "style"
            assert not name.startswith("on"), (item.tag, name)
            if name in ("href", "src", "action", "formaction"):
                assert re.match(r"[/?#](?!/)", value), value
    for script in page.all("script"):
        assert re.fullmatch(r"/static/(js|vendor)/[a-z0-9.-]+\.js", script.attributes["src"])
        assert script.text == ""
    check_live_regions(page)


def check_live_regions(page: Element) -> None:
    """Assert that no live region has a relative time, which a screen reader would keep repeating."""
    for region in page:
        if "aria-live" in region.attributes or region.attributes.get("role") in LIVE_ROLES:
            assert " ago" not in region.text, region.text
            assert not [time for time in region.all("time") if "data-remaining" in time.attributes]


def check_style_size(page: Element) -> None:
    """Assert that the page's style sheets are within the size limit."""
    sheets = [item.attributes["href"] for item in page.all("link", rel="stylesheet")]
    sizes = [transfer_size(href) for href in sheets]
    assert 0 < sum(sizes) <= MAX_STYLE_BYTES, dict(zip(sheets, sizes, strict=True))


def parse_csp(answer: TestResponse) -> dict[str, str]:
    text = answer.headers["Content-Security-Policy"]
    return {rule.split()[0]: rule.partition(" ")[2] for rule in map(str.strip, text.split(";"))}
