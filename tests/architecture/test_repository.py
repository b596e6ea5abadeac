"""Rules for the whole repository: no local paths, no sleeping tests and no silent skips."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.architecture.check_test_imports import list_test_imports
from tests.architecture.sources import calls, files, name, tree

TEXT = tuple(
    path
    for suffix in (
        ".py",
        ".md",
        ".toml",
        ".lock",
        ".html",
        ".css",
        ".js",
        ".sh",
        ".yml",
        ".json",
        "",
    )
    for path in files(suffix)
    if suffix or path.name in ("Makefile", "run", "LICENSE", ".gitignore")
)


def test_no_file_contains_a_local_path() -> None:
    somewhere = re.compile(r"(?<![\w.:/-])/(?:home|root|Users|work|tmp)/[A-Za-z0-9_.-]+")
    wrong = [
        f"{name(path)}:{number} {match[0]}"
        for path in TEXT
        for number, line in enumerate(path.read_text(errors="replace").splitlines(), 1)
        if (match := somewhere.search(line))
    ]
    assert not wrong


def test_tests_do_not_sleep() -> None:
    """Tests wait for a condition with `wait_until`. Only programs that simulate an agent may sleep."""
    waiting = "tests/support/waiting.py"
    wrong = [
        f"{name(path)}:{line} {called}"
        for path in files(".py", "tests")
        if path.name.startswith(("test_", "conftest")) or "/support/" in name(path)
        if name(path) != waiting and "sleep" in path.read_text()
        for called, line in calls(tree(path))
        if called in ("time.sleep", "sleep", "gevent.sleep", "asyncio.sleep")
    ]
    assert not wrong


def test_every_skip_gives_a_reason() -> None:
    wrong = []
    for path in files(".py", "tests"):
        text = path.read_text()
        if "mark.skip" not in text and "mark.xfail" not in text:
            continue
        wrong += [
            f"{name(path)}:{line} {called}"
            for called, line in calls(tree(path))
            if called.endswith(("mark.skip", "mark.skipif", "mark.xfail"))
            and "reason=" not in "".join(text.splitlines()[line - 1 : line + 4])
        ]
    assert not wrong


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        ("from tests.a.test_b import helper", [1]),
        ("from tests.a import (\n    helpers,\n    test_b,\n)", [1]),
        ("def test_a():\n    import tests.conftest", [2]),
        ("from werkzeug.test import Client  # as in test_b.py", []),
        ("from tests.a import latest_entry", []),
    ],
)
def test_lint_finds_imports_of_test_modules(tmp_path: Path, source: str, lines: list[int]) -> None:
    path = tmp_path / "module.py"
    path.write_text(source)
    assert list_test_imports(path) == lines
