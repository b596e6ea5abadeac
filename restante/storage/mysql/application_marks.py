"""Notice lost commits of an application that publishes in its own transactions.

A failover to a replica that was behind can lose commits. To notice that, each transaction writes a
*mark*, which is a row with a rising number (`commit_marks`), and its process later checks that the
mark still exists (`lost_commits`). The server does all of that inside its own transactions. An
application's transaction is not ours: we do not see its commit, and its snapshot may be too old for
a check. So the work is done in three places:

1. `write_mark` writes the mark, inside the application's transaction.
2. When the connection returns to the pool, `_remember_commit` reads the mark back. If it is there,
   the transaction has committed, and the process remembers the mark.
3. A failover replaces all connections. When the application first takes a connection from the pool,
   `_check_connection` looks for the remembered marks.

A missing mark stops Restante's servers until `restante db restored` runs. It never stops the
application, because that command gives the application's events a new epoch like all others.
"""

from __future__ import annotations

import weakref
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from pymysql import MySQLError
from sqlalchemy import Connection, Dialect, event

from restante.errors import CommitsLost
from restante.storage.mysql.commit_marks import next_mark
from restante.storage.mysql.lost_commits import LostCommitDetector, Mark, MarkMissing, fetch_rows

# These are keys of a connection's `info`, which lasts as long as the driver's connection.
_IS_CHECKED = "restante_is_checked"
_WRITTEN_MARK = "restante_written_mark"
# Each engine has one detector. The key is its dialect, because the copies of an engine that
# `execution_options` makes share that object.
_detectors: weakref.WeakKeyDictionary[Dialect, LostCommitDetector] = weakref.WeakKeyDictionary()


class _WrittenMark(NamedTuple):
    """The first mark that a connection has written since it left the pool.

    Attributes:
        earlier: The marks that the process knew at that time. A committed mark replaces them.
    """

    connection_id: str
    number: int
    earlier: frozenset[Mark]


def write_mark(connection: Connection) -> None:
    """Write a mark in the connection's open transaction."""
    known = _watch_engine(connection).start_check().known
    (connection_id, number), sql = next_mark(connection.info)
    connection.info.setdefault(_WRITTEN_MARK, _WrittenMark(connection_id, number, known.marks))
    connection.exec_driver_sql(sql)


def _watch_engine(connection: Connection) -> LostCommitDetector:
    """Return the detector of the connection's engine. The first call connects it to the pool."""
    created = LostCommitDetector()
    detector = _detectors.setdefault(connection.dialect, created)  # Only one thread's is stored.
    if detector is created:
        event.listen(connection.engine.pool, "checkout", partial(_check_connection, detector))
        event.listen(connection.engine.pool, "checkin", partial(_remember_commit, detector))
    return detector


def _remember_commit(detector: LostCommitDetector, driver: Any, record: Any) -> None:
    """Remember the last mark that a connection has committed since it left the pool, if any."""
    written: _WrittenMark | None = record.info.pop(_WRITTEN_MARK, None)
    if written is None or driver is None:  # A broken connection has no driver.
        return
    try:
        driver.rollback()  # An uncommitted mark would later look like a lost commit.
        rows = fetch_rows(
            driver,
            "SELECT started_at, commit_number, marked_at"
            " FROM restante_database_epoch, restante_commit_mark"
            " WHERE connection_id = UNHEX(%s) AND commit_number >= %s",
            (written.connection_id, written.number),
        )
        driver.rollback()
    except MySQLError as error:
        record.invalidate(error)
        return
    for started_at, number, marked_at in rows:
        detector.replace(
            started_at, written.earlier, Mark(written.connection_id, number, marked_at)
        )


def _check_connection(detector: LostCommitDetector, driver: Any, record: Any, _proxy: Any) -> None:
    """Look for the remembered marks, once for each connection. Raise no error to the application."""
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
            detector.confirm(driver)  # This stops the servers if the marks are lost.
        finally:
            driver.rollback()
