"""Delete old rows in batches."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import ColumnElement, Table, delete, select
from sqlalchemy.orm import QueryableAttribute, Session

from restante.context import context
from restante.models import Model
from restante.models.policies import POLICIES
from restante.models.types import AnySelect
from restante.storage.clock import database_now
from restante.storage.statements import BulkDelete
from restante.storage.tenant_status import not_suspended

BATCH_SIZE = 100
"""A row can hold a payload, which SQLite overwrites while all other transactions wait."""


def prune(session: Session, column: QueryableAttribute[Any], max_age: timedelta) -> int:
    """Delete about `BATCH_SIZE` rows whose indexed timestamp `column` is older than `max_age`.

    The rows of suspended tenants stay if the table's policy says so.

    Returns:
        The number of rows deleted.
    """
    model: Any = column.class_
    cutoff = database_now(session) - max_age
    unless_suspended = [not_suspended(model)] if POLICIES[model.__table__].suspends else []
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
    return delete_rows(session, model.__table__, condition, *unless_suspended, skip_locked=True)


def delete_rows(
    session: Session, table: Table, *conditions: ColumnElement[bool], skip_locked: bool = False
) -> int:
    """Delete a batch of rows without waiting for any other row, and return their number.

    A plain DELETE may scan the table, and then waits for each row that an application has not
    committed yet (see `key_list`). So this finds the rows first, and deletes them by primary key.

    Args:
        skip_locked: Lock the rows as they are found, and leave those that are in use. Without it,
            nobody else may change whether a row meets the conditions.
    """
    connection = session.connection()
    if connection.dialect.name == "sqlite":
        return connection.execute(delete(table).where(*conditions)).rowcount
    query = select(*table.primary_key).where(*conditions)
    found = connection.execute(query.with_for_update(skip_locked=True) if skip_locked else query)
    keys = sorted(map(tuple, found))
    BulkDelete(table).defer(session, keys)
    return len(keys)


def prune_by_id(session: Session, ids: AnySelect, *models: type[Model]) -> int:
    """Delete the ids that a limited query selects from each table in turn, and return their number.

    Every table must have a column with the name of the selected one.
    """
    found, name = session.scalars(ids).all(), ids.selected_columns[0].name
    for model in models if found else ():
        session.execute(delete(model).where(model.__table__.c[name].in_(found)))
    return len(found)


def retention_cutoff(session: Session) -> datetime:
    """Return the time at which the retention period starts. Older data can be deleted."""
    return database_now(session) - timedelta(seconds=context(session).limits.retention_seconds)
