"""Compare a key of several columns with a position, for keyset pagination.

A loop or a list that continues after its last row must seek that row in the index. Otherwise each
batch reads all earlier rows with the same first column, and the whole loop takes quadratic time.
No single form of the condition gives a seek everywhere. SQLite needs the row value
`(a, b) > (x, y)`, and MySQL and MariaDB need `a > x OR (a = x AND b > y)`.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from typing import Any

from sqlalchemy import ColumnElement, SQLColumnExpression, and_, literal, or_, tuple_
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.sql.expression import FunctionElement

Columns = Sequence[SQLColumnExpression[Any]]
Operator = Callable[[Any, Any], Any]


def is_after(
    columns: Columns, position: Sequence[Any], *, descending: bool = False
) -> ColumnElement[bool]:
    """Return the condition for the rows that follow `position` when sorted by `columns`.

    Args:
        columns: The sort key, in the order of an index. Rows in which one is NULL never match.
        position: One value for each column.
        descending: Whether all columns are sorted with the greatest value first.
    """
    follows = operator.lt if descending else operator.gt
    return _compare(columns, position, follows, follows)


def is_up_to(
    columns: Columns, position: Sequence[Any], *, descending: bool = False
) -> ColumnElement[bool]:
    """Return the opposite of `is_after`: the row at `position`, and the rows before it."""
    if descending:
        return _compare(columns, position, operator.gt, operator.ge)
    return _compare(columns, position, operator.lt, operator.le)


def _compare(
    columns: Columns, position: Sequence[Any], strictly: Operator, whole: Operator
) -> ColumnElement[bool]:
    """Compare two keys with the operator `whole`. `strictly` is that operator without equality."""
    key: Sequence[Any] = columns
    pairs = [(c, literal(value, c.type)) for c, value in zip(key, position, strict=True)]
    ranges = []
    for index, (column, value) in enumerate(pairs):
        compare = whole if index == len(pairs) - 1 else strictly
        same_prefix = [earlier == its_value for earlier, its_value in pairs[:index]]
        ranges.append(and_(*same_prefix, compare(column, value)))
    row_value = whole(tuple_(*key), tuple_(*(value for _, value in pairs)))
    return _Comparison(row_value, or_(*ranges))


class _Comparison(FunctionElement[bool]):
    """Holds the two forms of a condition, of which each database gets one."""

    inherit_cache = True


@compiles(_Comparison)
def _compile_ranges(element: _Comparison, compiler: Any, **kw: Any) -> str:
    _, ranges = element.clauses
    return f"({compiler.process(ranges, **kw)})"


@compiles(_Comparison, "sqlite")
def _compile_row_value(element: _Comparison, compiler: Any, **kw: Any) -> str:
    row_value, _ = element.clauses
    return f"({compiler.process(row_value, **kw)})"
