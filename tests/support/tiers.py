"""Which databases a test runs on, and which command runs it.

A test runs in CI unless it opts out with one of the markers in `OPT_OUTS`, which take a reason.
`make test` runs the part that is marked `quick`, `make test-integration` the rest of CI, and
`make test-rest` what CI leaves out. `make test-all` runs all three.

A database test runs on SQLite and on MySQL, because their SQL differs throughout the engine. There
are two exceptions, and `--all-databases` turns both off:

- MariaDB gets the same SQL as MySQL, except from `restante.storage` and the SDK's outbox. But it
  has its own locking, optimizer and DDL. So a test also runs on MariaDB if it is in
  `ALL_DATABASES_FOLDERS`, uses an outbox, or is marked `servers_only` or `all_databases`.
- The other tests in `MYSQL_ONLY_FOLDERS` run only on MySQL. They check processes and HTTP, with
  SQL that faster tests already run on SQLite.

CI runs most tests on only one of their databases. It runs the races on both servers. It runs the
migrations, and tests marked `all_databases` outside `MYSQL_ONLY_FOLDERS`, on SQLite and one server.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest

from tests.support.databases import mariadb

_TESTS = Path(__file__).resolve().parents[1]

OPT_OUTS = ("long_simulation", "version_matrix", "large_download")
MIN_CI_SHARE = 0.9
"""The share of all test functions that CI must run."""

MYSQL_ONLY_FOLDERS = ("end_to_end/acceptance", "end_to_end/attacks")
SLOW_FOLDERS = (
    *MYSQL_ONLY_FOLDERS,
    "docs",
    "end_to_end/browser",
    "end_to_end/laptop",
    "end_to_end/packaging",
    "simulations/chaos",
    "simulations/fuzz",
)
ALL_DATABASES_FOLDERS = ("databases", "restante/inbox", "restante/storage")


def choose_databases(test: pytest.Item, available: list[str], *, use_all: bool) -> list[str]:
    """Return the databases of `available` that the test runs on.

    Another database stands in for one that is unavailable. With `use_all`, only the test's markers
    limit the choice.
    """
    servers = [kind for kind in available if kind != "sqlite"]
    sqlite = ["sqlite"] if "sqlite" in available else []
    if test.get_closest_marker("sqlite_only"):
        return sqlite
    if marker := test.get_closest_marker("one_server"):
        return [kind for kind in servers if kind in marker.args] or servers[:1]
    if test.get_closest_marker("servers_only"):
        return servers
    if use_all or test.get_closest_marker("all_databases"):
        return available
    if _is_in(test.path, ALL_DATABASES_FOLDERS):
        return available
    server = ["mysql"] if "mysql" in servers else servers
    if _is_in(test.path, MYSQL_ONLY_FOLDERS):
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
    if has_selection(config) or not path.match("test_*.py"):
        return False
    return b"mark.quick" not in path.read_bytes()  # Importing every file would take much longer.


def can_run(test: pytest.Item) -> bool:
    """Return False if the markers of a test or of its parameters rule out its database."""
    database = find_database(test)
    if database == "oceanbase":
        return not test.get_closest_marker("innodb_only")
    if test.get_closest_marker("oceanbase_only"):
        return False
    return not (database == "sqlite" and test.get_closest_marker("servers_only"))


def choose_tier(test: pytest.Item, fast_server: str | None) -> str:
    """Return "fast", "integration" or "rest" for one run of a test on one database.

    Raises:
        pytest.UsageError: The test opts out of CI without a reason.
    """
    markers = {marker.name: marker for marker in test.iter_markers()}
    for name in markers.keys() & OPT_OUTS:
        if not markers[name].kwargs.get("reason"):
            raise pytest.UsageError(f'{test.nodeid}: add reason="…" to the marker `{name}`.')
        return "rest"
    database = find_database(test)
    if database in (None, fast_server if "servers_only" in markers else "sqlite"):
        is_slow = markers.keys() & {"slow", "one_server"} or _is_in(test.path, SLOW_FOLDERS)
        is_wanted = "quick" in markers or has_selection(test.config)
        return "fast" if is_wanted and not is_slow else "integration"
    if "one_server" in markers or _is_in(test.path, ["databases/races"]):
        return "integration"
    if _is_in(test.path, MYSQL_ONLY_FOLDERS):
        is_repeat = markers.keys() & {"servers_only", "all_databases"}
        return "rest" if is_repeat else "integration"
    is_repeated = "all_databases" in markers or _is_in(test.path, ["databases/migrations"])
    return "integration" if is_repeated and database in (fast_server, "postgresql") else "rest"


def check_ci_share(tier_by_id: Mapping[str, str]) -> None:
    """Raise UsageError if too many test functions have opted out of CI. The keys are node IDs."""
    functions = {node_id.partition("[")[0] for node_id in tier_by_id}
    in_ci = {node_id.partition("[")[0] for node_id, tier in tier_by_id.items() if tier != "rest"}
    if len(in_ci) < MIN_CI_SHARE * len(functions):
        raise pytest.UsageError(
            f"CI runs {len(in_ci)} of {len(functions)} test functions, but it must run "
            f"{MIN_CI_SHARE:.0%}. Make some tests faster instead of opting out."
        )


def has_selection(config: pytest.Config) -> bool:
    """Return whether the command line selects tests. `make test` then needs no `quick` marker."""
    return config.args_source is pytest.Config.ArgsSource.ARGS or bool(config.option.keyword)


def find_database(test: pytest.Item) -> object:
    """Return the database that a test has as its parameter, or None."""
    params = test.callspec.params if hasattr(test, "callspec") else {}
    return params.get("backend") or params.get("application_backend")


def _is_in(path: Path, folders: Sequence[str]) -> bool:
    # Comparing text is much faster than `Path.is_relative_to`, and this runs for every test.
    return f"{path}/".startswith(tuple(f"{_TESTS}/{folder}/" for folder in folders))
