"""Delete old rows in batches."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import Column, Select, Table, delete, select

from restante.context import context
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.tables.policies import POLICIES
from restante.storage.tenant_status import not_suspended

BATCH_SIZE = 1_000


def prune(session: Session, column: Column[Any], max_age: timedelta) -> int:
    """Delete about 1,000 rows whose indexed timestamp `column` is older than `max_age`.

    The rows of suspended tenants stay if the table's policy says so.

    Returns:
        The number of rows deleted.
    """
    table = column.table
    cutoff = database_now(session) - max_age
    unless_suspended = [not_suspended(table)] if POLICIES[table].suspends else []
    # SQLite has no DELETE ... LIMIT, so delete up to the timestamp of the batch's last row.
    connection = session.connection()
    last = connection.execute(
        select(column)
        .where(column < cutoff, *unless_suspended)
        .order_by(column)
        .offset(BATCH_SIZE - 1)
        .limit(1)
    ).scalar()
    condition = column < cutoff if last is None else column <= last
    return connection.execute(delete(table).where(condition, *unless_suspended)).rowcount


def prune_by_id(session: Session, ids: Select[Any], *tables: Table) -> int:
    """Delete the ids that a limited query selects from each table in turn, and return their number.

    Every table must have a column with the name of the selected one.
    """
    found, name = session.scalars(ids).all(), ids.selected_columns[0].name
    for table in tables if found else ():
        session.execute(delete(table).where(table.c[name].in_(found)))
    return len(found)


def retention_cutoff(session: Session) -> datetime:
    """Return the time at which the retention period starts. Older data can be deleted."""
    return database_now(session) - timedelta(seconds=context(session).limits.retention_seconds)
