"""Stop the database's clock, so that time passes only when a test says so."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from itertools import count
from typing import Any

import pymysql
import pytest
from sqlalchemy import Pool, event

TICK = timedelta(microseconds=10)
"""How far the clock still moves each time, so that later rows have later timestamps."""


@contextmanager
def stop_database_clock() -> Iterator[None]:
    """Stop the clock of every database connection in this process."""
    start, ticks = datetime.now(UTC), count()
    connections: set[Any] = set()

    class StoppedDatetime:
        fromtimestamp = datetime.fromtimestamp

        @staticmethod
        def now(_zone: object = None) -> datetime:
            return start + next(ticks) * TICK

    def set_timestamp(connection: Any, *_: object) -> None:
        if isinstance(connection, pymysql.Connection):
            connections.add(connection)
            connection.query(f"SET timestamp = {StoppedDatetime.now().timestamp():.6f}")

    event.listen(Pool, "checkout", set_timestamp)
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("restante.storage.clock.datetime", StoppedDatetime)  # SQLite's clock
            yield
    finally:
        event.remove(Pool, "checkout", set_timestamp)
        for connection in connections:
            with suppress(pymysql.Error):  # It may have been closed.
                connection.query("SET timestamp = DEFAULT")
