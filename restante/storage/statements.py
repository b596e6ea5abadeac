"""Hot-path statements that are compiled once and sent in batches.

They are written in SQLAlchemy Core like all other statements. Executing through SQLAlchemy adds 45
to 250 µs per statement, which is half the time of a single-event request.
See docs/explanation/decisions.md#precompile-frequent-statements.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import cached_property, partial
from itertools import starmap
from typing import Any, Generic, TypeVar, overload

from sqlalchemy import (
    CompoundSelect,
    Connection,
    Table,
    TypeDecorator,
    UpdateBase,
    bindparam,
    update,
)
from sqlalchemy.orm import Session

from restante.models import Model
from restante.models.types import AnySelect
from restante.storage import sqlite_statements
from restante.storage.delivery_session import DeliverySession, get_connection
from restante.storage.key_list import Key, KeyList
from restante.storage.mysql import rendering
from restante.storage.mysql.batch import Row, StatementResult, execute_batch
from restante.storage.mysql.oceanbase import is_oceanbase
from restante.storage.transaction import may_wait, retry_on_duplicate

MAX_KEYS = 500
"""The number of keys at which a statement is split."""
LARGE_VALUE_BYTES = 500
"""About the size of a completed event's content. See `_move_if_large`."""

Values = Mapping[str, Any]


T = TypeVar("T")
RowT_co = TypeVar("RowT_co", covariant=True)


class _Sql:
    """A Core statement, which is compiled for each kind of database on its first use."""

    def __init__(self, core: AnySelect | CompoundSelect[Any] | UpdateBase) -> None:
        self._core = core
        self._templates: dict[tuple[bool, bool], str] = {}

    def get_template(self, dialect: Any) -> str:
        product = dialect.is_mariadb, is_oceanbase(dialect)  # Their quotes and hints differ.
        if product not in self._templates:
            self._templates[product] = rendering.compile_template(self._core, dialect)
        return self._templates[product]

    @cached_property
    def sqlite(self) -> sqlite_statements.SqliteStatement:
        return sqlite_statements.SqliteStatement(self._core)


