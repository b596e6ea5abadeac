"""A SQLite connection for a session that stays open while a person types, as in `flask shell`.

A query holds nothing once it has returned. An open transaction or an unread result would keep old
data in view and block checkpoints, so that erased content would stay in the file. Any other
statement begins a transaction, which lasts until a commit or rollback.

The driver's own implicit transactions cannot do this. They recognize a write by its first word, and
miss one that follows WITH or SAVEPOINT.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Any, Self


class ShellCursor(sqlite3.Cursor):
    """A cursor that reads all rows at once, as PyMySQL's does, and begins transactions itself."""

    _rows: Iterator[Any] = iter(())

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        with self._run_in_transaction(sql):
            super().execute(sql, parameters)
            self._rows = iter(super().fetchall())
        return self

    def executemany(self, sql: str, parameters: Any, /) -> Self:
        with self._run_in_transaction(sql):
            return super().executemany(sql, parameters)

    def __next__(self) -> Any:
        return next(self._rows)

    def fetchone(self) -> Any:
        return next(self._rows, None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        return list(islice(self._rows, size or self.arraysize))

    def fetchall(self) -> list[Any]:
        return list(self._rows)

    @contextmanager
    def _run_in_transaction(self, sql: str) -> Iterator[None]:
        """Begin a transaction if none is open, and end it again after a query or an error."""
        connection = self.connection
        if connection.in_transaction:
            yield
            return
        changes_before = connection.total_changes
        # A write takes the write lock by itself, but a savepoint does not.
        super().execute("BEGIN IMMEDIATE" if sql.startswith("SAVEPOINT") else "BEGIN")
        try:
            yield
        except BaseException:
            connection.rollback()
            raise
        if self.description and connection.total_changes == changes_before:
            connection.commit()


class ShellConnection(sqlite3.Connection):
    """A connection whose cursors are `ShellCursor` objects."""

    def cursor(self, factory: Any = ShellCursor) -> Any:
        return super().cursor(factory)
