"""Restante refuses a server whose row locks do not exclude each other.

A proxy removes locking clauses, which is what TiDB does with SKIP LOCKED (pingcap/tidb#69720).
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from restante.errors import UnsupportedDatabase
from restante.storage.diagnostics import check_server
from restante.storage.engine import make_engine
from restante_server.app_root import MIGRATIONS
from restante_server.migrate import upgrade
from tests.support.databases.proxy import DatabaseProxy, build_error, database_proxy
from tests.support.paths import ROOT
from tests.support.serving import RestanteCommand

pytestmark = pytest.mark.servers_only

LIKE_TIDB = {b" FOR UPDATE SKIP LOCKED": b""}


@pytest.fixture
def proxy(migrated_database_url: str) -> Iterator[DatabaseProxy]:
    with database_proxy(migrated_database_url) as opened:
        yield opened


def require_supported(url: str) -> None:
    engine = make_engine(url)
    try:
        check_server(engine).require_supported()
    finally:
        engine.dispose()


@pytest.mark.parametrize(
    "replacements",
    [
        LIKE_TIDB,
        {b" FOR UPDATE NOWAIT": b""},
        {b"FOR UPDATE S": b"FOR  UPDATE S", b"FOR UPDATE N": b"FOR  UPDATE N", b"FOR UPDATE": b""},
        {b"AUTOCOMMIT = 0": b"AUTOCOMMIT = 1"},
    ],
    ids=["skip locked", "nowait", "only the waiting lock", "autocommit"],
)
def test_lock_without_effect_is_refused(
    proxy: DatabaseProxy, replacements: dict[bytes, bytes]
) -> None:
    require_supported(proxy.url)
    proxy.replacements = replacements
    with pytest.raises(UnsupportedDatabase, match=r"two connections locked the same row.*TiDB"):
        require_supported(proxy.url)


@pytest.mark.parametrize(("code", "sqlstate"), [(1235, "42000"), (1105, "HY000")])
def test_server_that_rejects_skip_locked_is_refused(
    proxy: DatabaseProxy, code: int, sqlstate: str
) -> None:
    proxy.errors[b"SKIP LOCKED"] = build_error(code, sqlstate)
    with pytest.raises(UnsupportedDatabase, match=f"{code}.*TiDB"):
        require_supported(proxy.url)


def test_servers_that_start_together_are_accepted(migrated_database_url: str) -> None:
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(require_supported, [migrated_database_url] * 12))


def test_finding_names_the_row_locks(proxy: DatabaseProxy) -> None:
    proxy.replacements = LIKE_TIDB
    engine = make_engine(proxy.url)
    findings = check_server(engine).findings
    engine.dispose()
    assert [each.subject for each in findings if each.level == "refused"] == ["row_locks"]


def test_first_upgrade_reports_the_defect(empty_database_url: str) -> None:
    with database_proxy(empty_database_url) as proxy:
        proxy.replacements = LIKE_TIDB
        engine = make_engine(proxy.url)
        with pytest.raises(UnsupportedDatabase, match="TiDB"):
            upgrade(engine, MIGRATIONS, "0001")
        engine.dispose()


@pytest.mark.parametrize("words", ["serve --port 1", "maintain --once", "db upgrade", "doctor"])
def test_command_exits_with_the_reason(proxy: DatabaseProxy, words: str) -> None:
    proxy.replacements = LIKE_TIDB
    result = RestanteCommand(proxy.url).run(*words.split())
    assert result.returncode == 1
    assert "TiDB" in result.stdout + result.stderr
    assert "Traceback" not in result.stderr


@pytest.mark.slow
def test_own_wsgi_server_does_not_start(proxy: DatabaseProxy) -> None:
    proxy.replacements = LIKE_TIDB
    result = subprocess.run(
        [sys.executable, "-c", "import wsgi"],
        cwd=ROOT,
        env=RestanteCommand(proxy.url).environment,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 1
    assert "TiDB" in result.stderr
