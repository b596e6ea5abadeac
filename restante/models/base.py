"""The base class of all models. It is also Flask-SQLAlchemy's `db.Model`, but needs no Flask."""

from __future__ import annotations

from datetime import datetime
from typing import Any, ClassVar

from sqlalchemy import MetaData, Table
from sqlalchemy.orm import DeclarativeBase, registry

from restante.ids import Prefix, encode_id
from restante.models.types import Instant

TABLE_PREFIX = "restante_"
"""Starts every table name, so that Restante can share a database with another application."""

# utf8mb4_bin ignores trailing spaces, so text that must be unique is stored as a Hash.
TABLE_OPTIONS: dict[str, Any] = {
    "mysql_engine": "InnoDB",
    "mysql_default_charset": "utf8mb4",
    "mysql_collate": "utf8mb4_bin",
}

metadata = MetaData(
    naming_convention={
        "ix": "ix_%(table_name)s_%(column_0_N_name)s",
        "uq": "uq_%(table_name)s_%(column_0_N_name)s",
        "ck": "ck_%(table_name)s_%(constraint_name)s",
        "fk": "fk_%(table_name)s_%(column_0_name)s",
        "pk": "pk_%(table_name)s",
    }
)


class Model(DeclarativeBase):
    """A row of one of Restante's tables. Every `datetime` is naive and in UTC."""

    metadata = metadata
    registry = registry(metadata=metadata, type_annotation_map={datetime: Instant})

    __table__: ClassVar[Table]

    @classmethod
    def __table_cls__(cls, *items: Any, **options: Any) -> Table:
        """Create the model's table with the storage options that every table needs."""
        return Table(*items, **TABLE_OPTIONS, **options)

    def __repr__(self) -> str:
        """Show only the primary key, because other columns can hold secrets or payloads."""
        key = map(vars(self).get, self.__table__.primary_key.columns.keys())
        parts = (part.hex() if isinstance(part, bytes) else str(part) for part in key)
        return f"<{type(self).__name__} {' '.join(parts)}>"


class Resource(Model):
    """A model whose primary key appears in the API, as an ID that starts with `prefix`."""

    __abstract__ = True

    prefix: ClassVar[Prefix]

    @property
    def id(self) -> bytes:
        """The value of the primary key."""
        value: bytes = getattr(self, self.__table__.primary_key.columns[0].name)
        return value

    @property
    def public_id(self) -> str:
        """The ID that callers see, such as `sch_…`."""
        return encode_id(self.prefix, self.id)
