"""Read all of a tenant's rows in a table, in small batches that each take one short transaction.

A table without a `tenant_id` is reached through its owners (see `models.policies`). Every
batch continues from the key of the previous one, so its cost does not grow with the table.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

from sqlalchemy import (
    Column,
    ColumnElement,
    RowMapping,
    Table,
    UniqueConstraint,
    literal,
    select,
)
from sqlalchemy.orm import Session

from restante.ids import encode_id
from restante.models.accounts import Tenant
from restante.models.policies import POLICIES, Owner
from restante.storage.transaction import Database

Key = Sequence[Any]
BATCH_SIZE = 200


@dataclass(frozen=True, eq=False, slots=True)
class Link:
    """A table and one of the ways in which its rows refer to their owner."""

    table: Table
    owner: Owner

    @property
    def key(self) -> tuple[Column[Any], ...]:
        """Return the columns by which the rows are read in order."""
        return _choose_key(self.table, self.owner.column)


Path = tuple[Link, ...]
"""The links from a table to the tenant table."""


def list_paths(table: Table) -> list[Path]:
    """Return every path from a table to the tenant table. No row lies on two of them."""
    return [
        (Link(table, owner), *rest)
        for owner in POLICIES[table].owners
        for rest in (
            [()] if owner.parent.table is Tenant.__table__ else list_paths(owner.parent.table)
        )
    ]


def walk(
    database: Database, path: Path, tenant_id: bytes, columns: Sequence[Column[Any]]
) -> Iterator[Sequence[RowMapping]]:
    """Yield batches of the tenant's rows at the start of `path`, with `columns` and the key."""
    link, above = path[0], path[1:]
    if not above:
        yield from scan(database, link, [tenant_id], columns)
        return
    parent = link.owner.parent
    for owners in walk(database, above, tenant_id, [parent]):
        yield from scan(database, link, [row[parent] for row in owners], columns)


def scan(
    database: Database,
    link: Link,
    owner_ids: Sequence[bytes],
    columns: Sequence[Column[Any]],
) -> Iterator[Sequence[RowMapping]]:
    """Yield batches of the rows that belong to these owners."""
    prefix = link.owner.prefix
    values = sorted(encode_id(prefix, each) if prefix else each for each in owner_ids)
    read = partial(_read_batch, link=link, values=values, columns=columns)
    after: Key = ()
    while rows := database.read(partial(read, after=after)):
        yield rows
        if len(rows) < BATCH_SIZE:
            return
        after = [rows[-1][column] for column in link.key]


def _read_batch(
    session: Session,
    link: Link,
    values: Sequence[Any],
    columns: Sequence[Column[Any]],
    after: Key,
) -> list[RowMapping]:
    """Read the rows after a key, with one query for each index range that follows it.

    After the key (a, b), these are the rows with the same a and a greater b, and then those with a
    greater a. Unlike one condition with OR, this is an index seek in every database.
    """
    key, owner = link.key, link.table.c[link.owner.column]
    query = select(*dict.fromkeys([*columns, *key]))
    rows: list[RowMapping] = []
    for level in reversed(range(len(after) or 1)):
        conditions = [_equals(c, value) for c, value in zip(key, after[:level], strict=False)]
        if key[0] is not owner:  # No index starts with the owner, so this reads the whole table.
            conditions.append(owner.in_(values))
        if level == 0 and key[0] is owner:
            conditions.append(owner.in_([each for each in values if not after or each > after[0]]))
        elif after:
            conditions.append(_follows(key[level], after[level]))
        statement = query.where(*conditions).order_by(*key[level:]).limit(BATCH_SIZE - len(rows))
        rows += session.execute(statement).mappings()
        if len(rows) == BATCH_SIZE:
            break
    return rows


def _equals(column: Column[Any], value: Any) -> ColumnElement[bool]:
    return column.is_(None) if value is None else column == literal(value, column.type)


def _follows(column: Column[Any], value: Any) -> ColumnElement[bool]:
    """Return `column > value`, where NULL sorts first."""
    return column.is_not(None) if value is None else column > literal(value, column.type)


@cache
def _choose_key(table: Table, owner_column: str) -> tuple[Column[Any], ...]:
    """Return unique columns in the order of an index, which starts with the owner if any does."""
    primary = tuple(table.primary_key)
    if primary[0].name == owner_column:
        return primary
    unique = [tuple(c.columns) for c in table.constraints if isinstance(c, UniqueConstraint)]
    candidates = [
        *(columns for columns in unique if not any(c.nullable for c in columns[1:])),
        # An index ends with the primary key, even if its definition does not say so.
        *(tuple(dict.fromkeys([*index.columns, *primary])) for index in table.indexes),
    ]
    return min(
        (columns for columns in candidates if columns[0].name == owner_column),
        key=lambda columns: (len(columns), [column.name for column in columns]),
        default=primary,
    )
