"""Search a whole database for a marker text."""

from __future__ import annotations

from typing import Any

from sqlalchemy import select

from restante.models import metadata
from restante.models.base import TABLE_PREFIX
from restante.storage.transaction import Database


def dump_tables(database: Database) -> dict[str, list[Any]]:
    """Return the rows of every table, by the table's name without its prefix."""
    return database.run(
        lambda session: {
            name.removeprefix(TABLE_PREFIX): list(session.execute(select(table)))
            for name, table in metadata.tables.items()
        }
    )


def find_marker(database: Database, marker: str) -> set[str]:
    """Return `table.column` for every column that has the marker in any row."""
    return {
        f"{table}.{column}"
        for table, rows in dump_tables(database).items()
        for row in rows
        for column, value in row._asdict().items()
        if marker.encode() in (value if isinstance(value, bytes) else str(value).encode())
    }
