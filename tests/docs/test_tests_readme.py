"""Compare tests/README.md with the tests, fixtures and folders that it describes."""

from __future__ import annotations

import re

from tests.support.paths import ROOT

TESTS = ROOT / "tests"
README = (TESTS / "README.md").read_text()


def test_examples_are_complete_copies_of_real_tests() -> None:
    examples = re.findall(r"\]\((\S+\.py)\):\n\n```python[^\n]*\n(.*?)```", README, re.DOTALL)
    assert len(examples) == README.count("```python") > 0
    for path, code in examples:
        assert f"\n{code}\n\n" in (TESTS / path).read_text() + "\n\n", path


def test_listed_fixtures_exist() -> None:
    cells = re.findall(r"^\| (.*?) \|", README.partition("## Shared fixtures")[2], re.MULTILINE)
    listed = set(re.findall(r"`(\w+)`", " ".join(cells)))
    defined = re.findall(r"@pytest.fixture.*\ndef (\w+)", (TESTS / "conftest.py").read_text())
    assert listed
    assert listed <= set(defined)


def test_every_test_folder_is_listed() -> None:
    folders = {path.parent.name for path in TESTS.glob("*/__init__.py")}
    assert set(re.findall(r"`tests/(\w+)/`", README)) == folders
