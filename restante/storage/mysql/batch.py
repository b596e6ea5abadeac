"""Send several statements in one round trip, as a multi-statement query.

Only Restante's own connections allow such queries (see `connector`). On any other connection, the
statements are sent one at a time, with the same results.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from restante.storage.mysql.commit_marks import note_change

Row = tuple[Any, ...]

SEPARATOR = ";\n"
MAX_QUERY_BYTES = 1_000_000
"""The approximate size at which a query is split. Servers allow 16 MiB or more by default."""

_RESULTS = "restante_results"
_MAX_LOGGED_CHARACTERS = 500
# Matches a string or hex literal, including one that truncation left unterminated.
_LITERAL = re.compile(r"X?'(?:[^'\\]|\\.|''|\\$)*(?:'|$)", re.DOTALL)


class StatementResult(NamedTuple):
    """The rows of a SELECT, and the number of rows that the statement matched."""

    rows: Sequence[Row]
    rowcount: int


def execute_batch(connection: Connection, statements: Sequence[str]) -> list[StatementResult]:
    """Execute statements in order and return one result for each.

    Raises:
        DBAPIError: A statement failed, and the later ones did not run.
    """
    pooled = connection.connection
    results: list[StatementResult] = []
    try:
        if getattr(pooled.dbapi_connection, "pipelining", False):
            options: dict[str, Any] = {"no_parameters": True, _RESULTS: results}
            for chunk in split_by_size(statements):
                connection.exec_driver_sql(SEPARATOR.join(chunk), execution_options=options)
        else:
            for sql in statements:
                result = connection.exec_driver_sql(sql, execution_options={"no_parameters": True})
                rows = list(map(tuple, result)) if result.returns_rows else []
                results.append(StatementResult(rows, result.rowcount))
    except DBAPIError as error:
        error.statement = redact_sql(statements[len(results)])
        raise
    for sql, (_, rowcount) in zip(statements, results, strict=True):
        if rowcount:
            note_change(pooled.info, sql)
    return results


def collect_results(cursor: Any, sql: str, context: Any) -> bool:
    """Run a query of `execute_batch` and keep all its results. Handles `do_execute_no_params` events.

    SQLAlchemy would read only the first result. Its own cursor stays unused, which also saves it
    the work of describing the columns.
    """
    results = context.execution_options.get(_RESULTS)
    if results is None:
        return False
    reader = cursor.connection.cursor()
    reader.execute(sql)
    while True:
        results.append(StatementResult(reader.fetchall(), reader.rowcount))
        if not reader.nextset():
            return True


def split_by_size(parts: Iterable[str]) -> Iterator[list[str]]:
    """Split statements or rows, in order, into chunks that each fit into one query."""
    chunk: list[str] = []
    length = 0
    for part in parts:
        length += len(part)
        if length > MAX_QUERY_BYTES and chunk:
            yield chunk
            chunk, length = [], len(part)
        chunk.append(part)
    if chunk:
        yield chunk


def redact_sql(sql: str) -> str:
    """Return the start of a statement with its string and binary literals replaced by `?`.

    Errors are logged, so they must not contain users' data.
    """
    return _LITERAL.sub("?", sql[:_MAX_LOGGED_CHARACTERS])
