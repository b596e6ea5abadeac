"""Sample rows for every copied table, with values that copying could corrupt."""

from __future__ import annotations

import hashlib
import itertools
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import Column, Table, insert, select

from restante.lifecycle import State
from restante.models.database import DatabaseEpoch
from restante.models.types import as_stored, without_conversion
from restante.operations.copy import copied_tables
from restante.storage.transaction import Database

TEXT = "é \"quoted\" 'twice' 100%s \\n 😀"
BYTES = bytes(range(256)) * 2
INSTANT = datetime(2031, 2, 3, 4, 5, 6, 70_008)
BIG = 2**62 + 1
# values that the CHECK constraints require
FITTING: dict[str, dict[str, Any]] = {
    "restante_agent_inbox": {
        **dict.fromkeys(("claim_expires_at", "consumer", "finished_at", "due_at")),
        "state": State.QUARANTINED,
    },
    "restante_agent_memory": {"memory_revision": BIG, "oldest_revision": 3},
    "restante_archived_event": {"state": State.COMPLETED},
    "restante_assignment": {"state": "assigned"},
    "restante_callback": {"mode": "notify", "status": "active"},
    "restante_device_authorization": {"status": "approved"},
    "restante_inbox": {"head": 7, "oldest_cursor": 3},
    "restante_memory_entry": {"deleted_at": None},
    "restante_member": {"role": "platform_admin", "status": "active"},
    "restante_member_session": {"method": "link"},
    "restante_scheduled_event": {"state": State.SCHEDULED, "finished_at": None},
    "restante_sign_in_link": {"purpose": "invite"},
    "restante_tenant": {"status": "active"},
    "restante_bulk_job": {"state": "running", "finished_at": None},
}


def fill(database: Database) -> None:
    """Put a row into each table that has none yet."""
    numbers = itertools.count(1)
    for table in copied_tables():
        if table is not DatabaseEpoch.__table__:
            database.run(lambda session, t=table: _fill(session.connection(), t, numbers))


def _fill(connection: Any, table: Table, numbers: Any) -> None:
    if connection.execute(select(without_conversion(table)).limit(1)).first() is None:
        row = {column.name: _value(column, next(numbers)) for column in table.c}
        for key in table.foreign_keys:
            row[key.parent.name] = connection.scalar(select(key.column).limit(1))
        connection.execute(insert(without_conversion(table)), row | FITTING.get(table.name, {}))


def _value(column: Column[Any], number: int) -> Any:
    kind = (stored := as_stored(column).type).python_type
    length = getattr(stored, "length", None)
    if kind is bytes:
        return BYTES if length is None else hashlib.sha256(b"%d" % number).digest()[:length]
    if kind is str:
        ascii_only = "mysql" in stored._variant_mapping
        return f"a{number}"[:length] if ascii_only else TEXT[:length]
    if kind is datetime:
        return INSTANT + timedelta(microseconds=number)
    if kind is bool:
        return True
    if kind is float:
        return 0.1 + number * 1e-9
    return BIG if "Big" in type(column.type).__name__ else number
