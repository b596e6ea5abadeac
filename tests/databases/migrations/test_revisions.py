"""How the server treats schemas that are older or newer than this release."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from alembic.config import Config
from alembic.script import ScriptDirectory
from sqlalchemy import Engine, create_engine, text
from sqlalchemy.exc import OperationalError

from restante.errors import UnsupportedDatabase
from restante.storage import migrate as schema
from restante.storage.diagnostics import check_server
from restante.storage.engine import make_engine
from restante.storage.migrate import SchemaError
from restante_server import migrate
from tests.support.paths import ROOT

MIGRATIONS = ROOT / "migrations"


def set_revision(engine: Engine, revision: str) -> None:
    with engine.begin() as connection:
        connection.execute(
            text("UPDATE restante_alembic_version SET version_num = :r"), {"r": revision}
        )


def test_an_empty_database_is_too_old(engine: Engine) -> None:
    with pytest.raises(SchemaError, match="restante db upgrade"):
        schema.check(engine, MIGRATIONS)
    head = migrate.upgrade(engine, MIGRATIONS)
    schema.check(engine, MIGRATIONS)
    assert migrate.upgrade(engine, MIGRATIONS) == head


def test_newer_schema_is_accepted_and_not_changed(engine: Engine) -> None:
    """Release N runs on schema N+1."""
    migrate.upgrade(engine, MIGRATIONS)
    set_revision(engine, "9999")
    schema.check(engine, MIGRATIONS)
    assert migrate.upgrade(engine, MIGRATIONS) == "9999"


def test_newer_schema_without_a_needed_table_is_rejected(engine: Engine) -> None:
    migrate.upgrade(engine, MIGRATIONS)
    set_revision(engine, "9999")
    with engine.begin() as connection:
        connection.execute(text("DROP TABLE restante_sample"))
    with pytest.raises(SchemaError, match=r"9999.*restante_sample.*restore"):
        schema.check(engine, MIGRATIONS)


@pytest.mark.parametrize("revision", ["3f2a9c1d7e44", "0000", "99999", "0001a"])
def test_unknown_revision_is_rejected_instead_of_compared(engine: Engine, revision: str) -> None:
    migrate.upgrade(engine, MIGRATIONS)
    set_revision(engine, revision)
    for operation in (schema.check, migrate.upgrade):
        with pytest.raises(SchemaError, match="not a Restante revision"):
            operation(engine, MIGRATIONS)


def test_test_servers_pass_the_startup_checks(engine: Engine, backend: str) -> None:
    server = check_server(engine)
    server.require_supported()
    assert server.product.lower() == ("seekdb" if backend == "oceanbase" else backend)
    assert server.name.startswith(server.product)


@pytest.mark.servers_only
def test_server_that_ignores_the_isolation_level_is_rejected(empty_database_url: str) -> None:
    plain = create_engine(empty_database_url, isolation_level="REPEATABLE READ")
    with pytest.raises(UnsupportedDatabase, match="READ COMMITTED"):
        check_server(plain).require_supported()
    plain.dispose()


def test_files_of_migrations_are_named_after_their_revisions() -> None:
    config = Config()
    config.set_main_option("script_location", str(MIGRATIONS))
    script = ScriptDirectory.from_config(config)
    revisions = [known.revision for known in script.walk_revisions()]
    assert script.get_current_head() == schema.newest(MIGRATIONS)
    assert revisions == sorted(revisions, reverse=True)
    for known in script.walk_revisions():
        assert known.revision == Path(known.path).name.partition("_")[0]
        assert len(known.revision) == 4


def test_command_waits_for_a_busy_server(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path / 'mail.db'}"
    busy, patient, hasty = (make_engine(url, busy_seconds=n) for n in (0.05, 10, 0.05))
    migrate.upgrade(busy, MIGRATIONS)
    with ThreadPoolExecutor(1) as pool:
        with busy.begin():  # BEGIN IMMEDIATE: the writers' lock
            with pytest.raises(OperationalError, match="locked"):
                schema.revision(hasty)
            future = pool.submit(schema.revision, patient)
            with pytest.raises(TimeoutError):
                future.result(timeout=0.2)
        assert future.result(timeout=30) == schema.newest(MIGRATIONS)
    for engine in (busy, patient, hasty):
        engine.dispose()
