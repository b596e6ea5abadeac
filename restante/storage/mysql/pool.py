"""A connection pool that makes do with the connections it has when the server allows no more."""

from __future__ import annotations

import time

import pymysql
from sqlalchemy import exc
from sqlalchemy.pool import ConnectionPoolEntry, PoolProxiedConnection, QueuePool
from sqlalchemy.util.queue import Empty

from restante.storage.failures import Refusal, classify

GROWTH_PAUSE_SECONDS = 5.0


class LimitAwarePool(QueuePool):
    """A `QueuePool` that stops growing for a few seconds when it meets a connection limit.

    During that time, callers wait for an open connection as if the pool were full.
    """

    # By default the logger is named after this module, so it would inherit Restante's INFO level.
    _sqla_logger_namespace = "sqlalchemy.pool.impl.QueuePool"
    _grow_after = 0.0

    def connect(self) -> PoolProxiedConnection:
        """Return a connection. The server's refusal is raised only if waiting cannot help."""
        try:
            return super().connect()
        except pymysql.MySQLError as error:
            if classify(error) is not Refusal.LIMIT:
                raise
            self._grow_after = time.monotonic() + GROWTH_PAUSE_SECONDS
        return super().connect()

    def _do_get(self) -> ConnectionPoolEntry:
        now = time.monotonic()
        deadline = now + self.timeout()
        while now < self._grow_after and self.checkedin() + self.checkedout():
            try:
                entry = self._pool.get(block=True, timeout=max(deadline - now, 0))
            except Empty:
                raise exc.TimeoutError("The database allows no more connections.") from None
            if entry.dbapi_connection is not None:
                return entry
            self._dec_overflow()  # Forget an entry that has lost its connection.
            now = time.monotonic()
        return super()._do_get()
