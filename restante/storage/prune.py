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
from restante.storage.batches import fit_ids, fit_rows, row_bytes
from restante.storage.clock import database_now
from restante.storage.statements import BulkDelete
from restante.storage.tenant_status import not_suspended

BATCH_SIZE = 100
"""A row can hold a payload, which SQLite overwrites while all other transactions wait."""


def prune(session: Session, column: QueryableAttribute[Any], max_age: timedelta) -> int:
    """Delete a batch of rows whose indexed timestamp `column` is older than `max_age`.

    The rows of suspended tenants stay if the table's policy says so.

    Returns:
        The number of rows deleted.
    """
    model: Any = column.class_
    cutoff = database_now(session) - max_age
    unless_suspended = [not_suspended(model)] if POLICIES[model.__table__].suspends else []
    table = model.__table__
    found = session.execute(
        select(*table.primary_key, row_bytes(table))
        .where(column < cutoff, *unless_suspended)
        .order_by(column)
        .limit(BATCH_SIZE)
        .with_for_update(skip_locked=True)
    )
    keys = sorted(tuple(row[:-1]) for row in fit_rows(session, found.all()))
    BulkDelete(table).defer(session, keys)
    return len(keys)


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
    """Delete a batch of the ids that a limited query selects from each table, and return how many.

    Every table must have a column with the name of the selected one.
    """
    name = ids.selected_columns[0].name
    found = fit_ids(session, session.scalars(ids).all(), *(m.__table__.c[name] for m in models))
    for model in models if found else ():
        session.execute(delete(model).where(model.__table__.c[name].in_(found)))
    return len(found)


def retention_cutoff(session: Session) -> datetime:
    """Return the time at which the retention period starts. Older data can be deleted."""
    return database_now(session) - timedelta(seconds=context(session).limits.retention_seconds)
