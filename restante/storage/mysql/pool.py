"""A connection pool that makes do with the connections it has when the server allows no more."""

from __future__ import annotations

import logging
import time

import pymysql
from sqlalchemy import exc
from sqlalchemy.pool import PoolProxiedConnection, QueuePool

from restante.storage.failures import Refusal, classify

GROWTH_PAUSE_SECONDS = 5.0

# SQLAlchemy names a pool's logger after its module, so it would inherit Restante's INFO level.
logging.getLogger(__name__).setLevel(logging.WARNING)


class LimitAwarePool(QueuePool):
    """A `QueuePool` that stops growing for a few seconds when it meets a connection limit.

    During that time, callers wait for an open connection as if the pool were full.
    """

    _grow_after = 0.0

    def connect(self) -> PoolProxiedConnection:
        """Return a connection. The server's refusal is raised only if waiting cannot help."""
        deadline, pause_seconds = time.monotonic() + self.timeout(), 0.005
        while True:
            if time.monotonic() >= self._grow_after or self.checkedin() or not self.checkedout():
                try:
                    return super().connect()
                except pymysql.MySQLError as error:
                    is_empty = not (self.checkedin() or self.checkedout())
                    if classify(error) is not Refusal.LIMIT or is_empty:
                        raise
                    self._grow_after = time.monotonic() + GROWTH_PAUSE_SECONDS
            if time.monotonic() >= deadline:
                raise exc.TimeoutError("The database allows no more connections.")
            time.sleep(pause_seconds)
            pause_seconds = min(2 * pause_seconds, 0.1)
