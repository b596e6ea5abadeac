"""Keep the documentation short enough to read. To add something, cut something else."""

from __future__ import annotations

import re

from tests.support.paths import ROOT


def test_documentation_stays_within_its_limits() -> None:
    pages = [page.read_text() for page in ROOT.glob("docs/**/*.md")]
    page_count = len(pages)
    word_count = sum(len(page.split()) for page in pages)
    readme_lines = len((ROOT / "README.md").read_text().splitlines())
    limitations = (ROOT / "docs/explanation/limitations.md").read_text()
    limitation_count = len(re.findall(r"^ *- ", limitations, re.MULTILINE))

    assert page_count <= 70
    assert readme_lines <= 150
    assert 0 < limitation_count <= 20
    assert word_count <= 68_000
