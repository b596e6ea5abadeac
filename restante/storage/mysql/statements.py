"""Hot-path statements that are compiled once and sent in batches.

They are written in SQLAlchemy Core like all other statements. Executing through SQLAlchemy adds 45
to 250 µs per statement, which is half the time of a single-event request (decision record 0010). On
SQLite that overhead does not matter, so SQLAlchemy executes them as usual.
"""

from __future__ import annotations

import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from functools import cache, partial
from typing import Any, Generic, TypeVar, overload

from sqlalchemy import (
    CompoundSelect,
    Connection,
    Dialect,
    Select,
    Table,
    TypeDecorator,
    UpdateBase,
    bindparam,
    delete,
    insert,
)

from restante.session import Session
from restante.storage.mysql.batch import (
    MAX_QUERY_BYTES,
    StatementResult,
    execute_batch,
    split_by_size,
)
from restante.storage.session import FastSession, get_connection
from restante.storage.transaction import retry_on_duplicate

MAX_MERGED = 50
"""The sets of values in one merged statement. Its CASE costs time quadratic in this number."""

MIN_SAVED_BYTES = 16_000
"""The saving above which a binary value that all rows share is sent once, as a variable.

A smaller saving does not pay for the two extra SET statements.
"""

MAX_DELETE_KEYS = 500
"""The number of keys at which a DELETE is split. MariaDB turns 1,000 IN values into a join."""

_MAX_BYTES_WITHOUT_DEDUPLICATION = 256 * 1024
_PLAIN_TEXT = re.compile(r"[A-Za-z0-9_:*.-]*")

Values = Mapping[str, Any]


RowT_co = TypeVar("RowT_co", bound=tuple[Any, ...], covariant=True)


