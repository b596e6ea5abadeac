"""Limit the bytes that a transaction deletes, copies or updates.

A replication group rolls back a transaction above 150 MB, and a retry would build the same batch.
By default, MySQL logs a deleted row in full, and an updated row twice, whichever column changes.
A limit on the number of rows is therefore enough only for tables whose rows are all small.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial
from operator import attrgetter
from typing import Any, NamedTuple, TypeVar

from sqlalchemy import (
    ColumnElement,
    Delete,
    LargeBinary,
    String,
    Table,
    Update,
    and_,
    func,
    literal_column,
    select,
)
from sqlalchemy.orm import QueryableAttribute, Session

from restante.models.types import AnySelect, as_stored
from restante.storage.keyset import is_after, is_up_to
from restante.storage.loading import change_rows
from restante.storage.transaction import Database, TransactionLocal

T = TypeVar("T")

BATCH_BYTES = 4 * 1024 * 1024
"""The size of a batch's rows together. Only a batch of one item can exceed it."""
RANGE_ROWS = 500
"""The most rows in a range of `iter_ranges`."""

_FIXED_COLUMN_BYTES = 16
_FIRST_STEP = 25
_get_row_bytes = attrgetter("row_bytes")
_WAS_CUT = TransactionLocal[bool]()


class BatchResult(NamedTuple):
    """How many items a batch had, and whether it left others because of their size."""

    items: int
    was_cut: bool


def run_batch(database: Database, work: Callable[[Session], int]) -> BatchResult:
    """Run a function that uses `fit_batch`, and that returns its number of items."""
    return database.run(lambda session: BatchResult(work(session), bool(_WAS_CUT.get(session))))


def fit_batch(
    session: Session, items: Sequence[T], measure: Callable[[Sequence[T]], int]
) -> Sequence[T]:
    """Return the leading items that fit into `BATCH_BYTES`, and always at least the first one.

    `measure` returns the bytes of some items together.
    """
    count = _count_fitting(items, measure)
    if count < len(items):
        _WAS_CUT.setdefault(session, True)
    return items[:count]


def fit_rows(session: Session, rows: Sequence[T]) -> Sequence[T]:
    """Like `fit_batch`, for the rows of a query that selects `row_bytes`."""
    return fit_batch(session, rows, lambda some: sum(map(_get_row_bytes, some)))


def fit_ids(
    session: Session, ids: Sequence[bytes], *columns: QueryableAttribute[Any] | ColumnElement[Any]
) -> Sequence[bytes]:
    """Like `fit_batch`, for ids that each stand for the rows that have it in one of the columns."""
    return fit_batch(session, ids, partial(measure_ids, session, columns=columns))


def split_rows(
    rows: Sequence[T], size: Callable[[T], int] = _get_row_bytes
) -> Iterator[Sequence[T]]:
    """Split the rows of a query that selects `row_bytes` into batches."""
    while rows:
        count = _count_fitting(rows, lambda some: sum(map(size, some)))
        yield rows[:count]
        rows = rows[count:]


def iter_ranges(
    run: Callable[[Callable[[Session], Any]], Any],
    table: Table,
    *conditions: ColumnElement[bool],
    after: Sequence[Any] | None = None,
) -> Iterator[ColumnElement[bool]]:
    """Yield a condition for each batch of a table's matching rows, in the order of the primary key.

    Args:
        run: Calls a function with a session, as `Database.run` does.
        after: The primary key after which to start.
    """
    key = list(table.primary_key)
    sizes = select(*map(as_stored, key), row_bytes(table)).where(*conditions)
    sizes = sizes.order_by(*key).limit(RANGE_ROWS)
    while True:
        start = [] if after is None else [is_after(key, after)]
        rows = run(partial(_load_all, query=sizes.where(*start)))
        for batch in split_rows(rows):
            start = [] if after is None else [is_after(key, after)]
            after = batch[-1][: len(key)]
            yield and_(*conditions, *start, is_up_to(key, after))
        if len(rows) < RANGE_ROWS:
            return


def change_in_batches(
    database: Database, statement: Update | Delete, *conditions: ColumnElement[bool]
) -> int:
    """Apply a statement to the matching rows in many transactions, and return the number of rows."""
    table: Any = statement.entity_description["table"]
    return sum(
        database.run(partial(change_rows, statement=statement.where(in_range)))
        for in_range in iter_ranges(database.read, table, *conditions)
    )


@cache
def row_bytes(table: Table) -> ColumnElement[int]:
    """Build the SQL expression `row_bytes`, which estimates the size of a table's row."""
    total: ColumnElement[int] = literal_column(str(_FIXED_COLUMN_BYTES * len(table.c)))
    for column in table.c:
        if isinstance(as_stored(column).type, LargeBinary | String):
            total = total + func.coalesce(func.length(column), literal_column("0"))
    return total.label("row_bytes")


def select_bytes(column: Any, ids: Sequence[bytes]) -> AnySelect:
    """Select the total size of the rows that have one of the ids in a column."""
    return select(func.sum(row_bytes(column.table))).where(column.in_(ids))


def measure_ids(session: Session, ids: Sequence[bytes], columns: Sequence[Any]) -> int:
    """Return the size of the rows that have one of the ids in one of the columns."""
    return add_sums(session, [select_bytes(column, ids) for column in columns]) if ids else 0


def add_sums(session: Session, queries: Sequence[AnySelect]) -> int:
    """Run several queries for a sum in one statement, and return their total."""
    sums = session.execute(select(*(query.scalar_subquery() for query in queries))).one()
    return sum(int(each or 0) for each in sums)


def _count_fitting(items: Sequence[T], measure: Callable[[Sequence[T]], int]) -> int:
    """Measure in growing steps, because InnoDB reads a whole value to find its length."""
    if len(items) < 2:
        return len(items)
    count, room, step = 0, BATCH_BYTES, _FIRST_STEP
    while following := items[count : count + step]:
        size = measure(following)
        if size <= room:
            count, room, step = count + len(following), room - size, 2 * step
        elif len(following) > 1:
            step = max(1, len(following) * room // size)
        else:
            break
    return max(1, count)


def _load_all(session: Session, query: AnySelect) -> Sequence[Any]:
    return session.execute(query).all()
