"""Create and empty each worker's test databases."""

from __future__ import annotations

from functools import cache
from pathlib import Path
from typing import Any

import pymysql
from sqlalchemy import Engine, NullPool, QueuePool, create_engine, event
from sqlalchemy.engine import make_url
from sqlalchemy.util import LRUCache

from restante.models import metadata
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_server import migrate
from restante_server.app_root import MIGRATIONS
from tests.support.databases.session import known_url

CACHED_STATEMENTS = 5_000
"""The tests use many more different statements than the 500 that SQLAlchemy keeps by default."""

lasting_sqlite_urls: set[str] = set()
"""The SQLite databases whose files no test deletes or replaces."""


class TestDatabase(Database):
    """A transaction runner for a test database. Tests may change `clock_offset`."""

    __test__ = False

    def __init__(self, kind: str, url: str, engine: Engine) -> None:
        super().__init__(engine)
        self.kind = kind
        self.url = url

    @property
    def dialect(self) -> str:
        """SQLAlchemy's name: "sqlite" or "mysql" (MariaDB too; `kind` tells them apart)."""
        return self.engine.dialect.name


def create_empty(kind: str, name: str, folder: Path) -> str:
    """Create an empty database and return its URL."""
    if kind == "sqlite":
        path = folder / f"{name}.db"
        for file in folder.glob(f"{name}.db*"):
            file.unlink()
        return f"sqlite:///{path}"
    url = known_url(kind)
    if url is None:
        raise LookupError(f"No {kind} server was started for this test run.")
    parts = make_url(url)
    with pymysql.connect(
        host=parts.host,
        port=parts.port or 3306,
        user=parts.username or "root",
        autocommit=True,
        ssl_disabled=True,
    ) as connection:
        cursor = connection.cursor()
        cursor.execute(f"DROP DATABASE IF EXISTS `{name}`")
        cursor.execute(f"CREATE DATABASE `{name}` CHARACTER SET utf8mb4")
    return url + name


def create_migrated(kind: str, name: str, folder: Path) -> str:
    """Make a database as `restante db upgrade` does, and return its URL."""
    url = create_empty(kind, name, folder)
    engine = make_engine(url)
    tune_engine(engine)
    migrate.upgrade(engine, MIGRATIONS)
    engine.dispose()
    return url


def create_with_tables(kind: str, name: str, folder: Path) -> tuple[str, Engine]:
    """Create a database with the tables of the metadata, and return its URL and engine."""
    url = create_empty(kind, name, folder)
    engine = make_engine(url, slots=20)
    tune_engine(engine)
    event.listen(engine, "before_cursor_execute", refuse_returning)
    metadata.create_all(engine)
    return url, engine


def tune_engine(engine: Engine) -> None:
    """Make an engine keep its compiled statements, and stop SQLite from waiting for the disk."""
    engine.update_execution_options(compiled_cache=LRUCache(CACHED_STATEMENTS))
    if engine.dialect.name == "sqlite":
        event.listen(engine, "connect", do_not_flush)


def release_engine(engine: Engine) -> None:
    """Close the connections of a test's application, unless the next test can use them.

    A new SQLite connection must parse the schema and prepare every statement again.
    """
    is_idle = isinstance(engine.pool, QueuePool) and not engine.pool.checkedout()
    if not (is_idle and str(engine.url) in lasting_sqlite_urls):
        engine.dispose()


def do_not_flush(driver: Any, _record: object) -> None:
    """Turn off SQLite's fsync, since tests do not need durability."""
    driver.execute("PRAGMA synchronous=OFF")


def refuse_returning(_connection: object, _cursor: object, statement: str, *_rest: object) -> None:
    """Reject RETURNING, which MariaDB accepts but MySQL does not."""
    assert " RETURNING " not in statement.upper(), statement


def empty_tables(engine: Engine) -> None:
    """Delete all rows."""
    with engine.begin() as connection:
        filled = set(connection.exec_driver_sql(FILLED).scalars())
        for name in _LAST_FIRST:
            if name in filled:
                connection.exec_driver_sql(f"DELETE FROM {name}")


_LAST_FIRST = [table.name for table in reversed(metadata.sorted_tables)]
# One statement finds the non-empty tables. It is raw SQL for speed, because it runs before every
# test.
FILLED = " UNION ALL ".join(
    f"SELECT '{name}' WHERE EXISTS (SELECT 1 FROM {name})" for name in _LAST_FIRST
)


@cache
def inspection_engine(url: str) -> Engine:
    """Return an unpooled engine for inspecting a database that may be killed."""
    # Otherwise PyMySQL loads the system's certificates for each connection, which is slow.
    plain = {} if url.startswith("sqlite") else {"ssl_disabled": True}
    return create_engine(url, poolclass=NullPool, connect_args=plain)
