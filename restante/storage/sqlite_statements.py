"""Run compiled statements directly on a `sqlite3` connection."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from datetime import datetime
from itertools import chain
from typing import Any

from sqlalchemy import CompoundSelect, Connection, Engine, UpdateBase
from sqlalchemy.dialects import sqlite
from sqlalchemy.exc import DBAPIError

from restante.models.types import AnySelect
from restante.storage.key_list import KeyList

IS_OWN = "restante_is_own"
"""The key in `Connection.info` that tells the server's connections from an application's."""

_DIALECT = sqlite.dialect()
_LIST_PARAMETER = re.compile(r"__\[POSTCOMPILE_\w+\]")


class SqliteStatement:
    """A Core statement that is compiled for SQLite, with the converters of its result columns."""

    def __init__(self, core: AnySelect | CompoundSelect[Any] | UpdateBase) -> None:
        compiled: Any = core.compile(dialect=_DIALECT)
        self._template = _LIST_PARAMETER.sub("%s", compiled.string.replace("%", "%%"))
        self._parameters = [(name, compiled.binds[name]) for name in compiled.positiontup]
        self._converters = [
            (index, convert)
            for index, column in enumerate(core.exported_columns)
            if (convert := column.type.dialect_impl(_DIALECT).result_processor(_DIALECT, None))
        ]

    def run(self, connection: Connection, values: Mapping[str, Any]) -> Sequence[Sequence[Any]]:
        """Execute the statement with values for its named parameters, and return its rows."""
        sql, arguments = self.bind(values)
        rows = list(map(list, execute(connection, sql, [arguments])))
        for index, convert in self._converters:
            for row in rows:
                row[index] = convert(row[index])
        return rows

    def bind(self, values: Mapping[str, Any]) -> tuple[str, list[Any]]:
        """Return the SQL and its positional arguments for the values of the named parameters."""
        arguments: list[Any] = []
        lists = []
        for name, bind in self._parameters:
            value = values[name] if bind.required else bind.value
            if not bind.expanding:
                arguments.append(_format_time(value) if type(value) is datetime else value)
            elif isinstance(value, KeyList):
                arguments += chain.from_iterable(value.keys)
                placeholders = f"({','.join('?' * len(value.keys[0]))})"
                lists.append("VALUES " + ",".join([placeholders] * len(value.keys)))
            else:
                arguments += value
                lists.append(",".join("?" * len(value)))
        return self._template % tuple(lists), arguments


def execute_without_lock(engine: Engine, sql: str) -> list[Any]:
    """Run a statement outside a transaction, which would take the write lock. Raises DBAPIError."""
    try:
        with closing(engine.raw_connection()) as connection:
            cursor: Any = connection.cursor()
            return list(cursor.execute(sql))
    except sqlite3.Error as error:
        raise DBAPIError.instance(sql, None, error, sqlite3.Error) from error


def checkpoint(engine: Engine) -> None:
    """Copy the write-ahead log into the file, as far as readers allow. Raises DBAPIError.

    The next write then reuses the log from its start. The log keeps its size, because another
    program could take any space that it returned to a full disk.
    """
    execute_without_lock(engine, "PRAGMA wal_checkpoint(PASSIVE)")


def _format_time(time: datetime) -> str:
    """Return a time in exactly the format that SQLAlchemy writes, because SQLite compares the text."""
    return time.isoformat(" ", "microseconds")


def execute(connection: Connection, sql: str, value_sets: Sequence[Iterable[Any]]) -> list[Any]:
    """Execute SQL once for each set of values. A SELECT takes one set, and returns its rows.

    To save time, this bypasses SQLAlchemy on the server's own connections, unless they are observed.

    Raises:
        DBAPIError: The statement failed. The error does not contain the values.
    """
    stored = [
        tuple([_format_time(v) if type(v) is datetime else v for v in values])
        for values in value_sets
    ]
    many = len(stored) != 1
    parameters = stored if many else stored[0]
    pooled = connection.connection
    if IS_OWN not in pooled.info or connection.dispatch.before_cursor_execute:
        try:
            result = connection.exec_driver_sql(sql, parameters)
        except DBAPIError as error:
            error.params = None
            raise
        return list(result) if result.returns_rows else []
    cursor: Any = pooled.cursor()
    try:
        return list((cursor.executemany if many else cursor.execute)(sql, parameters))
    except sqlite3.Error as error:
        raise DBAPIError.instance(sql, None, error, sqlite3.Error) from error
    finally:
        cursor.close()
