"""Write rows into an older schema, which the models no longer describe."""

from __future__ import annotations

from typing import Any

from sqlalchemy import Connection, column, insert, table


def add_row(connection: Connection, table_name: str, **row: Any) -> None:
    connection.execute(insert(table(f"restante_{table_name}", *map(column, row))), row)
