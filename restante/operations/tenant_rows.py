"""Read all of a tenant's rows in a table, in small batches that each take one short transaction.

A table without a `tenant_id` is reached through its owners (see `storage.tables.policies`). Every
batch continues from the key of the previous one, so its cost does not grow with the table.
"""

from __future__ import annotations

import operator
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache, partial, reduce
from itertools import accumulate
from typing import Any, NamedTuple, TypeVar

from sqlalchemy import (
    Column,
    ColumnElement,
    LargeBinary,
    RowMapping,
    Table,
    UniqueConstraint,
    func,
    literal,
    select,
)

from restante.context import PAGE_BYTES
from restante.session import Session
from restante.storage.ids import encode_id
from restante.storage.tables.accounts import tenant
from restante.storage.tables.policies import POLICIES, Owner
from restante.storage.transaction import Database

T = TypeVar("T")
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


class Cursor(NamedTuple):
    """How far the rows of some owners have been read: up to and including the key `after`."""

    owner_ids: Sequence[bytes]
    after: Key


Position = Sequence[Cursor]
"""One cursor for each link of a path."""


def list_paths(table: Table) -> list[Path]:
    """Return every path from a table to the tenant table. No row lies on two of them."""
    if table is tenant:
        return [(Link(tenant, Owner("tenant_id", tenant.c.tenant_id)),)]
    return [
        (Link(table, owner), *rest)
        for owner in POLICIES[table].owners
        for rest in ([()] if owner.parent.table is tenant else list_paths(owner.parent.table))
    ]


def run_batch(database: Database, work: Callable[[Session], T]) -> T:
    """Run one of many transactions. SQLite has one writer, so the server gets half of the time."""
    started_at = time.monotonic()
    result = database.run(work)
    if database.engine.dialect.name == "sqlite":
        time.sleep(min(time.monotonic() - started_at, 0.1))
    return result


def walk(
    database: Database,
    path: Path,
    tenant_id: bytes,
    columns: Sequence[Column[Any]],
    position: Position = (),
) -> Iterator[tuple[Sequence[RowMapping], Position]]:
    """Yield batches of the tenant's rows at the start of `path`, each with the position after it.

    Args:
        columns: The columns to read. The rows also have the columns of the key.
        position: A position from an earlier walk, after which this one continues.
    """
    link, above = path[0], path[1:]
    if position:
        owner_ids, after = position[0]
        for rows, key in scan(database, link, owner_ids, columns, after):
            yield rows, [Cursor(owner_ids, key), *position[1:]]
    for owner_ids, outer in _walk_owners(database, link, above, tenant_id, position):
        for rows, key in scan(database, link, owner_ids, columns):
            yield rows, [Cursor(owner_ids, key), *outer]


def scan(
    database: Database,
    link: Link,
    owner_ids: Sequence[bytes],
    columns: Sequence[Column[Any]],
    after: Key = (),
) -> Iterator[tuple[Sequence[RowMapping], Key]]:
    """Yield batches of the rows that belong to these owners, each with the key of its last row."""
    key, prefix = link.key, link.owner.prefix
    values = sorted(encode_id(prefix, each) if prefix else each for each in owner_ids)
    has_more = True
    while has_more:
        read = partial(_read_batch, link=link, values=values, columns=columns, after=after)
        rows, has_more = run_batch(database, read)
        if not rows:
            return
        after = [rows[-1][column] for column in key]
        yield rows, after


def _walk_owners(
    database: Database, link: Link, above: Path, tenant_id: bytes, position: Position
) -> Iterator[tuple[Sequence[bytes], Position]]:
    """Yield the batches of owner ids that come after `position`."""
    parent = link.owner.parent
    if above:
        for rows, outer in walk(database, above, tenant_id, [parent], position[1:]):
            yield [row[parent] for row in rows], outer
    elif not position:
        yield [tenant_id], ()


def _read_batch(
    session: Session, link: Link, values: Sequence[Any], columns: Sequence[Column[Any]], after: Key
) -> tuple[list[RowMapping], bool]:
    """Return a batch with about a page of payload at most, and whether more rows may follow."""
    limit = BATCH_SIZE
    lengths: list[ColumnElement[Any]] = [
        func.coalesce(func.length(c), 0) for c in columns if isinstance(c.type, LargeBinary)
    ]
    if lengths:
        size = reduce(operator.add, lengths).label("size")
        totals = accumulate(
            row["size"] for row in _read(session, link, values, [size], after, limit)
        )
        limit = next((n for n, total in enumerate(totals, 1) if total >= PAGE_BYTES), limit)
    rows = _read(session, link, values, columns, after, limit)
    return rows, len(rows) == limit


def _read(
    session: Session,
    link: Link,
    values: Sequence[Any],
    columns: Sequence[ColumnElement[Any]],
    after: Key,
    limit: int,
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
        statement = query.where(*conditions).order_by(*key[level:]).limit(limit - len(rows))
        rows += session.execute(statement).mappings()
        if len(rows) == limit:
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
