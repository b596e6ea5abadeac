"""Notice lost commits of an application that publishes in its own transactions.

The check of `rewind` cannot run inside those transactions, whose snapshot may be old. It runs when
the application first uses a connection instead. It stops Restante's servers if a commit is missing,
but never the application, whose events get new epochs like all others.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from pymysql import MySQLError
from sqlalchemy import Connection, Engine, event

from restante.errors import DatabaseRewound
from restante.storage.mysql.batch import execute_batch
from restante.storage.mysql.commit_marks import next_mark
from restante.storage.mysql.rewind import Mark, MarkMissing, RewindDetector, fetch_rows

_IS_CHECKED = "restante_is_checked"
_detectors: weakref.WeakKeyDictionary[Engine, RewindDetector] = weakref.WeakKeyDictionary()


def write_mark(connection: Connection) -> Callable[[], None]:
    """Mark the connection's transaction. Return a function to call once COMMIT has succeeded."""
    detector = _get_detector(connection.engine)
    earlier = detector.start_check().known.marks
    (connection_id, number), sql = next_mark(connection.info)
    _, incarnation = execute_batch(
        connection, [sql, "SELECT started_at, UTC_TIMESTAMP(6) FROM restante_incarnation"]
    )
    if not incarnation.rows:
        return lambda: None
    ((started_at, now),) = incarnation.rows
    return partial(detector.replace, started_at, earlier, Mark(connection_id, number, now))


def _get_detector(engine: Engine) -> RewindDetector:
    engine = getattr(engine, "_proxied", engine)  # `execution_options` wraps the engine.
    created = RewindDetector()
    detector = _detectors.setdefault(engine, created)
    if detector is created:
        event.listen(engine, "checkout", partial(_check_connection, detector))
    return detector


def _check_connection(detector: RewindDetector, driver: Any, record: Any, _proxy: Any) -> None:
    check = detector.start_check()
    if record.info.get(_IS_CHECKED) or not check.known.marks:
        return
    record.info[_IS_CHECKED] = True
    with suppress(MySQLError, DatabaseRewound):
        try:
            check.verify(fetch_rows(driver, check.sql))
        except MarkMissing:
            record.info[_IS_CHECKED] = False  # A read-only replica may still be promoted.
            driver.rollback()
            detector.confirm(driver)
        finally:
            driver.rollback()
