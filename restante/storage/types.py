"""The metadata and the column types that all tables share."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from sqlalchemy import (
    BigInteger,
    DateTime,
    Dialect,
    Integer,
    LargeBinary,
    MetaData,
    String,
    Table,
    TypeDecorator,
)
from sqlalchemy.dialects import mysql
from sqlalchemy.schema import SchemaItem
from sqlalchemy.types import BINARY, NullType, TypeEngine

T = TypeVar("T")

TABLE_PREFIX = "restante_"
"""Starts every table name, so that Restante can share a database with another application."""

metadata = MetaData(
    naming_convention={
        "ix": "ix_%(table_name)s_%(column_0_N_name)s",
        "uq": "uq_%(table_name)s_%(column_0_N_name)s",
        "ck": "ck_%(table_name)s_%(constraint_name)s",
        "pk": "pk_%(table_name)s",
    }
)

# utf8mb4_bin ignores trailing spaces, so text that must be unique is stored as a Hash.
TABLE_OPTIONS: dict[str, Any] = {
    "mysql_engine": "InnoDB",
    "mysql_default_charset": "utf8mb4",
    "mysql_collate": "utf8mb4_bin",
}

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


def define_table(name: str, *items: SchemaItem, **options: Any) -> Table:
    """Add a table to `metadata`, with the storage options that every table needs."""
    return Table(name, metadata, *items, **TABLE_OPTIONS, **options)


def ascii_text(length: int) -> TypeEngine[str]:
    """Return the type of an ASCII string column that is compared byte for byte."""
    return String(length).with_variant(
        mysql.VARCHAR(length, charset="ascii", collation="ascii_bin"), "mysql", "mariadb"
    )


class ConvertedType(TypeDecorator[Any]):
    """The type of a selected column whose values pass through `convert`. NULL becomes `if_null`.

    It is for queries only. See `restante.storage.loading`.
    """

    impl = NullType
    cache_ok = True

    def __init__(self, convert: Callable[[Any], Any], if_null: Any) -> None:
        super().__init__()
        self.convert, self.if_null = convert, if_null

    def process_result_value(self, value: Any, dialect: Dialect) -> Any:
        """Convert a value from the driver."""
        return self.if_null if value is None else self.convert(value)


def not_null(value: T | None) -> T:
    """Return the value of a nullable column that the query or a constraint guarantees to be set.

    Raises:
        ValueError: The value is NULL.

    """
    if value is None:
        raise ValueError("A column that must have a value is NULL.")
    return value
