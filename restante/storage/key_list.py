"""Look up many rows by their keys in one statement, without reading or locking any other row.

With IN or OR, MySQL and MariaDB may prefer to scan a small table, even with FORCE INDEX. A locking
scan waits for the rows of other transactions, and MariaDB keeps a lock on every row that it examines.
A join that starts from a list of keys instead makes one index lookup for each key, in the list's order.

Build the query with `select_by_keys`, and run it with `CompiledStatement.rows_for_keys`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from sqlalchemy import (
    ColumnElement,
    FromClause,
    Subquery,
    TextualSelect,
    and_,
    bindparam,
    column,
    select,
    text,
)
from sqlalchemy.orm import QueryableAttribute

from restante.models.types import AnySelect

Key = tuple[Any, ...]
KeyColumns = Sequence[QueryableAttribute[Any]]


class KeyList(NamedTuple):
    """The value of a statement's parameter `keys`. It has at least one key."""

    keys: Sequence[Key]


class _KeyRows(TextualSelect):
    """SQL text that can be in a join of three tables. Its base class lacks this method."""

    inherit_cache = True

    def is_derived_from(self, _fromclause: FromClause | None) -> bool:
        return False


def select_by_keys(key_columns: KeyColumns, *columns: Any) -> AnySelect:
    """Select the rows with the listed keys. `key_columns` is a table's primary key, or its start."""
    listed, model = build_key_table(key_columns), key_columns[0].class_
    return (
        select(*columns)
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .with_hint(model, "FORCE INDEX (PRIMARY)", "mysql")
        .join_from(listed, model, has_listed_key(key_columns, listed))
    )


def build_key_table(key_columns: KeyColumns) -> Subquery:
    """Return the listed keys as a table. Its columns have SQLite's names: `column1` and so on."""
    columns = [column(f"column{n}", each.type) for n, each in enumerate(key_columns, start=1)]
    keys = text(":keys").bindparams(bindparam("keys", expanding=True))
    return _KeyRows(keys, list(columns)).subquery("listed")


def has_listed_key(key_columns: KeyColumns, listed: Subquery) -> ColumnElement[bool]:
    """Build the condition that joins a table to the result of `build_key_table`."""
    return and_(*(own == wanted for own, wanted in zip(key_columns, listed.c, strict=True)))
