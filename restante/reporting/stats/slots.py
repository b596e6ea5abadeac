"""Divide time into the slots of the history tables, and write rows to them.

Every value is written at three resolutions at once, so no job has to roll them up.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from functools import cache
from operator import itemgetter
from typing import Any

from sqlalchemy import Table
from sqlalchemy.dialects import mysql, sqlite
from sqlalchemy.orm import Session

MINUTE, QUARTER_HOUR, TWO_HOURS = 60, 900, 7_200
RETENTION_BY_SPAN = {
    MINUTE: timedelta(hours=7),
    QUARTER_HOUR: timedelta(hours=25),
    TWO_HOURS: timedelta(days=31),
}
"""How long the slots of each length, in seconds, are kept."""
_EPOCH = datetime(1970, 1, 1)


def slot_start(at: datetime, span_seconds: int) -> datetime:
    """Return the start of the slot that contains a time."""
    return at - (at - _EPOCH) % timedelta(seconds=span_seconds)


def slot_columns(at: datetime, span_seconds: int) -> dict[str, Any]:
    """Return the values that place a history row in the slot that contains a time."""
    start = slot_start(at, span_seconds)
    expires_at = start + RETENTION_BY_SPAN[span_seconds]
    return {"span_seconds": span_seconds, "slot_at": start, "expires_at": expires_at}


def upsert(
    session: Session,
    table: Table,
    rows: Sequence[dict[str, Any]],
    *,
    added: Sequence[str] = (),
    replaced: Sequence[str] = (),
) -> None:
    """Insert rows. On a primary key conflict, add to the `added` columns and set the `replaced` ones.

    Rows are written in key order, so that concurrent writers cannot deadlock.
    """
    if rows:
        is_sqlite = session.connection().dialect.name == "sqlite"
        statement = _build_upsert(table, tuple(added), tuple(replaced), is_sqlite=is_sqlite)
        session.execute(statement, sorted(rows, key=itemgetter(*table.primary_key.c.keys())))


@cache
def _build_upsert(
    table: Table, added: tuple[str, ...], replaced: tuple[str, ...], *, is_sqlite: bool
) -> Any:
    statement: Any = sqlite.insert(table) if is_sqlite else mysql.insert(table)
    new = statement.excluded if is_sqlite else statement.inserted
    changes = {name: table.c[name] + new[name] for name in added}
    changes |= {name: new[name] for name in replaced}
    if is_sqlite:
        return statement.on_conflict_do_update(index_elements=table.primary_key, set_=changes)
    return statement.on_duplicate_key_update(changes)
