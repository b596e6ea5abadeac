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

from sqlalchemy import CompoundSelect, Connection, TypeDecorator, UpdateBase
from sqlalchemy.orm import Session

from restante.models import Model
from restante.models.types import AnySelect
from restante.storage import sqlite_statements
from restante.storage.delivery_session import DeliverySession, get_connection
from restante.storage.mysql import rendering
from restante.storage.mysql.batch import StatementResult, execute_batch
from restante.storage.transaction import may_wait, retry_on_duplicate

MAX_DELETE_KEYS = 500
"""The number of keys at which a DELETE is split. MariaDB turns 1,000 IN values into a join."""

Values = Mapping[str, Any]


RowT_co = TypeVar("RowT_co", covariant=True)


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
        self._core = core
        self._templates: dict[bool, str] = {}  # MariaDB and MySQL quote different words.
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
            return list(starmap(self._make_row, self._sqlite.run(connection, values)))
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

    def first(self, session: Session, values: Values) -> RowT_co | None:
        """Execute a SELECT and return its first row, or None."""
        rows = self.rows(session, values)
        return rows[0] if rows else None

    def defer(self, session: Session, values: Values) -> None:
        """Send a write with the session's next statement, or at once if the session cannot defer."""
        connection = get_connection(session)
        if connection.dialect.name == "sqlite":
            self._sqlite.run(connection, values)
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
        """Return the rows of a SELECT for all sets of values, merged as in `defer_merged`."""
        connection = get_connection(session)
        if connection.dialect.name == "sqlite" or not value_sets:
            return [row for values in value_sets for row in self.rows(session, values)]
        results = _execute(session, connection, self._render_merged(connection, value_sets))
        return [self._make_row(*row) for result in results for row in result.rows]

    def defer_merged(self, session: Session, value_sets: Sequence[Values]) -> None:
        """Do the work of one `defer` for each set of values, in a single statement.

        The conditions are joined with OR, and a new value that differs between the sets becomes a
        CASE. The statement must end with its WHERE clause, and no row may match two sets.
        """
        connection = get_connection(session)
        if connection.dialect.name == "sqlite" or not isinstance(session, DeliverySession):
            for values in value_sets:
                self.defer(session, values)
        else:
            session.defer(*self._render_merged(connection, value_sets))

    def _render(self, connection: Connection, values: Values) -> str:
        template = self._get_template(connection.dialect)
        return template % {name: rendering.literal(value) for name, value in values.items()}

    def _render_merged(self, connection: Connection, value_sets: Sequence[Values]) -> list[str]:
        return rendering.render_merged(self._get_template(connection.dialect), value_sets)

    def _get_template(self, dialect: Any) -> str:
        if dialect.is_mariadb not in self._templates:
            self._templates[dialect.is_mariadb] = rendering.compile_template(self._core, dialect)
        return self._templates[dialect.is_mariadb]

    @cached_property
    def _sqlite(self) -> sqlite_statements.SqliteStatement:
        return sqlite_statements.SqliteStatement(self._core)


class BulkInsert:
    """A multi-row INSERT into some columns of a table, sent in as few statements as possible."""

    def __init__(self, model: type[Model], *columns: str) -> None:
        table = model.__table__
        names = ", ".join(f"`{table.c[name].name}`" for name in columns)
        self._prefix = f"INSERT INTO {table.name} ({names}) VALUES "  # noqa: S608 - not user input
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


class BulkDelete:
    """A DELETE of existing rows by primary key that reads and locks no other row.

    The last column of the table's primary key must be an integer.
    """

    def __init__(self, model: type[Model]) -> None:
        table = model.__table__
        self._table, self._columns = table.name, table.primary_key.columns.keys()
        where = " AND ".join(f"`{name}` = ?" for name in self._columns)
        self._sqlite = f"DELETE FROM {table.name} WHERE {where}"  # noqa: S608 - not user input

    def defer(self, session: Session, keys: Sequence[tuple[Any, ...]]) -> None:
        """Delete rows with the session's next statement, or at once if the session cannot defer."""
        if not keys:
            return
        connection = get_connection(session)
        if connection.dialect.name == "sqlite":
            sqlite_statements.execute(connection, self._sqlite, keys)
            return
        render = partial(rendering.render_delete, connection.dialect, self._table, self._columns)
        starts = range(0, len(keys), MAX_DELETE_KEYS)
        _defer(session, connection, [render(keys[i : i + MAX_DELETE_KEYS]) for i in starts])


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
