"""Connect `flask shell`, whose session stays open while a person types, to a SQLite file.

A write, a savepoint or BEGIN takes the write lock, and holds it until a commit or rollback. Any
other statement holds nothing once it has returned. A read transaction or an unread result would
keep old data in view and block checkpoints, so that erased content would stay in the file. In
autocommit mode, statements run unchanged.

SQLite decides what a write is: each statement is first tried with `PRAGMA query_only`. The driver's
own implicit transactions go by the first word, and miss a write that follows WITH or SAVEPOINT.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Any, Self

from sqlalchemy import Engine, NullPool, create_engine, event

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
    options["connect_args"].update(factory=ShellConnection, isolation_level=None)
    interactive = create_engine(
        **options, poolclass=NullPool, execution_options={"is_interactive": True}
    )
    configure_engine(interactive, url)

    @event.listens_for(interactive, "connect")
    def _leave_autocommit_mode(connection: ShellConnection, _record: Any) -> None:
        connection.isolation_level = "IMMEDIATE"

    return interactive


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
        if self.connection.in_transaction or self.connection.isolation_level is None:
            self._read_all(statement)
        elif not self._try_read_only(statement):
            super().execute("BEGIN IMMEDIATE")
            if not sql.lstrip().upper().startswith("BEGIN"):
                self._run_first(statement)

    def _read_all(self, statement: Callable[[], object]) -> None:
        statement()
        self._rows = iter(super().fetchall())

    def _try_read_only(self, statement: Callable[[], object]) -> bool:
        """Run a statement and return True, or return False if it writes or begins a transaction."""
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
        has_begun = self.connection.in_transaction
        self.connection.rollback()
        return not has_begun

    def _run_first(self, statement: Callable[[], object]) -> None:
        """Run the first statement of a transaction. If it fails, release the write lock again."""
        try:
            self._read_all(statement)
        except BaseException:
            self.connection.rollback()
            raise


class ShellConnection(sqlite3.Connection):
    """A connection that runs its statements on `ShellCursor` objects."""

    # SQLAlchemy sets this to None for autocommit mode. It hides the driver's attribute, so that
    # the driver never begins a transaction by itself.
    isolation_level: Any = None

    def cursor(self, factory: Any = ShellCursor) -> Any:
        return super().cursor(factory)

    def execute(self, sql: str, parameters: Any = (), /) -> ShellCursor:
        return ShellCursor(self).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Any, /) -> ShellCursor:
        return ShellCursor(self).executemany(sql, parameters)
