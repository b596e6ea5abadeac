"""Check that the design map names real source files, tests and endpoints."""

from __future__ import annotations

import re

from tests.support.paths import ROOT

TEXT = (ROOT / "docs/explanation/design-map.md").read_text()


def test_every_requirement_links_to_a_source_file_and_a_test() -> None:
    rows = re.findall(r"^\| (?!Requirement \|).*", TEXT, re.MULTILINE)
    assert rows
    for row in rows:
        paths = re.findall(r"\[`(\S+)`\]\(\.\./\.\./\1\)", row)
        assert len(paths) == 2, row
        source, test = (ROOT / path for path in paths)
        assert source.is_file(), row
        assert re.search(r"^(async )?def test_", test.read_text(), re.MULTILINE), row


def test_six_endpoints_are_defined_in_their_source_files() -> None:
    endpoints = re.findall(r"\| `(?:GET|POST) ([^`?]+)\S* \| \[`(\S+)`\]", TEXT)
    assert len(endpoints) == 6
    for path, source in endpoints:
        rule = path.format(event_id="<event_id>")
        assert f'"{rule}"' in (ROOT / source).read_text(), path
