"""Run queries for single rows and counts, and build dataclasses from rows.

Values are converted by the types of the selected columns. The tables keep plain types, because the
enums belong to higher layers, and copies and migrations need the values as they are stored.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from enum import StrEnum
from functools import partial
from types import NoneType, UnionType
from typing import Any, Generic, TypeVar, cast, get_args, get_origin, get_type_hints

from sqlalchemy import (
    ColumnElement,
    CursorResult,
    Row,
    Select,
    SelectBase,
    Table,
    UpdateBase,
    func,
    insert,
    select,
    type_coerce,
)
from sqlalchemy.orm import Session

from restante.errors import NotFound
from restante.ids import Prefix, encode_id
from restante.models import Model
from restante.models.types import AnySelect, ConvertedType

T = TypeVar("T")


def fetch_one(session: Session, query: AnySelect) -> Row[Any]:
    """Return the first row of a query, or raise NotFound."""
    row = session.execute(query).first()
    if row is None:
        raise NotFound
    return row


def load_detached(session: Session, query: Select[T], parameters: Any = None) -> list[T]:
    """Return objects that keep the values that were read, even if an UPDATE then changes their rows."""
    found = list(session.scalars(query, parameters))
    for instance in found:
        session.expunge(instance)
    return found


def count_rows(session: Session, query: SelectBase) -> int:
    """Count the rows of a query. Give the query a limit to bound the cost."""
    count = select(func.count()).select_from(query.subquery())
    return session.execute(count).scalar_one()


def get_or_raise(session: Session, query: Select[T]) -> T:
    """Return the first object of a query, or raise NotFound."""
    found = session.scalar(query)
    if found is None:
        raise NotFound
    return found


def change_rows(session: Session, statement: UpdateBase, parameters: Any = None) -> int:
    """Run an INSERT, UPDATE or DELETE, and return the number of rows that it matched."""
    return cast("CursorResult[Any]", session.execute(statement, parameters)).rowcount


def insert_many(session: Session, model: type[Model], rows: Iterable[Mapping[str, Any]]) -> None:
    """Insert rows that all have the same columns. Without rows, nothing is sent."""
    if parameters := list(rows):
        session.execute(insert(model), parameters)


class RowLoader(Generic[T]):
    """The columns that fill a dataclass. Create it once, at module level.

    A field is read from the table's column of the same name, and `id` from the primary key. Text is
    converted if the field is a `StrEnum`, a `tuple[str, ...]` (a JSON list) or a `dict` (a JSON
    object). A field without a column needs a default, or a value in `build`.

        SOURCES = RowLoader(Source, source, project=project.c.slug)
        SOURCES.one(session, SOURCES.select().join(...).where(...))

    Args:
        cls: The dataclass.
        table: The table that has most of the fields.
        **others: The column or expression of each field that is read differently.
    """

    def __init__(self, cls: type[T], table: Table, /, **others: Any) -> None:
        self.cls, self._table = cls, table
        annotations = get_type_hints(cls)
        in_table = dict(table.c.items())
        if len(table.primary_key) == 1:
            in_table["id"] = table.primary_key.columns[0]
        by_field = {name: in_table[name] for name in annotations if name in in_table} | others
        self.columns = [
            _convert_to(annotations[name], column).label(name) for name, column in by_field.items()
        ]

    def select(self, *extra_columns: Any) -> AnySelect:
        """Return a query for the fields. The caller joins any other tables that they come from."""
        return select(*self.columns, *extra_columns).select_from(self._table)

    def build(self, row: Row[Any], /, **values: Any) -> T:
        """Build the dataclass from a row of `select`, and the `values` of fields without a column."""
        stored = row._asdict()
        return self.cls(**{column.name: stored[column.name] for column in self.columns}, **values)

    def all(self, session: Session, query: AnySelect) -> list[T]:
        """Return all results of a query."""
        return [self.build(row) for row in session.execute(query)]

    def first(self, session: Session, query: AnySelect) -> T | None:
        """Return the first result of a query, or None."""
        row = session.execute(query).first()
        return None if row is None else self.build(row)

    def one(self, session: Session, query: AnySelect) -> T:
        """Return the first result of a query, or raise NotFound."""
        return self.build(fetch_one(session, query))


def converted(
    column: Any, convert: Callable[[Any], Any], *, if_null: Any = None
) -> ColumnElement[Any]:
    """Return a text or binary column for a `RowLoader`, with `convert` applied to its values."""
    return type_coerce(column, ConvertedType(convert, if_null))


def as_public_id(column: Any, prefix: Prefix) -> ColumnElement[Any]:
    """Return an id column for a `RowLoader`, with values such as `evt_…`."""
    return converted(column, partial(encode_id, prefix))


def _convert_to(annotation: Any, column: ColumnElement[Any]) -> ColumnElement[Any]:
    """Return the column with the conversion that a field of this type needs, if any."""
    if isinstance(column.type, ConvertedType):
        return column
    kind, *alternatives = (
        get_args(annotation) if isinstance(annotation, UnionType) else [annotation]
    )
    if kind == tuple[str, ...]:
        if_null = None if NoneType in alternatives else ()
        return converted(column, lambda text: tuple(json.loads(text)), if_null=if_null)
    if get_origin(kind) is dict:
        return converted(column, json.loads)
    if isinstance(kind, type) and issubclass(kind, StrEnum):
        return converted(column, kind)
    return column
