"""Detect that a connection is blocked on a row lock, so that race tests need no sleep."""

from __future__ import annotations

from collections.abc import Callable

from sqlalchemy import Connection, Engine, text
from sqlalchemy.orm import Session

from restante.storage.mysql.oceanbase import is_oceanbase
from tests.support.waiting import wait_until

_STATE = text("SELECT trx_state FROM information_schema.innodb_trx WHERE trx_mysql_thread_id = :id")
# OceanBase waits by repeating the statement after its internal error for a lock conflict.
_IS_REPEATING = text(
    "SELECT COUNT(*) FROM oceanbase.__all_virtual_processlist"
    " WHERE id = :id AND command = 'Query' AND retry_info = -6005"
)


def connection_id(connection: Connection | Session) -> int:
    """Return the server's ID for a connection."""
    return int(connection.execute(text("SELECT CONNECTION_ID()")).scalar_one())


def is_waiting(engine: Engine, number: int) -> bool:
    """Return whether the connection is blocked on a lock."""
    with engine.connect() as observer:
        if is_oceanbase(engine.dialect):
            return bool(observer.scalar(_IS_REPEATING, {"id": number}))
        return observer.execute(_STATE, {"id": number}).scalar() == "LOCK WAIT"


def wait_until_blocked(engine: Engine, number: int | Callable[[], int | None]) -> None:
    """Wait until the connection is blocked. A callable is polled until it returns an ID."""

    def blocked() -> bool:
        found = number() if callable(number) else number
        return found is not None and is_waiting(engine, found)

    wait_until(blocked, "the other connection to block on a lock")
