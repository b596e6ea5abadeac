"""Database snapshots for asserting which rows an operation changed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.models import metadata
from restante.models.types import as_stored
from restante.storage.transaction import Database
from tests.support.databases.per_worker import FILLED

Rows = dict[tuple[str, Any], tuple[Any, ...]]
# Snapshots ignore notifications and metric samples.
IGNORED_TABLES = {"restante_notification", "restante_sample"}
SELECT_ALL = {table: select(*map(as_stored, table.c)) for table in metadata.tables.values()}
INBOX_TABLE = "restante_agent_inbox"


def snapshot(database: Database) -> Rows:
    """Every row of every table, by table and primary key."""

    def work(session: Session) -> Rows:
        rows: Rows = {}
        filled = set(session.connection().exec_driver_sql(FILLED).scalars())
        for table, all_of in SELECT_ALL.items():
            if table.name in IGNORED_TABLES or table.name not in filled:
                continue
            keys = [column.name for column in table.primary_key]
            for row in session.execute(all_of):
                mapping = row._mapping
                rows[table.name, tuple(mapping[k] for k in keys)] = tuple(row)
        return rows

    return database.run(work)


def changed_rows(before: Rows, after: Rows) -> set[tuple[str, Any]]:
    """Return the table and key of each inserted, deleted or updated row."""
    return {key for key in before.keys() | after.keys() if before.get(key) != after.get(key)}


def changed_events(before: Rows, after: Rows) -> set[bytes]:
    """Return the IDs of the events whose rows changed."""
    places = {
        key[1]: row[2]
        for rows in (before, after)
        for key, row in rows.items()
        if key[0] == INBOX_TABLE
    }
    found = set()
    for table, key in changed_rows(before, after):
        if table in (INBOX_TABLE, "restante_event_content"):
            found.add(places[key])
        elif table in (
            "restante_scheduled_event",
            "restante_archived_event",
            "restante_event_failure",
            "restante_event_history",
        ):
            found.add(key[0])
    return found


@contextmanager
def only_changing(database: Database, *event_ids: bytes) -> Iterator[None]:
    """Assert that the block changes exactly the given events."""
    before = snapshot(database)
    yield
    assert changed_events(before, snapshot(database)) == set(event_ids)


@contextmanager
def unchanged(database: Database) -> Iterator[None]:
    """Assert that the block changes no rows."""
    before = snapshot(database)
    yield
    assert changed_rows(before, snapshot(database)) == set()
