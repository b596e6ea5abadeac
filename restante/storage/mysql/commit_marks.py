"""Leave a mark in the database with every commit, so that a lost commit can be noticed.

Each connection has one row in `restante_commit_mark`, so transactions never wait for each other's
marks. A transaction that changes data raises the number in that row. `lost_commits` checks the marks.
"""

from __future__ import annotations

import re
from collections.abc import MutableMapping
from datetime import timedelta
from typing import Any

from sqlalchemy import Connection, Engine, event

from restante.ids import new_id
from restante.models.database import CommitMark
from restante.models.inbox import Presence
from restante.models.notifications import Node, Notification, OpenStream
from restante.models.outboxes import OutboxReport
from restante.models.stats import ArrivalMark, InboxHistory, InboxProgress, Sample, TenantHistory

MARK_RETENTION = timedelta(days=7)

_DISPOSABLE_TABLES = frozenset(
    table.name
    for table in (
        *(Node.__table__, OpenStream.__table__, Notification.__table__, Presence.__table__),
        *(
            Sample.__table__,
            TenantHistory.__table__,
            InboxHistory.__table__,
            InboxProgress.__table__,
            ArrivalMark.__table__,
            CommitMark.__table__,
            OutboxReport.__table__,
        ),
    )
)
"""Tables that even an idle server writes. Losing their last changes breaks no guarantee."""
_WRITE = re.compile(
    r"\s*(?:INSERT|UPDATE|DELETE|REPLACE|SET STATEMENT)\b.*?(restante_\w+)", re.DOTALL
)
_HAS_CHANGES, _LAST_MARK = "restante_has_changes", "restante_last_mark"

ConnectionInfo = MutableMapping[Any, Any]
"""SQLAlchemy's `Connection.info`, which lasts as long as the driver's connection."""


def track_changes(engine: Engine) -> None:
    """Make `has_changes` see an engine's statements. A batch reports its own with `note_change`."""

    @event.listens_for(engine, "after_cursor_execute")
    def _note_statement(connection: Connection, cursor: Any, sql: str, *_: Any) -> None:
        if cursor.rowcount > 0:
            note_change(connection.info, sql)

    @event.listens_for(engine, "checkout")
    def _forget_changes(_driver: Any, record: Any, _proxy: Any) -> None:
        record.info[_HAS_CHANGES] = False


def note_change(info: ConnectionInfo, sql: str) -> None:
    """Record that a statement has matched rows."""
    if not info.get(_HAS_CHANGES) and changes_data(sql):
        info[_HAS_CHANGES] = True


def has_changes(info: ConnectionInfo) -> bool:
    """Return whether the connection's transaction has changed data, and so needs a mark."""
    return bool(info.get(_HAS_CHANGES))


def next_mark(info: ConnectionInfo) -> tuple[tuple[str, int], str]:
    """Return the connection's id in hexadecimal with its next number, and the SQL that stores them.

    A number is never used again, even if its transaction does not commit.
    """
    connection_id, number = info.get(_LAST_MARK) or (new_id().hex().upper(), 0)
    number += 1
    info[_LAST_MARK] = connection_id, number
    sql = (
        "INSERT INTO restante_commit_mark (connection_id, commit_number, marked_at) "  # noqa: S608 - not user input
        f"VALUES (X'{connection_id}', {number}, UTC_TIMESTAMP(6)) "
        f"ON DUPLICATE KEY UPDATE commit_number = {number}, marked_at = UTC_TIMESTAMP(6)"
    )
    return (connection_id, number), sql


def changes_data(sql: str) -> bool:
    """Return whether a statement writes to a table whose changes must not be lost."""
    found = _WRITE.match(sql)
    return found is not None and found[1] not in _DISPOSABLE_TABLES