class CompiledStatement(Generic[RowT_co]):
    """A Core statement with named parameters. A list or a range is the value of an IN.

    Args:
        core: The SELECT or UPDATE.
        row_type: The `NamedTuple` for the rows of a SELECT. Without it, rows are plain tuples.

    Raises:
        TypeError: The fields of `row_type` differ from the selected columns in name or order, or a
            column converts its values, which would work only on SQLite.

    """

    __slots__ = ("_core", "_make_row", "_templates")

    @overload
    def __init__(
        self: CompiledStatement[tuple[Any, ...]],
        core: Select[Any] | CompoundSelect[Any] | UpdateBase,
    ) -> None: ...

    @overload
    def __init__(
        self, core: Select[Any] | CompoundSelect[Any], row_type: type[RowT_co]
    ) -> None: ...

    def __init__(
        self, core: Select[Any] | CompoundSelect[Any] | UpdateBase, row_type: Any = None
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
            if columns != row_type._fields:
                raise TypeError(
                    f"{row_type.__name__} has the fields {row_type._fields}, "
                    f"but the statement selects {columns}."
                )
        # `tuple.__new__` skips the named tuple's constructor, which is written in Python.
        self._make_row: Callable[[Iterable[Any]], RowT_co] = partial(
            tuple.__new__, row_type or tuple
        )

    def rows(self, session: Session, values: Values) -> Sequence[RowT_co]:
        """Execute a SELECT and return its rows."""
        connection = get_connection(session)
        if connection.dialect.name == "sqlite":
            return list(map(self._make_row, connection.execute(self._core, dict(values)).all()))
        (result,) = _execute(session, connection, [self._render(connection, values)])
        return list(map(self._make_row, result.rows))

    def rows_for_each(
        self, session: Session, value_sets: Sequence[Values]
    ) -> list[Sequence[RowT_co]]:
        """Execute a SELECT once for each set of values, in one round trip. Return the rows of each."""
        if not value_sets or get_connection(session).dialect.name == "sqlite":
            return [self.rows(session, values) for values in value_sets]
        connection = get_connection(session)
        results = _execute(session, connection, [self._render(connection, v) for v in value_sets])
        return [list(map(self._make_row, result.rows)) for result in results]

    def first(self, session: Session, values: Values) -> RowT_co | None:
        """Execute a SELECT and return its first row, or None."""
        rows = self.rows(session, values)
        return rows[0] if rows else None

    def defer(self, session: Session, values: Values) -> None:
        """Send an UPDATE with the session's next statement, or at once if the session cannot defer."""
        connection = get_connection(session)
        if connection.dialect.name == "sqlite":
            connection.execute(self._core, dict(values))
        else:
            _defer(session, connection, [self._render(connection, values)])

    def defer_read(
        self, session: Session, values: Values, on_rows: Callable[[Sequence[RowT_co]], None]
    ) -> None:
        """Send a SELECT with the session's next statement, or at once if the session cannot defer.

        `on_rows` receives the rows. See `FastSession.defer_read`.
        """
        connection = get_connection(session)
        if isinstance(session, FastSession) and connection.dialect.name != "sqlite":
            session.defer_read(
                self._render(connection, values),
                lambda rows: on_rows(list(map(self._make_row, rows))),
            )
        else:
            on_rows(self.rows(session, values))

    def rows_merged(self, session: Session, value_sets: Sequence[Values]) -> Sequence[RowT_co]:
        """Return the rows of a SELECT for all sets of values, merged as in `defer_merged`."""
        connection = get_connection(session)
        if connection.dialect.name == "sqlite" or not value_sets:
            return [row for values in value_sets for row in self.rows(session, values)]
        results = _execute(session, connection, self._render_merged(connection, value_sets))
        return [self._make_row(row) for result in results for row in result.rows]

    def defer_merged(self, session: Session, value_sets: Sequence[Values]) -> None:
        """Do the work of one `defer` for each set of values, in a single statement.

        The conditions are joined with OR, and a new value that differs between the sets becomes a
        CASE. The statement must end with its WHERE clause, and no row may match two sets.
        """
        connection = get_connection(session)
        if connection.dialect.name == "sqlite" or not isinstance(session, FastSession):
            for values in value_sets:
                self.defer(session, values)
        else:
            session.defer(*self._render_merged(connection, value_sets))

    def _render(self, connection: Connection, values: Values) -> str:
        template = self._get_template(connection.dialect)
        return template % {name: literal(value) for name, value in values.items()}

    def _render_merged(self, connection: Connection, value_sets: Sequence[Values]) -> list[str]:
        template = self._get_template(connection.dialect)
        statements: list[str] = []
        sets: list[dict[str, str]] = []
        length = 0
        for values in value_sets:
            sets.append({name: literal(value) for name, value in values.items()})
            length += sum(map(len, sets[-1].values()))
            if len(sets) == MAX_MERGED or length > MAX_QUERY_BYTES:
                statements.append(_merge(template, sets))
                sets, length = [], 0
        return [*statements, _merge(template, sets)] if sets else statements

    def _get_template(self, dialect: Any) -> str:
        template = self._templates.get(dialect.is_mariadb)
        if template is None:
            template = self._templates[dialect.is_mariadb] = self._compile(dialect)
        return template

    def _compile(self, dialect: Dialect) -> str:
        compiled: Any = self._core.compile(dialect=dialect)
        text: str = compiled.string
        for name, bind in compiled.binds.items():
            if bind.expanding:
                text = text.replace(f"IN (__[POSTCOMPILE_{name}])", f"%({name})s")
            if not bind.required:  # The value is a constant in the statement.
                constant = literal(bind.effective_value).replace("%", "%%")
                text = text.replace(f"%({name})s", constant)
        return text


@cache
def _split_at_where(template: str) -> tuple[str, str]:
    """Return the SQL before and after the last WHERE. Raise ValueError if it cannot be merged."""
    head, _, where = template.rpartition("WHERE ")
    is_in_subquery = where.count(")") > where.count("(")
    if not head or is_in_subquery or re.search(r"\b(SELECT|BY|LIMIT|FOR|LOCK)\b", where):
        raise ValueError(f"Merging needs a final WHERE clause without a subquery: {template}")
    return head, where


def _merge(template: str, sets: Sequence[Mapping[str, str]]) -> str:
    """Fill a template that ends with its WHERE clause with several sets of SQL literals."""
    head, where = _split_at_where(template)
    conditions = [where % texts for texts in sets]
    merged = dict(sets[0])
    for name, first in sets[0].items():
        if f"%({name})s" in head and any(texts[name] != first for texts in sets):
            cases = [f"WHEN {c} THEN {t[name]}" for c, t in zip(conditions, sets, strict=True)]
            merged[name] = f"CASE {' '.join(cases)} END"
    return f"{head % merged}WHERE {' OR '.join(conditions)}"


def as_range(numbers: Sequence[int]) -> Sequence[int]:
    """Return distinct numbers as a range if they are consecutive, and otherwise as a list.

    A range becomes BETWEEN instead of IN, so the server scans adjacent rows instead of looking up
    each.
    """
    lowest, highest = min(numbers), max(numbers)
    return range(lowest, highest + 1) if highest - lowest + 1 == len(numbers) else list(numbers)


class BulkInsert:
    """A multi-row INSERT into some columns of a table, sent in as few statements as possible."""

    __slots__ = ("_columns", "_prefixes", "_table")

    def __init__(self, table: Table, *columns: str) -> None:
        self._table, self._columns = table, columns
        self._prefixes: dict[bool, str] = {}

    def defer(self, session: Session, rows: Sequence[tuple[Any, ...]]) -> None:
        """Insert rows with the session's next statement, or at once if the session cannot defer.

        Each row has one value for every column, in the order given to the constructor.
        """
        if not rows:
            return
        connection = get_connection(session)
        if connection.dialect.name == "sqlite":
            named = [dict(zip(self._columns, row, strict=True)) for row in rows]
            connection.execute(insert(self._table), named)
        else:
            _defer(session, connection, self._render(connection, rows))

    def run_or_retry(self, session: Session, rows: Sequence[tuple[Any, ...]]) -> None:
        """Insert rows now, with `retry_on_duplicate`."""
        if rows:
            with retry_on_duplicate():
                self.defer(session, rows)
                session.connection()  # This sends the deferred statements.

    def _render(self, connection: Connection, rows: Sequence[tuple[Any, ...]]) -> list[str]:
        prefix = self._prefix(connection.dialect)
        if len(rows) == 1:
            return [f"{prefix}({','.join([literal(value) for value in rows[0]])})"]
        columns = [_render_column(column) for column in zip(*rows, strict=True)]
        variables = _extract_variables(columns, len(rows))
        statements = [
            f"{prefix}({'),('.join(chunk)})"
            for chunk in split_by_size(_join_rows(columns, len(rows)))
        ]
        if not variables:
            return statements
        # User variables last as long as the connection, so clear them afterwards.
        assignments = ",".join(f"{name}={text}" for name, text in variables.items())
        resets = ",".join(f"{name}=NULL" for name in variables)
        return [f"SET {assignments}", *statements, f"SET {resets}"]

    def _prefix(self, dialect: Any) -> str:
        prefix = self._prefixes.get(dialect.is_mariadb)
        if prefix is None:
            quote = dialect.identifier_preparer.quote
            names = ", ".join(quote(name) for name in self._columns)
            prefix = f"INSERT INTO {quote(self._table.name)} ({names}) VALUES "  # noqa: S608 - not user input
            self._prefixes[dialect.is_mariadb] = prefix
        return prefix


class BulkDelete:
    """A DELETE of existing rows by primary key that reads and locks no other row.

    The last column of the table's primary key must be an integer.
    """

    __slots__ = ("_columns", "_core", "_table")

    def __init__(self, table: Table) -> None:
        self._table, self._columns = table.name, table.primary_key.columns.keys()
        self._core = delete(table).where(*(key == bindparam(key.name) for key in table.primary_key))

    def defer(self, session: Session, keys: Sequence[tuple[Any, ...]]) -> None:
        """Delete rows with the session's next statement, or at once if the session cannot defer."""
        if not keys:
            return
        connection = get_connection(session)
        if connection.dialect.name == "sqlite":
            named = [dict(zip(self._columns, key, strict=True)) for key in keys]
            connection.execute(self._core, named)
            return
        starts = range(0, len(keys), MAX_DELETE_KEYS)
        chunks = (keys[start : start + MAX_DELETE_KEYS] for start in starts)
        _defer(session, connection, [self._render(connection.dialect, chunk) for chunk in chunks])

    def _render(self, dialect: Any, keys: Sequence[tuple[Any, ...]]) -> str:
        numbers_by_prefix: dict[tuple[Any, ...], list[int]] = defaultdict(list)
        for key in keys:
            numbers_by_prefix[key[:-1]].append(key[-1])
        where = " OR ".join(self._match(*group) for group in numbers_by_prefix.items())
        # Both servers prefer to scan a small table, even with FORCE INDEX, and the scan waits for
        # the rows of other transactions. These two forms make them use the key. With a LIMIT,
        # sql_safe_updates never rejects the statement.
        verb = (
            "SET STATEMENT sql_safe_updates=1 FOR DELETE"
            if dialect.is_mariadb
            else f"DELETE /*+ INDEX({self._table} PRIMARY) */"
        )
        return f"{verb} FROM {self._table} WHERE {where} LIMIT {len(keys)}"

    def _match(self, prefix: tuple[Any, ...], numbers: list[int]) -> str:
        """Return the condition for the keys that differ only in their last column."""
        *names, last = self._columns
        equal = "".join(
            f"`{name}`={literal(value)} AND " for name, value in zip(names, prefix, strict=True)
        )
        run = as_range(numbers)
        if isinstance(run, range) and len(run) > 2:
            # A range scan also locks the row after its end, so the range stops one row early.
            return f"{equal}(`{last}` {literal(run[:-1])} OR `{last}`={run[-1]})"
        return f"{equal}`{last}` {literal(numbers)}"


def _render_column(values: Sequence[Any]) -> str | list[str]:
    """Return a column's values as SQL literals, or as a single literal if they are all equal."""
    if values.count(values[0]) == len(values):
        return literal(values[0])
    kinds = set(map(type, values))
    if kinds == {int}:
        return list(map(str, values))
    if kinds == {bytes} and sum(map(len, values)) <= _MAX_BYTES_WITHOUT_DEDUPLICATION:
        return [f"X'{value.hex()}'" for value in values]
    texts = {value: literal(value) for value in set(values)}
    return [texts[value] for value in values]


def _extract_variables(columns: list[str | list[str]], row_count: int) -> dict[str, str]:
    """Replace large shared binary literals in `columns` with variables. Return them by name."""
    variables: dict[str, str] = {}
    for index, column in enumerate(columns):
        if (
            isinstance(column, str)
            and (row_count - 1) * len(column) > MIN_SAVED_BYTES
            and column[0] == "X"
        ):
            columns[index] = name = f"@restante_{index}"
            variables[name] = column
    return variables


def _join_rows(columns: Sequence[str | list[str]], count: int) -> Iterator[str]:
    """Yield the comma-separated values of each row."""
    expanded = [[column] * count if isinstance(column, str) else column for column in columns]
    return map(",".join, zip(*expanded, strict=True))


def literal(value: Any) -> str:
    """Return a value as SQL. A list becomes `IN (...)`, and a range becomes `BETWEEN ... AND ...`.

    A string with any special character is sent in hexadecimal, so it needs no escaping in any SQL
    mode. No value can therefore end its statement and start another.
    """
    kind = type(value)
    if kind is int:
        return str(value)
    if value is None:
        return "NULL"
    if kind is bytes:
        return f"X'{value.hex()}'"
    if kind is datetime:
        return f"'{value}'"
    if kind is list:
        return f"IN ({','.join([literal(item) for item in value]) or 'NULL'})"
    if kind is range:
        return f"BETWEEN {value[0]} AND {value[-1]}"
    if isinstance(value, int):  # Integer enums and booleans.
        return str(int(value))
    if isinstance(value, str):
        is_plain = _PLAIN_TEXT.fullmatch(value)
        return f"'{value}'" if is_plain else f"_utf8mb4 X'{value.encode().hex()}'"
    if kind is float and math.isfinite(value):
        return repr(value)
    raise TypeError(f"Cannot use a value of type {kind.__name__} as an SQL literal.")


def _defer(session: Session, connection: Connection, statements: list[str]) -> None:
    if isinstance(session, FastSession):
        session.defer(*statements)
    else:
        execute_batch(connection, statements)


def _execute(
    session: Session, connection: Connection, statements: list[str]
) -> list[StatementResult]:
    return (
        session.execute_batch(*statements)
        if isinstance(session, FastSession)
        else execute_batch(connection, statements)
    )
