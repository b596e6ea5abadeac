"""Count the rows of every table, and shorten the retention periods that have no setting."""

from __future__ import annotations

import time
from datetime import datetime, timedelta
from functools import partial
from itertools import count
from typing import Any

from sqlalchemy import Column, ColumnElement, Table, bindparam, func, select, update
from sqlalchemy.orm import Session

from restante.models import metadata
from restante.models.base import TABLE_PREFIX
from restante.storage.clock import database_now
from restante.storage.transaction import Database

TABLES = {table.name.removeprefix(TABLE_PREFIX): table for table in metadata.sorted_tables}

MAY_GROW = {
    "audit_entry": "The audit log is a hash chain, and is never pruned.",
    "ordering_key": "The counters of a key must never start again.",
}
MAY_STAY_EMPTY = {
    "oidc_transaction": "It needs an identity provider.",
    "passkey": "It needs an authenticator.",
    "used_challenge": "It needs a passkey.",
}
UNUSED_ON_SQLITE = ("commit_mark", "notification")

KEPT_FOR_REMOVED_AGENTS = {
    "principal": "principal_id",
    "credential": "principal_id",
    "agent_memory": "agent_id",
    **dict.fromkeys(("inbox", "presence", "arrival_mark", "inbox_progress"), "recipient_id"),
}
"""The tables that keep a removed agent's rows by design. Those rows are not counted."""

AGE_AFTER_SECONDS = 90
MARK_UNUSED_AFTER = timedelta(minutes=5)
"""Every process commits again within this time. Pruning its last mark would look like a lost commit."""
LONG_AGO = datetime(2001, 1, 1)
_SERIAL = count()
AGED_COLUMNS = {
    "a2a_task": "idle_since",
    "assignment_sticky": "last_used_at",
    "authorization_code": "expires_at",
    "callback_challenge": "sent_at",
    "callback_host": "challenged_at",
    "callback_secret": "signs_until",
    "claim_record": "created_at",
    "device_authorization": "expires_at",
    "failed_attempt": "window_started_at",
    "form_draft": "expires_at",
    "idempotency_key": "expires_at",
    "inbox_history": "expires_at",
    "oauth_client": "expires_at",
    "member_session": "expires_at",
    "publication_key": "expires_at",
    "refresh_family": "expires_at",
    "refresh_token": "expires_at",
    "revoked_token": "expires_at",
    "sample": "sampled_at",
    "sign_in_link": "expires_at",
    "tenant_history": "expires_at",
    "bulk_job": "finished_at",
}
"""The time that decides when a row is deleted, for the tables that keep rows for hours or days."""


def _count(name: str, table: Table) -> ColumnElement[int]:
    query, principal = select(func.count()).select_from(table), TABLES["principal"].alias()
    if column := KEPT_FOR_REMOVED_AGENTS.get(name):
        removed = select(principal.c.principal_id).where(principal.c.status == "removed")
        query = query.where(table.c[column].not_in(removed))
    return query.scalar_subquery()


_COUNTS = select(*(_count(name, table) for name, table in TABLES.items()))


def count_rows(database: Database) -> dict[str, int]:
    return dict(zip(TABLES, database.run(lambda s: s.execute(_COUNTS).one()), strict=True))


class RowAger:
    """Moves the times in `AGED_COLUMNS` into the past, once a row is `AGE_AFTER_SECONDS` old.

    It deletes nothing and leaves NULL alone. A table therefore levels off only if the server sets
    the time and prunes the row. Rows from the setup, such as the console's session, stay valid.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self._due_at = {
            name: dict.fromkeys(self._list_keys(TABLES[name].c[column]), float("inf"))
            for name, column in AGED_COLUMNS.items()
        }

    def age_rows(self) -> None:
        self._database.run(_backdate_unused_marks)
        now = time.monotonic()
        for name, known in self._due_at.items():
            column = TABLES[name].c[AGED_COLUMNS[name]]
            rows = {key: known.get(key, now + AGE_AFTER_SECONDS) for key in self._list_keys(column)}
            if due := sorted(key for key, due_at in rows.items() if due_at <= now):
                self._database.run(partial(_backdate, column=column, keys=due))
            self._due_at[name] = {key: due_at for key, due_at in rows.items() if due_at > now}

    def _list_keys(self, column: Column[Any]) -> list[tuple[Any, ...]]:
        query = select(*column.table.primary_key).where(column > LONG_AGO)
        return self._database.run(lambda session: list(map(tuple, session.execute(query))))


def _backdate_unused_marks(session: Session) -> None:
    marks = TABLES["commit_mark"]
    is_unused = marks.c.marked_at < database_now(session) - MARK_UNUSED_AFTER
    for key in session.execute(select(marks.c.connection_id).where(is_unused)).scalars().all():
        row = update(marks).where(marks.c.connection_id == key, is_unused)
        session.execute(row.values(marked_at=LONG_AGO))


def _backdate(session: Session, column: Column[Any], keys: list[tuple[Any, ...]]) -> None:
    # One of the columns is part of its primary key, so each row gets another time.
    parts = {f"key_{part.name}": part for part in column.table.primary_key}
    statement = update(column.table).where(*(part == bindparam(n) for n, part in parts.items()))
    rows = [
        dict(zip(parts, key, strict=True))
        | {column.name: LONG_AGO - timedelta(seconds=next(_SERIAL))}
        for key in keys
    ]
    session.execute(statement, rows)
