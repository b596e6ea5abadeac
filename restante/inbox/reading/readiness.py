"""Check that the database would accept a request's writes, without changing anything."""

from __future__ import annotations

from sqlalchemy import false, update
from sqlalchemy.orm import Session

from restante.models.inbox import Inbox
from restante.storage.mysql.batch import execute_batch

_EMPTY_UPDATE = update(Inbox).where(false()).values(epoch=Inbox.epoch)
# The variables matter too, because an administrator's account can write despite read_only.
_SERVER_CHECKS = (
    "SELECT @@read_only, @@innodb_read_only",
    f"UPDATE {Inbox.__tablename__} SET epoch = epoch WHERE FALSE",  # noqa: S608 - not user input
)


def is_writable(session: Session) -> bool:
    """Return whether the server is writable. Raises the database's error if it refuses a write.

    The statements are sent as one batch, so a proxy treats them as it treats those of a request.
    """
    connection = session.connection()
    if connection.dialect.name == "sqlite":
        connection.execute(_EMPTY_UPDATE)
        return True
    variables, _ = execute_batch(connection, _SERVER_CHECKS)
    return all(value in (0, "OFF") for value in variables.rows[0])
