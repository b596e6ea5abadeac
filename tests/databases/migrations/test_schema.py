"""The migrations create the tables that the code defines, on every database."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import flask_migrate
import pytest
from sqlalchemy import Engine, Inspector, inspect

from restante.models import metadata
from restante.models.base import TABLE_PREFIX
from restante.storage.engine import make_engine
from restante_server.migrate import migration_context, upgrade
from tests.support.databases.per_worker import create_migrated
from tests.support.databases.schemas import parts
from tests.support.paths import ROOT
from tests.support.serving import copy_sqlite_template

pytestmark = pytest.mark.quick

MIGRATIONS = ROOT / "migrations"
# Only the first release of a minor version may have these. The changelog says to stop all servers.
OFFLINE_MIGRATIONS = (
    "0006",
    "0007",
    "0014",
    "0015",
    "0016",
    "0021",
    "0022",
    "0024",
    "0030",
    "0033",
    "0034",
)


@pytest.fixture(scope="module")
def migrated(backend: str, worker_folder: Path, worker_name: str) -> Iterator[Engine]:
    engine = make_engine(create_migrated(backend, f"restante_{worker_name}_schema", worker_folder))
    yield engine
    engine.dispose()


@pytest.fixture
def scratch(tmp_path: Path) -> Iterator[Engine]:
    """Return a migrated SQLite database whose schema the test may change."""
    url = f"sqlite:///{tmp_path / 'scratch.db'}"
    copy_sqlite_template(url)
    engine = make_engine(url)
    yield engine
    engine.dispose()


def test_migrated_tables_match_the_metadata(
    migrated: Engine, backend: str, tables_on: Callable[[str], tuple[str, Engine]]
) -> None:
    described = tables_on(backend)[1]
    differing = {
        table.name: (parts(migrated, table.name), parts(described, table.name))
        for table in metadata.sorted_tables
        if parts(migrated, table.name) != parts(described, table.name)
    }
    assert not differing


@pytest.mark.innodb_only(reason="Alembic cannot parse the indexes of OceanBase")
def test_alembic_finds_nothing_to_add(migrated: Engine) -> None:
    """This also finds a table that only the migrations have."""
    with migration_context(migrated, MIGRATIONS):
        flask_migrate.check()


def test_names_are_prefixed_and_fit_the_mysql_limit() -> None:
    for table in metadata.sorted_tables:
        assert table.name.startswith(TABLE_PREFIX)
        names = [one.name for one in table.indexes] + [one.name for one in table.constraints]
        for name in map(str, names):
            assert name[3:].startswith(table.name)
            assert len(name) <= 64


@pytest.mark.slow
def test_autogenerate_ignores_foreign_tables_and_numbers_the_revision(
    scratch: Engine, tmp_path: Path
) -> None:
    migrations = shutil.copytree(MIGRATIONS, tmp_path / "migrations")
    head = upgrade(scratch, migrations)
    with scratch.begin() as connection:
        for name in ("project", "alembic_version", "restante_outbox", "restante_obsolete"):
            connection.exec_driver_sql(f"CREATE TABLE {name} (id INTEGER)")
    with migration_context(scratch, migrations):
        flask_migrate.migrate(message="next")
    script = (migrations / "versions" / f"{int(head or 0) + 1:04}_next.py").read_text()
    assert re.findall(r"drop_table\('(\w+)'", script) == ["restante_obsolete"]


@pytest.mark.slow
def test_empty_migration_is_written_only_on_request(scratch: Engine, tmp_path: Path) -> None:
    migrations = shutil.copytree(MIGRATIONS, tmp_path / "migrations")
    head = upgrade(scratch, migrations)
    with migration_context(scratch, migrations):
        flask_migrate.migrate(message="new")
        assert not list(migrations.glob("versions/*_new.py"))
        flask_migrate.revision(message="new")
    assert (migrations / "versions" / f"{int(head or 0) + 1:04}_new.py").exists()


def test_a_second_upgrade_changes_nothing(migrated: Engine) -> None:
    first = {table.name: parts(migrated, table.name) for table in metadata.sorted_tables}
    upgrade(migrated, MIGRATIONS)
    assert {table.name: parts(migrated, table.name) for table in metadata.sorted_tables} == first


@pytest.mark.slow
def test_migrations_only_add(empty_database_url: str) -> None:
    """Release N must keep working on the schema of release N+1."""
    engine = make_engine(empty_database_url)
    before: dict[str, Shape] = {}

    @cache  # Reflection is slow, and a migration leaves most definitions as they are.
    def read_once(table: str, *_definition: str) -> Shape:
        return read_shape(engine, table)

    for file in apply_migrations(engine):
        tables = inspect(engine).get_table_names()
        after = {table: read_once(table, *parts(engine, table)) for table in tables}
        if not file.startswith(OFFLINE_MIGRATIONS):
            for table, known in before.items():
                assert list(known.narrowed(after[table])) == [], (file, table)
        before = after
    engine.dispose()


@pytest.mark.slow
@pytest.mark.parametrize(
    "wrong",
    [
        "CREATE UNIQUE INDEX one_name ON restante_room (name)",
        "DROP INDEX ix_restante_room_tenant_id_room_id",
        "ALTER TABLE restante_room DROP COLUMN created_at",
        "ALTER TABLE restante_room ADD COLUMN size INTEGER CHECK (size > 0)",
    ],
)
def test_incompatible_schema_change_is_detected(scratch: Engine, wrong: str) -> None:
    before = read_shape(scratch, "restante_room")
    with scratch.begin() as connection:
        connection.exec_driver_sql(wrong)
    assert list(before.narrowed(before)) == []
    assert list(before.narrowed(read_shape(scratch, "restante_room"))) != []


def apply_migrations(engine: Engine) -> Iterator[str]:
    """Apply the migrations one at a time, yielding each file."""
    for file in sorted((MIGRATIONS / "versions").glob("[0-9]*.py")):
        upgrade(engine, MIGRATIONS, file.name.partition("_")[0])
        yield file.name


@dataclass(frozen=True)
class Shape:
    """A table's columns, non-unique indexes and constraints."""

    columns: dict[str, str]
    indexes: set[str]
    constraints: set[str]

    def narrowed(self, after: Shape) -> Iterator[str]:
        """Return the changes in the later table that could break existing statements."""
        for name, column in self.columns.items():
            if after.columns.get(name) != column:
                yield f"column {name}: {after.columns.get(name)}"
        for name in after.columns.keys() - self.columns.keys():
            if "NOT NULL" in after.columns[name] and "DEFAULT" not in after.columns[name]:
                yield f"column {name}: must be given"
        yield from (f"index {one}: gone" for one in self.indexes - after.indexes)
        yield from self.constraints ^ after.constraints


def read_shape(engine: Engine, table: str) -> Shape:
    inspector = inspect(engine)
    indexes = {
        f"{index['name']} {index['column_names']}"
        for index in inspector.get_indexes(table)
        if not index["unique"]
    }
    return Shape(columns(inspector, table), indexes, list_constraints(inspector, table))


def columns(inspector: Inspector, table: str) -> dict[str, str]:
    """Return the column definitions by name."""
    return {
        column["name"]: (
            f"{column['type']}{'' if column['nullable'] else ' NOT NULL'}"
            f"{'' if column['default'] is None else ' DEFAULT'}"
        )
        for column in inspector.get_columns(table)
    }


def list_constraints(inspector: Inspector, table: str) -> set[str]:
    """Return the keys, CHECK constraints and foreign keys."""
    return {
        f"key {inspector.get_pk_constraint(table)['constrained_columns']}",
        *(f"unique {one['column_names']}" for one in inspector.get_unique_constraints(table)),
        *(f"unique {one['column_names']}" for one in inspector.get_indexes(table) if one["unique"]),
        *(f"check {one['sqltext']}" for one in inspector.get_check_constraints(table)),
        *(f"refers {one['referred_table']}" for one in inspector.get_foreign_keys(table)),
    }
