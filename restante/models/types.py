"""The column types that the models share."""

from __future__ import annotations

import json
from collections.abc import Callable
from enum import StrEnum
from typing import Any, TypeAlias, TypeVar

from sqlalchemy import (
    BigInteger,
    ColumnElement,
    DateTime,
    Dialect,
    Integer,
    LargeBinary,
    Select,
    String,
    Table,
    TableClause,
    Text,
    TypeDecorator,
    column,
    type_coerce,
)
from sqlalchemy.dialects import mysql
from sqlalchemy.orm import QueryableAttribute
from sqlalchemy.types import BINARY, TypeEngine

T = TypeVar("T")

AnySelect: TypeAlias = "Select[*tuple[Any, ...]]"
"""A query with any columns."""

Id = BINARY(16)
"""A UUIDv7 as its 16 bytes."""

Hash = BINARY(32)
"""The SHA-256 hash of a key that a client chose."""

Instant = DateTime().with_variant(mysql.DATETIME(fsp=6), "mysql", "mariadb")
"""A naive UTC timestamp with microseconds."""

Number = BigInteger
"""A sequence number, generation or fence. It is signed because queries subtract these."""

Serial = BigInteger().with_variant(Integer, "sqlite")
"""An auto-increment key. SQLite auto-increments only INTEGER columns."""

Blob = LargeBinary().with_variant(mysql.MEDIUMBLOB(), "mysql", "mariadb")
"""Up to 16 MiB of raw bytes."""


def ascii_text(length: int) -> TypeEngine[str]:
    """Return the type of an ASCII string column that is compared byte for byte."""
    return String(length).with_variant(
        mysql.VARCHAR(length, charset="ascii", collation="ascii_bin"), "mysql", "mariadb"
    )


class ConvertedText(TypeDecorator[T]):
    """A text column whose values are Python objects.

    Args:
        stored: The type in the database.
        load: Converts the stored text, such as a `StrEnum` class or `json.loads`.
        dump: Converts a value to text.
        if_null: The value that NULL stands for. It must be immutable.
    """

    impl: Any = Text
    cache_ok = True

    def __init__(
        self,
        stored: TypeEngine[str],
        load: Callable[[str], T],
        dump: Callable[[T], str] = str,
        if_null: T | None = None,
    ) -> None:
        self.impl = self.stored = stored
        self.load, self.dump, self.if_null = load, dump, if_null

    def process_bind_param(self, value: T | None, dialect: Dialect) -> str | None:
        return None if value is None or value == self.if_null else self.dump(value)

    def process_result_value(self, value: str | None, dialect: Dialect) -> T | None:
        return self.if_null if value is None else self.load(value)


def enum_text(enum: type[StrEnum], length: int) -> TypeEngine[StrEnum]:
    """Return the type of a column that holds the values of an enum."""
    return ConvertedText(ascii_text(length), enum)


def json_list(*, if_null: tuple[()] | None = None) -> TypeEngine[tuple[Any, ...]]:
    """Return the type of a JSON array. It is a tuple, because SQLAlchemy misses changes in place."""
    return ConvertedText(Text(), lambda text: tuple(json.loads(text)), dump_json, if_null)


def dump_json(value: object) -> str:
    """Escape only lone surrogates, which are not valid text. Other escapes could overflow a column."""
    return json.dumps(value, ensure_ascii=False).encode(errors="backslashreplace").decode()


def as_stored(column: ColumnElement[Any] | QueryableAttribute[Any]) -> ColumnElement[Any]:
    """Return a column of any type without its conversion, for copies and compiled statements."""
    return type_coerce(column, getattr(column.type, "stored", column.type)).label(column.key)


def without_conversion(table: Table) -> TableClause:
    """Return a table whose values are read and written as they are stored."""
    return TableClause(table.name, *(column(c.name, as_stored(c).type) for c in table.c))


def not_null(value: T | None) -> T:
    """Return the value of a nullable column that the query or a constraint guarantees to be set.

    Raises:
        ValueError: The value is NULL.

    """
    if value is None:
        raise ValueError("A column that must have a value is NULL.")
    return value