class CompiledStatement(Generic[RowT_co]):
    """A Core statement with named parameters. A list or a range is the value of an IN.

    Args:
        core: The SELECT or UPDATE.
        row_type: The named tuple or dataclass for a SELECT's rows. The default is a plain tuple.

    Raises:
        TypeError: The fields of `row_type` differ from the selected columns in name or order, or a
            column converts its values, which would work only on SQLite.

    """

    @overload
    def __init__(
        self: CompiledStatement[tuple[Any, ...]],
        core: AnySelect | CompoundSelect[Any] | UpdateBase,
    ) -> None: ...

    @overload
    def __init__(self, core: AnySelect | CompoundSelect[Any], row_type: type[RowT_co]) -> None: ...

    def __init__(
        self, core: AnySelect | CompoundSelect[Any] | UpdateBase, row_type: Any = None
    ) -> None:
        for column in core.exported_columns:
            if isinstance(column.type, TypeDecorator):
                raise TypeError(
                    f"A compiled statement cannot convert {column}. Select it as stored."
                )
        self._sql = _Sql(core)
        if row_type is not None and not isinstance(core, UpdateBase):
            columns = tuple(core.selected_columns.keys())
            if columns != row_type.__match_args__:
                raise TypeError(
                    f"{row_type.__name__} has the fields {row_type.__match_args__}, "
                    f"but the statement selects {columns}."
                )
        self._make_row: Callable[..., RowT_co] = row_type or (lambda *values: values)

    def rows(self, session: Session, values: Values) -> Sequence[RowT_co]:
        """Execute a SELECT and return its rows."""
        connection = get_connection(session)
        if connection.dialect.name == "sqlite":
            return list(starmap(self._make_row, self._sql.sqlite.run(connection, values)))
        (result,) = _execute(session, connection, [self._render(connection, values)])
        return list(starmap(self._make_row, result.rows))

    def rows_for_each(
        self, session: Session, value_sets: Sequence[Values]
    ) -> list[Sequence[RowT_co]]:
        """Execute a SELECT once for each set of values, in one round trip. Return the rows of each."""
        if not value_sets or get_connection(session).dialect.name == "sqlite":
            return [self.rows(session, values) for values in value_sets]
        connection = get_connection(session)
        results = _execute(session, connection, [self._render(connection, v) for v in value_sets])
        return [list(starmap(self._make_row, result.rows)) for result in results]

    def rows_for_keys(self, session: Session, keys: Sequence[Key]) -> list[RowT_co]:
        """Execute a SELECT from `key_list` for distinct keys. It locks rows in the order of the keys."""
        results = self.rows_for_each(session, [{"keys": KeyList(part)} for part in _split(keys)])
        return [row for rows in results for row in rows]

    def first(self, session: Session, values: Values) -> RowT_co | None:
        """Execute a SELECT and return its first row, or None."""
        rows = self.rows(session, values)
        return rows[0] if rows else None

    def defer(self, session: Session, values: Values) -> None:
        """Send a write with the session's next statement, or at once if the session cannot defer."""
        connection = get_connection(session)
        if connection.dialect.name == "sqlite":
            self._sql.sqlite.run(connection, values)
        else:
            _defer(session, connection, [self._render(connection, values)])

    def defer_read(
        self, session: Session, values: Values, on_rows: Callable[[Sequence[RowT_co]], None]
    ) -> None:
        """Send a SELECT with the session's next statement, or at once if the session cannot defer.

        `on_rows` receives the rows. See `DeliverySession.defer_read`.
        """
        connection = get_connection(session)
        if isinstance(session, DeliverySession) and connection.dialect.name != "sqlite":
            session.defer_read(
                self._render(connection, values),
                lambda rows: on_rows(list(starmap(self._make_row, rows))),
            )
        else:
            on_rows(self.rows(session, values))

    def rows_merged(self, session: Session, value_sets: Sequence[Values]) -> Sequence[RowT_co]:
        """Return the rows of a SELECT for all sets of values, with its conditions joined by OR.

        The statement must end with its WHERE clause, and no row may match two sets.
        """
        connection = get_connection(session)
        if connection.dialect.name == "sqlite" or not value_sets:
            return [row for values in value_sets for row in self.rows(session, values)]
        sql = rendering.render_merged(self._sql.get_template(connection.dialect), value_sets)
        (result,) = _execute(session, connection, [sql])
        return list(starmap(self._make_row, result.rows))

    def _render(self, connection: Connection, values: Values) -> str:
        return rendering.fill_template(self._sql.get_template(connection.dialect), values)


class BulkInsert:
    """A multi-row INSERT into some columns of a table, sent in as few statements as possible.

    With `replace`, a row takes the place of an existing one with the same primary key.
    """

    def __init__(self, model: type[Model], *columns: str, replace: bool = False) -> None:
        table, verb = model.__table__, "REPLACE" if replace else "INSERT"
        names = ", ".join(f"`{model.__mapper__.c[name].name}`" for name in columns)
        self._prefix = f"{verb} INTO {table.name} ({names}) VALUES "
        self._sqlite = f"{self._prefix}({','.join('?' * len(columns))})"

    def defer(self, session: Session, rows: Sequence[tuple[Any, ...]]) -> None:
        """Insert rows with the session's next statement, or at once if the session cannot defer.

        Each row has one value for every column, in the order given to the constructor.
        """
        if not rows:
            return
        connection = get_connection(session)
        if connection.dialect.name == "sqlite":
            sqlite_statements.execute(connection, self._sqlite, rows)
        else:
            _defer(session, connection, rendering.render_insert(self._prefix, rows))

    def run_or_retry(self, session: Session, rows: Sequence[tuple[Any, ...]]) -> None:
        """Insert rows, so that a duplicate makes the transaction run again.

        A transaction that may not wait defers the insert, because `group_commit` runs it again
        after any error.
        """
        if rows:
            with retry_on_duplicate():
                self.defer(session, rows)
                if may_wait(session):
                    session.connection()  # This sends the deferred statements.


