"""Keep the README and the list of limitations short enough to read."""

from __future__ import annotations

import re

from tests.support.paths import ROOT


def test_readme_and_limitations_stay_short() -> None:
    readme_lines = len((ROOT / "README.md").read_text().splitlines())
    limitations = (ROOT / "docs/explanation/limitations.md").read_text()
    limitation_count = len(re.findall(r"^ *- ", limitations, re.MULTILINE))

    assert readme_lines <= 150
    assert 0 < limitation_count <= 20
