"""Test the choice of databases and of the tier for each kind of test."""

from __future__ import annotations

import re
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.support import tiers
from tests.support.databases import mariadb

pytestmark = pytest.mark.quick

TESTS = Path(__file__).resolve().parents[1]
SERVERS = ["mariadb", "mysql"]
ALL = ["sqlite", *SERVERS]


def make_test(folder: str, marker: pytest.MarkDecorator | None = None, **params: str) -> Any:
    """Return a stand-in for a collected test."""
    markers = {} if marker is None else {marker.name: marker.mark}
    return SimpleNamespace(
        path=TESTS / folder / "test_example.py",
        nodeid="test_example",
        iter_markers=markers.values,
        config=SimpleNamespace(args_source=pytest.Config.ArgsSource.ARGS),
        get_closest_marker=markers.get,
        callspec=SimpleNamespace(params=params),
    )


@pytest.mark.parametrize(
    ("folder", "marker", "by_default", "with_all"),
    [
        ("blueprints", None, ["sqlite", "mysql"], ALL),
        ("blueprints", pytest.mark.slow, ["sqlite", "mysql"], ALL),
        ("blueprints", pytest.mark.servers_only, SERVERS, SERVERS),
        ("restante/storage/mysql", None, ALL, ALL),
        ("databases/migrations", None, ALL, ALL),
        ("end_to_end/acceptance", None, ["mysql"], ALL),
        ("end_to_end/acceptance", pytest.mark.all_databases, ALL, ALL),
        ("databases/races", pytest.mark.one_server("mariadb"), ["mariadb"], ["mariadb"]),
    ],
)
def test_databases_follow_the_folder_and_the_marker(
    folder: str, marker: pytest.MarkDecorator | None, by_default: list[str], with_all: list[str]
) -> None:
    test = make_test(folder, marker)
    assert tiers.choose_databases(test, ALL, use_all=False) == by_default
    assert tiers.choose_databases(test, ALL, use_all=True) == with_all


@pytest.mark.parametrize("kind", ALL)
@pytest.mark.parametrize("folder", ["end_to_end/acceptance", "blueprints", "databases/migrations"])
def test_the_only_available_database_is_used(folder: str, kind: str) -> None:
    assert tiers.choose_databases(make_test(folder), [kind], use_all=False) == [kind]


def test_one_server_falls_back_to_the_other_server_but_not_to_sqlite() -> None:
    test = make_test("end_to_end/acceptance", pytest.mark.one_server("mysql"))
    assert tiers.choose_databases(test, ["sqlite", "mariadb"], use_all=False) == ["mariadb"]
    assert tiers.choose_databases(test, ["sqlite"], use_all=False) == []


@pytest.mark.parametrize("parameter", ["backend", "application_backend"])
@pytest.mark.parametrize(
    ("folder", "marker", "has_mariadb", "expected"),
    [
        ("blueprints", None, True, ["sqlite"]),
        ("databases/races", pytest.mark.servers_only, True, ["mariadb"]),
        ("databases/races", pytest.mark.servers_only, False, ["mysql"]),
        ("databases/races", pytest.mark.one_server("mariadb"), True, []),
        ("blueprints", pytest.mark.slow, True, []),
        ("end_to_end/acceptance", None, True, []),
    ],
)
def test_fast_tier_takes_at_most_one_database(
    monkeypatch: pytest.MonkeyPatch,
    *,
    parameter: str,
    folder: str,
    marker: pytest.MarkDecorator | None,
    has_mariadb: bool,
    expected: list[str],
) -> None:
    monkeypatch.setattr(mariadb, "is_installed", lambda: has_mariadb)
    server = tiers.choose_fast_server(ALL)
    runs = {kind: make_test(folder, marker, **{parameter: kind}) for kind in [*ALL, "postgresql"]}
    assert [kind for kind in runs if tiers.choose_tier(runs[kind], server) == "fast"] == expected


def test_fast_tier_takes_tests_without_a_database() -> None:
    assert tiers.choose_tier(make_test("sdk"), "mariadb") == "fast"


@pytest.mark.parametrize(
    ("folder", "marker", "kind", "expected"),
    [
        ("new_folder", None, "sqlite", "integration"),
        ("new_folder", None, "mysql", "rest"),
        ("new_folder", pytest.mark.quick, "sqlite", "fast"),
        ("new_folder", pytest.mark.slow, "sqlite", "integration"),
        ("new_folder", pytest.mark.servers_only, "mariadb", "integration"),
        ("new_folder", pytest.mark.all_databases, "mariadb", "integration"),
        ("databases/races", pytest.mark.servers_only, "mysql", "integration"),
        ("new_folder", pytest.mark.long_simulation(reason="a week"), "sqlite", "rest"),
        ("end_to_end/attacks", None, "mysql", "integration"),
        ("databases/migrations", None, "mariadb", "integration"),
    ],
)
def test_new_test_runs_in_ci_unless_it_opts_out(
    folder: str, marker: pytest.MarkDecorator | None, kind: str, expected: str
) -> None:
    test = make_test(folder, marker, backend=kind)
    test.config.args_source = pytest.Config.ArgsSource.TESTPATHS
    test.config.option = SimpleNamespace(keyword="")
    assert tiers.choose_tier(test, "mariadb") == expected


def test_opting_out_needs_a_reason() -> None:
    with pytest.raises(pytest.UsageError, match="add reason="):
        tiers.choose_tier(make_test("sdk", pytest.mark.large_download), "mariadb")


def test_at_most_one_function_in_ten_may_opt_out() -> None:
    chosen = {f"test_{number}[sqlite]": "integration" for number in range(9)}
    chosen |= {"test_0[mysql]": "rest", "test_long": "rest"}
    tiers.check_ci_share(chosen)
    with pytest.raises(pytest.UsageError, match="9 of 11"):
        tiers.check_ci_share(chosen | {"test_longer": "rest"})


def test_every_package_has_a_quick_test() -> None:
    packages = ("blueprints", "restante", "restante_server", "sdk/python")
    files = [path for name in packages for path in (TESTS / name).rglob("test_*.py")]
    covered = {path.parent for path in files if "mark.quick" in path.read_text()}
    assert {path.parent for path in files} - covered == set()


def test_listed_folders_exist() -> None:
    folders = (
        *tiers.SLOW_FOLDERS,
        *tiers.MYSQL_ONLY_FOLDERS,
        *tiers.ALL_DATABASES_FOLDERS,
    )
    assert [folder for folder in folders if not (TESTS / folder).is_dir()] == []


def test_only_storage_and_models_tell_mariadb_from_mysql() -> None:
    """A package that does so needs its tests in `ALL_DATABASES_FOLDERS`."""
    branching = {
        path.relative_to(TESTS.parent).parts[:2]
        for package in ("restante", "restante_server", "blueprints")
        for path in (TESTS.parent / package).rglob("*.py")
        if re.search(r'is_mariadb|"mariadb"|"MariaDB"', path.read_text())
    }
    assert branching == {("restante", "storage"), ("restante", "models")}  # For column types.