class BulkUpdate:
    """An UPDATE of existing rows by primary key, in which each row has its own values.

    Args:
        model: The table.
        columns: The columns for which each row has a value.
        inputs: The names of each row's further values, which only `expressions` use.
        clears: Large columns to set to NULL, in such a way that their space is reused.
        expressions: The new values of other columns. They can use a row's values with `bindparam`.
    """

    def __init__(
        self,
        model: type[Model],
        *columns: str,
        inputs: Sequence[str] = (),
        clears: Sequence[str] = (),
        **expressions: Any,
    ) -> None:
        table = model.__table__
        self._sqlite_move = ""
        if clears:
            expressions |= dict.fromkeys(clears)
            self._sqlite_move = f", {_move_if_large(table, clears)}"
        own = {name: bindparam(name, type_=table.c[name].type) for name in columns}
        statement = update(model).with_hint("FORCE INDEX (PRIMARY)", dialect_name="mysql")
        self._sql = _Sql(statement.values(own | expressions))
        self._parameters = (*columns, *inputs)
        self._key_columns = table.primary_key.columns.keys()
        self._sqlite_where = _match_key(self._key_columns)

    def defer(self, session: Session, rows: Sequence[tuple[Key, Row]]) -> None:
        """Update rows with the session's next statement, or at once if the session cannot defer.

        Each item has a distinct primary key, and the values for `columns` and `inputs` in order.
        """
        if not rows:
            return
        connection = get_connection(session)
        if connection.dialect.name == "sqlite":
            self._run_on_sqlite(connection, rows)
            return
        template = self._sql.get_template(connection.dialect)
        render = partial(rendering.render_update, template, self._key_columns, self._parameters)
        _defer(session, connection, [sql for part in _split(rows) for sql in render(part)])

    def _run_on_sqlite(self, connection: Connection, rows: Sequence[tuple[Key, Row]]) -> None:
        arguments = {}
        for values in {values for _, values in rows}:
            named = dict(zip(self._parameters, values, strict=True))
            sql, arguments[values] = self._sql.sqlite.bind(named)
        value_sets = [(*arguments[values], *key) for key, values in rows]
        sql = f"{sql}{self._sqlite_move} WHERE {self._sqlite_where}"
        sqlite_statements.execute(connection, sql, value_sets)


class BulkDelete:
    """A DELETE of existing rows by primary key that reads and locks no other row."""

    def __init__(self, model: type[Model] | Table) -> None:
        table = model if isinstance(model, Table) else model.__table__
        self._table, self._columns = table.name, table.primary_key.columns.keys()
        self._sqlite = f"DELETE FROM {table.name} WHERE {_match_key(self._columns)}"  # noqa: S608 - not user input

    def defer(self, session: Session, keys: Sequence[Key]) -> None:
        """Delete rows with the session's next statement, or at once if the session cannot defer."""
        if not keys:
            return
        connection = get_connection(session)
        if connection.dialect.name == "sqlite":
            sqlite_statements.execute(connection, self._sqlite, keys)
            return
        render = partial(rendering.render_delete, connection.dialect, self._table, self._columns)
        _defer(session, connection, [render(part) for part in _split(keys)])


def _move_if_large(table: Table, columns: Sequence[str]) -> str:
    """Return the SQLite assignment that moves a row to the table's end if one of the columns is large.

    SQLite adds rows only at the end of a table, so it never uses the gap that a shortened row leaves.
    A page that its rows have left is reused. Moving a small row would leave a larger gap than it closes.
    """
    end = f"(SELECT max(rowid) + 1 FROM {table.name})"  # noqa: S608 - not user input
    is_large = " OR ".join(f"length(`{name}`) > {LARGE_VALUE_BYTES}" for name in columns)
    return f"rowid = CASE WHEN {is_large} THEN {end} ELSE rowid END"


def _match_key(columns: Sequence[str]) -> str:
    return " AND ".join(f"`{name}` = ?" for name in columns)


def _split(items: Sequence[T]) -> list[Sequence[T]]:
    return [items[start : start + MAX_KEYS] for start in range(0, len(items), MAX_KEYS)]


def _defer(session: Session, connection: Connection, statements: list[str]) -> None:
    if isinstance(session, DeliverySession):
        session.defer(*statements)
    else:
        execute_batch(connection, statements)


def _execute(
    session: Session, connection: Connection, statements: list[str]
) -> list[StatementResult]:
    if isinstance(session, DeliverySession):
        return session.execute_batch(*statements)
    return execute_batch(connection, statements)
