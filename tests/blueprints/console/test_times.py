"""Test that timestamps on pages follow the UTC/local switch or are relative."""

from __future__ import annotations

import re

from tests.support.paths import ROOT

CONSOLE = ROOT / "templates" / "console"
BARE = "extends 'console/layout/standalone.html'"
"""Pages without the switch: all their times are UTC."""
_TIME = re.compile(r"<time([^>]*(?:\{\{.*?\}\}[^>]*)*)>(.*?)</time>", re.DOTALL)


def test_every_timestamp_follows_the_time_zone_switch() -> None:
    """Otherwise a page could show the same moment in two time zones."""
    left = []
    for path in CONSOLE.rglob("*.html"):
        text = path.read_text()
        if BARE in text:
            continue
        for time in _TIME.finditer(text):
            relative = "| duration" in time[2] or "| age" in time[2] or time[2] == ""
            if not relative and " data-format" not in time[1]:
                left.append((path.name, time[0]))
        outside = _TIME.sub("", text)
        left += [(path.name, found) for found in re.findall(r"\w+\.strftime\([^)]*\)", outside)]
        left += [(path.name, found) for found in re.findall(r"\}\} UTC", outside)]
    assert left == []
