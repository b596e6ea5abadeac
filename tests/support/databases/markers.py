"""Search a whole database for a marker text."""

from __future__ import annotations

from typing import Any

from sqlalchemy import select

from restante.models import metadata
from restante.models.base import TABLE_PREFIX
from restante.storage.transaction import Database


def dump_tables(database: Database, *left_out: str) -> dict[str, list[Any]]:
    """Return the rows of every table that is not left out. Table names have no prefix."""
    return database.run(
        lambda session: {
            name.removeprefix(TABLE_PREFIX): list(session.execute(select(table)))
            for name, table in metadata.tables.items()
            if name.removeprefix(TABLE_PREFIX) not in left_out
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
