"""Check that docs/how-to/run-a-mysql-cluster.md matches the cluster that the chaos suite runs."""

from __future__ import annotations

import re
import shlex

import pytest

from restante.storage.mysql.failover import REQUIRED_GRANT
from restante.storage.url import check_database_url
from tests.docs.pages import blocks
from tests.simulations.chaos.faults import FAULTS_BY_BACKEND
from tests.simulations.chaos.run import arguments
from tests.support.databases.group import OF_TESTS, RECOVERY, member_options
from tests.support.paths import ROOT

PAGE = ROOT / "docs/how-to/run-a-mysql-cluster.md"
CHAOS = ROOT / "docs/explanation/guarantees.md"


def options(lines: list[str]) -> dict[str, str]:
    """Name → value, as in a configuration: underscores, no quotes, no comments."""
    found = {}
    for line in lines:
        name, _, value = line.partition("#")[0].strip().removeprefix("--").partition("=")
        found[name.strip().replace("-", "_")] = value.strip().strip('"')
    return found


def test_documented_member_options_match_chaos_cluster() -> None:
    (shown,) = [block.text for block in blocks(PAGE) if block.text.startswith("[mysqld]")]
    documented = options([line for line in shown.splitlines() if "=" in line])
    ran = options(member_options(1, (1, 2, 3), "name"))
    of_tests = options(list(OF_TESTS))
    assert documented.keys() == ran.keys() - of_tests.keys()
    fixed = [name for name, value in ran.items() if value.isupper() or value.isdecimal()]
    assert {name: documented[name] for name in fixed if name in documented} == {
        name: ran[name] for name in fixed if name in documented
    }


def test_documented_sql_matches_chaos_cluster() -> None:
    shown = "\n".join(block.text for block in blocks(PAGE) if block.language == "sql")
    for statement in RECOVERY:
        words = statement.replace("IF NOT EXISTS ", "").partition(" ON *.*")[0]
        assert re.split(r"(?:recovery@| = ')", words)[0] in shown, statement
    assert REQUIRED_GRANT in shown


def test_documented_cluster_urls_are_valid() -> None:
    found = re.findall(r"mysql://restante:[^\s'`]+", PAGE.read_text())
    assert len(found) > 1
    assert all(check_database_url(url) for url in found)


@pytest.mark.parametrize(
    "command",
    [
        line.split("#")[0].strip()
        for block in blocks(CHAOS)
        for line in block.text.splitlines()
        if line.startswith("make chaos")
    ],
)
def test_documented_chaos_commands_parse(command: str) -> None:
    documented = dict(word.split("=", 1) for word in shlex.split(command)[2:])
    backend = documented.get("BACKEND", "mariadb")
    args = arguments([backend, *shlex.split(documented.get("CHAOS_ARGS", ""))])
    assert set(args.fault) <= FAULTS_BY_BACKEND[backend].keys()
