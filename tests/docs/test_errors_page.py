"""Check docs/reference/errors.md against the API's problem types."""

from __future__ import annotations

import re

from blueprints.api_common.problems import PROBLEM_TYPES
from tests.support.paths import ROOT


def test_errors_page_lists_each_problem_type_once_with_its_status() -> None:
    page = (ROOT / "docs/reference/errors.md").read_text()
    rows = re.findall(r"^\| `([a-z-]+)` \| (\d{3}) \|", page, re.MULTILINE)
    expected = {(problem.slug, str(problem.status)) for problem in PROBLEM_TYPES.values()}
    assert sorted(rows) == sorted(expected)
