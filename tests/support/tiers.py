"""Which databases a test runs on, and in which of the three tiers.

A database test runs on SQLite and on MySQL, because their SQL differs throughout the engine. There
are two exceptions, and `--all-databases` turns both off:

- MariaDB gets the same SQL as MySQL, except from `restante.storage` and the SDK's outbox. But it
  has its own locking, optimizer and DDL. So a test also runs on MariaDB if it is in
  `ALL_DATABASES_FOLDERS`, uses an outbox, or is marked `servers_only` or `all_databases`.
- The other tests in `END_TO_END_FOLDERS` run only on MySQL. They check processes and HTTP, with
  SQL that faster tests already run on SQLite.

The fast tier runs each test once: on SQLite, or on one database server if the test is marked
`servers_only`. It leaves out the tests that are marked `slow` or `one_server`, and `SLOW_FOLDERS`.
Unless the command line selects tests, it also runs only the files in `quick_tests`.
The integration tier takes the remaining tests of `integration_tests`, and the last tier all others.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pytest

from testkit import mariadb
from tests.support import integration_tests, quick_tests

_TESTS = Path(__file__).resolve().parents[1]

SLOW_FOLDERS = ("acceptance", "attacks", "browser", "chaos", "docs", "fuzz", "laptop", "packaging")
END_TO_END_FOLDERS = ("acceptance", "attacks")
ALL_DATABASES_FOLDERS = ("migrations", "query_plans", "races", "restante/inbox", "restante/storage")

LEFT_OUT = "Run `make test-integration` and `make test-all` for the remaining tests."


def choose_databases(test: pytest.Item, available: list[str], *, use_all: bool) -> list[str]:
    """Return the databases of `available` that the test runs on.

    Another database stands in for one that is unavailable. With `use_all`, only the test's markers
    limit the choice.
    """
    servers = [kind for kind in available if kind != "sqlite"]
    if marker := test.get_closest_marker("one_server"):
        return [kind for kind in servers if kind in marker.args] or servers[:1]
    if test.get_closest_marker("servers_only"):
        return servers
    if use_all or test.get_closest_marker("all_databases"):
        return available
    if _is_in(test.path, ALL_DATABASES_FOLDERS):
        return available
    sqlite = ["sqlite"] if "sqlite" in available else []
    server = ["mysql"] if "mysql" in servers else servers
    if _is_in(test.path, END_TO_END_FOLDERS):
        return server or sqlite
    return sqlite + server


def choose_fast_server(kinds: list[str]) -> str | None:
    """Return the one server of `kinds` that the fast tier uses, if any.

    That is MariaDB if the machine has it. Otherwise it is MySQL, which runs from the test cache, so
    that `make test` installs nothing.
    """
    if "mariadb" in kinds and mariadb.is_installed():
        return "mariadb"
    return "mysql" if "mysql" in kinds else None


def is_left_out(path: Path, config: pytest.Config) -> bool:
    """Return whether the fast tier leaves out this folder or test file."""
    if _is_in(path, SLOW_FOLDERS):
        return True
    is_selected = config.args_source is pytest.Config.ArgsSource.ARGS or config.option.keyword
    return not is_selected and path.name.startswith("test_") and path not in quick_tests.FILES


def choose_tier(test: pytest.Item, fast_server: str | None) -> str:
    """Return "fast", "integration" or "rest" for one run of a test on one database."""
    params = test.callspec.params if hasattr(test, "callspec") else {}
    database = params.get("backend") or params.get("application_backend")
    fast_database = fast_server if test.get_closest_marker("servers_only") else "sqlite"
    is_slow = test.get_closest_marker("slow") or test.get_closest_marker("one_server")
    if database in (None, fast_database) and not (is_slow or is_left_out(test.path, test.config)):
        return "fast"
    return "integration" if integration_tests.is_listed(test.path, test.name) else "rest"


def _is_in(path: Path, folders: Sequence[str]) -> bool:
    # Comparing text is much faster than `Path.is_relative_to`, and this runs for every test.
    return f"{path}/".startswith(tuple(f"{_TESTS}/{folder}/" for folder in folders))
