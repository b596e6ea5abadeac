"""Delete old rows in batches."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from sqlalchemy import Column, delete, select
from sqlalchemy.orm import Session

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
