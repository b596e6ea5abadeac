"""Notice lost commits of an application that publishes in its own transactions.

The check of `lost_commits` cannot run inside those transactions, whose snapshot may be old. It runs when
the application first uses a connection instead. It stops Restante's servers if a commit is missing,
but never the application, whose events get new epochs like all others.

Only the database knows whether a mark was committed, so the mark is read back when its connection
returns to the pool.
"""

from __future__ import annotations

import weakref
from contextlib import suppress
from functools import partial
from typing import Any

from pymysql import MySQLError
from sqlalchemy import Connection, Dialect, event

from restante.errors import CommitsLost
from restante.storage.mysql.commit_marks import next_mark
from restante.storage.mysql.lost_commits import LostCommitDetector, Mark, MarkMissing, fetch_rows

_IS_CHECKED = "restante_is_checked"
_WRITTEN_MARK = "restante_written_mark"
# The copies of an engine that `execution_options` makes have the same dialect object.
_detectors: weakref.WeakKeyDictionary[Dialect, LostCommitDetector] = weakref.WeakKeyDictionary()


def write_mark(connection: Connection) -> None:
    """Mark the connection's transaction."""
    created = LostCommitDetector()
    detector = _detectors.setdefault(connection.dialect, created)
    if detector is created:
        event.listen(connection.engine.pool, "checkout", partial(_check_connection, detector))
        event.listen(connection.engine.pool, "checkin", partial(_remember_commit, detector))
    mark, sql = next_mark(connection.info)
    connection.info.setdefault(_WRITTEN_MARK, (mark, detector.start_check().known.marks))
    connection.exec_driver_sql(sql)


def _remember_commit(detector: LostCommitDetector, driver: Any, record: Any) -> None:
    written = record.info.pop(_WRITTEN_MARK, None)
    if written is None or driver is None:
        return
    (connection_id, first_number), earlier = written
    try:
        driver.rollback()  # An uncommitted mark would later look like a lost commit.
        rows = fetch_rows(
            driver,
            "SELECT started_at, commit_number, marked_at"
            " FROM restante_database_epoch, restante_commit_mark"
            " WHERE connection_id = UNHEX(%s) AND commit_number >= %s",
            (connection_id, first_number),
        )
        driver.rollback()
    except MySQLError as error:
        record.invalidate(error)
        return
    for started_at, number, marked_at in rows:
        detector.replace(started_at, earlier, Mark(connection_id, number, marked_at))


def _check_connection(detector: LostCommitDetector, driver: Any, record: Any, _proxy: Any) -> None:
    check = detector.start_check()
    if record.info.get(_IS_CHECKED) or not check.known.marks:
        return
    record.info[_IS_CHECKED] = True
    with suppress(MySQLError, CommitsLost):
        try:
            check.verify(fetch_rows(driver, check.sql))
        except MarkMissing:
            record.info[_IS_CHECKED] = False  # A read-only replica may still be promoted.
            driver.rollback()
            detector.confirm(driver)
        finally:
            driver.rollback()
