"""Connect `flask shell`, whose session stays open while a person types, to a SQLite file.

A write begins a transaction, which lasts until a commit or rollback. Any other statement holds
nothing once it has returned. An open transaction or an unread result would keep old data in view
and block checkpoints, so that erased content would stay in the file.

SQLite decides what a write is: each statement is first tried with `PRAGMA query_only`. The driver's
own implicit transactions go by the first word, and miss a write that follows WITH or SAVEPOINT.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Any, Self

from sqlalchemy import Engine, NullPool, create_engine

from restante.storage.engine import configure_engine, engine_options

BUSY_SECONDS = 5


def make_interactive(engine: Engine) -> Engine:
    """Return an engine for the same database whose queries do not disturb a running server.

    MySQL's READ COMMITTED needs no change, so its engine is returned as it is.
    """
    if engine.dialect.name != "sqlite":
        return engine
    url = engine.url.render_as_string()
    options = engine_options(url, busy_seconds=BUSY_SECONDS)
    options["connect_args"]["factory"] = ShellConnection
    interactive = create_engine(
        **options, poolclass=NullPool, execution_options={"is_interactive": True}
    )
    return configure_engine(interactive, url)


class ShellCursor(sqlite3.Cursor):
    """A cursor that reads all rows at once, as PyMySQL's does, and begins transactions itself."""

    _rows: Iterator[Any] = iter(())

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        self._run(sql, partial(super().execute, sql, parameters))
        return self

    def executemany(self, sql: str, parameters: Any, /) -> Self:
        self._run(sql, partial(super().executemany, sql, list(parameters)))
        return self

    def __next__(self) -> Any:
        return next(self._rows)

    def fetchone(self) -> Any:
        return next(self._rows, None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        return list(islice(self._rows, size or self.arraysize))

    def fetchall(self) -> list[Any]:
        return list(self._rows)

    def close(self) -> None:
        """Drop the unread rows. Unlike the driver's method, this works after the connection closed."""
        self._rows = iter(())

    def _run(self, sql: str, statement: Callable[[], object]) -> None:
        if self.connection.in_transaction:
            self._read_all(statement)
        # SQLite allows a savepoint in a read-only connection, but it is there to enclose writes.
        elif sql.startswith("SAVEPOINT") or not self._try_read_only(statement):
            self._begin_with(statement)

    def _read_all(self, statement: Callable[[], object]) -> None:
        statement()
        self._rows = iter(super().fetchall())

    def _try_read_only(self, statement: Callable[[], object]) -> bool:
        """Run a statement and return True, or return False if it would write."""
        plain = sqlite3.Cursor(self.connection)
        plain.execute("PRAGMA query_only = ON")
        try:
            self._read_all(statement)
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode == sqlite3.SQLITE_READONLY:
                return False
            raise
        finally:
            plain.execute("PRAGMA query_only = OFF")
        return True

    def _begin_with(self, statement: Callable[[], object]) -> None:
        """Take the write lock and run a statement. If it fails, release the lock again."""
        super().execute("BEGIN IMMEDIATE")
        try:
            self._read_all(statement)
        except BaseException:
            self.connection.rollback()
            raise


class ShellConnection(sqlite3.Connection):
    """A connection that runs its statements on `ShellCursor` objects."""

    def cursor(self, factory: Any = ShellCursor) -> Any:
        return super().cursor(factory)

    def execute(self, sql: str, parameters: Any = (), /) -> ShellCursor:
        return ShellCursor(self).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Any, /) -> ShellCursor:
        return ShellCursor(self).executemany(sql, parameters)
