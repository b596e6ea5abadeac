"""Keep MariaDB from turning a long IN list into a join.

By default it does so from 1,000 values. In a small table, the join then reads every row, so a locking
statement waits for the rows of unrelated transactions. The server's own connections turn the
conversion off. An application's connection does so only while it publishes a large batch.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from sqlalchemy import Connection

_MIN_BATCH_SIZE = 250
"""A smaller batch has no long list, even if each event supersedes several others."""
_VARIABLE = "in_predicate_conversion_threshold"
KEEP_IN_LISTS = f"SET {_VARIABLE}=0"


@contextmanager
def keep_in_lists(connection: Connection, batch_size: int) -> Iterator[None]:
    """Turn the conversion off on an application's connection, and restore its setting afterwards."""
    if batch_size < _MIN_BATCH_SIZE or not getattr(connection.dialect, "is_mariadb", False):
        yield
        return
    threshold = connection.exec_driver_sql(f"SELECT @@{_VARIABLE}").scalar_one()
    connection.exec_driver_sql(KEEP_IN_LISTS)
    try:
        yield
    finally:
        if not connection.invalidated:
            connection.exec_driver_sql(f"SET {_VARIABLE}={threshold:d}")
