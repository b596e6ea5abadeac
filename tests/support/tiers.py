"""Which tests `make test` runs, and which it leaves to `make test-all`.

The fast tier runs each test once: on SQLite, or on one database server if the test is marked
`servers_only`. It leaves out PostgreSQL, the tests that are marked `slow` and the folders in
`SLOW_FOLDERS`.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support import mariadb

_TESTS = Path(__file__).resolve().parents[1]

SLOW_FOLDERS = tuple(
    _TESTS / name
    for name in ("acceptance", "attacks", "browser", "chaos", "docs", "fuzz", "packaging")
)

LEFT_OUT = (
    "Run `make test-all` for the remaining tests: the other databases, tests marked `slow`, and "
    + ", ".join(f"tests/{folder.name}" for folder in SLOW_FOLDERS)
    + "."
)


def choose_server(kinds: list[str]) -> list[str]:
    """Return the one server of `kinds` that the fast tier uses, as a list.

    That is MariaDB if the machine has it. Otherwise it is MySQL, which runs from the test cache, so
    that `make test` installs nothing.
    """
    return [kind for kind in kinds if kind != "mariadb" or mariadb.is_installed()][:1]


def in_slow_folder(path: Path) -> bool:
    """Return whether the fast tier leaves out the folder that contains `path`."""
    return any(path.is_relative_to(folder) for folder in SLOW_FOLDERS)


def is_fast(item: pytest.Item) -> bool:
    """Return whether `make test` runs the test."""
    if in_slow_folder(item.path) or item.get_closest_marker("slow"):
        return False
    if "postgresql" in _databases(item):
        return False
    return not _uses_server(item) or item.get_closest_marker("servers_only") is not None


def is_rest(item: pytest.Item) -> bool:
    """Return whether `make test-all` runs the test.

    It runs every test on both servers, because the fast tier's server depends on the machine.
    """
    return _uses_server(item) or not is_fast(item)


def _uses_server(item: pytest.Item) -> bool:
    return not _databases(item).isdisjoint({"mariadb", "mysql"})


def _databases(item: pytest.Item) -> set[str | None]:
    params = getattr(getattr(item, "callspec", None), "params", {})
    return {params.get("backend"), params.get("application_backend")}
