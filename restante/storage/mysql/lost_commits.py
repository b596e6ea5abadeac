"""Notice that the database has lost commits, as after a failover to a replica that was behind.

A process remembers the marks (see `commit_marks`) of its own last commits, and the newest mark that
it has seen from any process. Every transaction checks in its first round trip that they still
exist. Replicas apply commits in order, so these few marks stand for all earlier commits.

A process that misses a mark sets `commits_lost_at` in the epoch row. The same check then stops all
other processes, until `restante db restored` starts a new epoch. Start reading at `CommitGuard`.
See docs/explanation/decisions.md#detect-lost-commits.
"""

# ruff: noqa: S608 - The SQL contains only ids, numbers and times that the database or this module made.
from __future__ import annotations

import logging
import mmap
import threading
import zlib
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple, TypeVar

from pymysql import MySQLError
from sqlalchemy.orm import Session

from restante.errors import CommitsLost, Overloaded
from restante.models.database import CommitMark
from restante.storage.delivery_session import DeliverySession, get_connection
from restante.storage.mysql.batch import Row, execute_batch
from restante.storage.mysql.commit_marks import MARK_RETENTION, has_changes, next_mark

log = logging.getLogger("restante.storage")
T = TypeVar("T")

MAX_MARK_AGE = MARK_RETENTION - timedelta(days=1)
"""An older mark may have been pruned, so its absence proves nothing."""

COMMITS_LOST_ADVICE = (
    "The database has lost committed transactions, probably in a failover to a replica that was "
    "behind. Requests get 503, so that no sequence number or claim is issued twice. Make sure that "
    "the right server is the primary, then run `restante db restored` once. The servers can keep "
    "running."
)

(_BY_TIME,) = CommitMark.__table__.indexes
_NEWEST = (
    "SELECT CONCAT_WS(',', HEX(connection_id), commit_number, marked_at, @@GLOBAL.server_id)"
    f" FROM restante_commit_mark FORCE INDEX ({_BY_TIME.name}) ORDER BY marked_at DESC LIMIT 1"
)


class Mark(NamedTuple):
    """A commit that must stay in the database.

    Attributes:
        seen_on: The `server_id` of the server on which another process's mark was read. None for a
            commit that the server has confirmed to this process.
    """

    connection_id: str
    number: int
    marked_at: datetime
    seen_on: int | None = None


class Known(NamedTuple):
    """The start of the newest epoch that a process has seen, and marks from within it."""

    started_at: datetime
    marks: frozenset[Mark]


class MarkMissing(Exception):
    """The server lacks a known commit. `LostCommitDetector.confirm` decides whether it is lost."""


class SharedMark:
    """The last mark of a server's workers, in memory that outlives them.

    Create it before the fork. A worker that starts while the database is down takes over this mark.
    """

    _SIZE = 128

    def __init__(self) -> None:
        self._memory = mmap.mmap(-1, self._SIZE)

    def save(self, started_at: datetime, mark: Mark) -> None:
        """Replace the mark."""
        text = f"{started_at},{mark.connection_id},{mark.number},{mark.marked_at}"
        text += "" if mark.seen_on is None else f",{mark.seen_on}"
        data = text.encode().ljust(self._SIZE - 4)
        self._memory[:] = zlib.crc32(data).to_bytes(4, "little") + data

    def load(self) -> Known | None:
        """Return the mark, or None if there is none or a worker is just replacing it."""
        content = self._memory[:]
        if zlib.crc32(content[4:]).to_bytes(4, "little") != content[:4]:
            return None
        started_at, _, mark = content[4:].decode().rstrip().partition(",")
        return Known(datetime.fromisoformat(started_at), frozenset({_parse_mark(mark)}))


class LostCommitDetector:
    """The marks that one process expects to find. All its connection pools share one detector.

    Attributes:
        has_lost_commits: Whether the last check found the database waiting for `restante db restored`.
    """

    def __init__(self, shared: SharedMark | None = None) -> None:
        self.has_lost_commits = False
        self._shared = shared
        self._lock = threading.Lock()
        self._known = (shared and shared.load()) or Known(datetime(1970, 1, 1), frozenset())

    def start_check(self) -> LostCommitCheck:
        """Return the check for a transaction that has not sent a statement yet."""
        return LostCommitCheck(self, self._known)

    def confirm(self, driver: Any) -> bool:
        """Look for the marks again, and stop all processes if they are lost. Commits.

        Args:
            driver: A PyMySQL connection without an open transaction.

        Returns:
            False if the server is read-only. It may be a replica that is still catching up, so
            nothing is decided.

        Raises:
            CommitsLost: Commits are lost.
            pymysql.MySQLError: The server failed.
        """
        known = self._known
        ((read_only, server_id, now),) = fetch_rows(
            driver, "SELECT @@GLOBAL.read_only, @@GLOBAL.server_id, UTC_TIMESTAMP(6)"
        )
        if read_only not in (0, "OFF"):
            return False
        # InnoDB shows a commit to readers just before it is durable. A crash may undo such a commit
        # without any loss, because it was never confirmed.
        marks = {
            mark
            for mark in known.marks
            if now - mark.marked_at < MAX_MARK_AGE and mark.seen_on != server_id
        }
        # The lock keeps `restante db restored` from finishing between the read and the write.
        ((started_at,),) = fetch_rows(
            driver, "SELECT started_at FROM restante_database_epoch FOR UPDATE"
        )
        ((has_marks,),) = fetch_rows(driver, f"SELECT {_has_marks_sql(marks)}")
        is_lost = started_at < known.started_at or (
            started_at == known.started_at and not has_marks
        )
        if is_lost:
            fetch_rows(
                driver,
                "UPDATE restante_database_epoch SET commits_lost_at = UTC_TIMESTAMP(6)"
                " WHERE commits_lost_at IS NULL",
            )
        driver.commit()
        if is_lost:
            self.set_commits_lost(has_lost_commits=True)
            raise CommitsLost
        self.replace(known.started_at, known.marks - marks, None)
        return True

    def replace(self, started_at: datetime, old: Collection[Mark], new: Mark | None) -> None:
        """Expect `new` instead of the marks that came before it. A new epoch voids all marks."""
        with self._lock:
            known = self._known
            if started_at < known.started_at:
                return
            marks = known.marks.difference(old) if started_at == known.started_at else frozenset()
            self._known = Known(started_at, marks if new is None else marks | {new})
            if new is not None and self._shared is not None:
                self._shared.save(started_at, new)

    def set_commits_lost(self, *, has_lost_commits: bool) -> None:
        """Set `has_lost_commits`, and log a change."""
        had_lost_commits, self.has_lost_commits = self.has_lost_commits, has_lost_commits
        if has_lost_commits and not had_lost_commits:
            log.error(COMMITS_LOST_ADVICE, extra={"tag": "commits_lost"})
        elif had_lost_commits and not has_lost_commits:
            log.warning(
                "The database is usable again, so requests are served.",
                extra={"tag": "database_recovered"},
            )


@dataclass(slots=True)
class LostCommitCheck:
    """One transaction's check. Run `sql` before any other statement, and pass its rows to `verify`."""

    detector: LostCommitDetector
    known: Known
    _verified: tuple[datetime, datetime] | None = None

    @property
    def sql(self) -> str:
        """The query, which reads one row for each mark and two more."""
        return (
            f"SELECT started_at, commits_lost_at, {_has_marks_sql(self.known.marks)} AS has_marks,"
            f" ({_NEWEST}) AS newest, UTC_TIMESTAMP(6) FROM restante_database_epoch"
        )

    def verify(self, rows: Sequence[Row]) -> None:
        """Accept the server, and remember its newest mark.

        Raises:
            CommitsLost: A process has found that commits are lost.
            MarkMissing: The server lacks a commit that this process knows.
        """
        if not rows:  # The database is new, and its first epoch has not begun.
            return
        ((started_at, commits_lost_at, has_marks, newest, now),) = rows
        known = self.known
        if commits_lost_at is not None:
            self.detector.set_commits_lost(has_lost_commits=True)
            raise CommitsLost
        if started_at < known.started_at or (started_at == known.started_at and not has_marks):
            raise MarkMissing
        self.detector.set_commits_lost(has_lost_commits=False)
        self._verified = started_at, now
        # Commits can finish in another order than they were marked, so the newest mark does not
        # replace this process's own marks. Only its next commit does.
        seen = [mark for mark in known.marks if mark.seen_on is not None]
        self.detector.replace(started_at, seen, newest and _parse_mark(newest))

    def committed(self, connection_id: str, number: int) -> None:
        """Remember the transaction's mark. Call this only after the server has confirmed COMMIT."""
        if self._verified is not None:
            started_at, now = self._verified
            self.detector.replace(started_at, self.known.marks, Mark(connection_id, number, now))


@dataclass(frozen=True, slots=True)
class CommitGuard:
    """Adds the check and the mark to each transaction of a `Database`.

    Attributes:
        detector: The marks to check. Without one, transactions only leave marks for other processes.
    """

    detector: LostCommitDetector | None = None

    def run(self, session: Session, work: Callable[[], T], commit: Callable[[Session], None]) -> T:
        """Check the known marks, run `work`, mark its changes, commit, and return its result.

        Raises:
            CommitsLost: The database has lost commits.
            Overloaded: The server lacks a mark, but no loss is confirmed.
        """
        check = None
        if self.detector is not None:
            # Wait for the connection first. Otherwise the check would lack the mark of its last
            # user, and this transaction's higher mark would hide the loss of that one.
            get_connection(session)
            check = self.detector.start_check()
        if isinstance(session, DeliverySession):
            session.marks_commit = True
        try:
            if check:
                _send_check(session, check)
            result = work()
            mark = _ensure_mark(session)
            commit(session)
        except MarkMissing:
            if check:
                _confirm_lost_commits(session, check.detector)
            raise Overloaded from None
        if check and mark:
            check.committed(*mark)
        return result


def _send_check(session: Session, check: LostCommitCheck) -> None:
    if isinstance(session, DeliverySession):
        session.defer_read(check.sql, check.verify)
    else:
        check.verify(execute_batch(session.connection(), [check.sql])[0].rows)


def _ensure_mark(session: Session) -> tuple[str, int] | None:
    """Return the mark of a transaction that has changed data. Write it if that has not happened."""
    connection = session.connection()  # This sends deferred statements, and a mark with them.
    mark = session.mark if isinstance(session, DeliverySession) else None
    if mark is None and has_changes(connection.info):
        mark, sql = next_mark(connection.info)
        execute_batch(connection, [sql])
    return mark


def _confirm_lost_commits(session: Session, detector: LostCommitDetector) -> None:
    """Roll back, and raise CommitsLost if commits are lost."""
    connection = get_connection(session)
    driver: Any = connection.connection.dbapi_connection
    try:
        driver.rollback()
        if detector.confirm(driver):
            return
    except MySQLError:
        pass  # The next transaction tries again.
    connection.invalidate()  # The address may lead to the real primary by now.


def _has_marks_sql(marks: Collection[Mark]) -> str:
    highest = dict(sorted((mark.connection_id, mark.number) for mark in marks))
    conditions = [
        f"(SELECT commit_number FROM restante_commit_mark WHERE connection_id = X'{key}') >= {number}"
        for key, number in highest.items()
    ]
    return " AND ".join(conditions) or "TRUE"


def _parse_mark(text: str) -> Mark:
    connection_id, number, marked_at, *seen_on = text.split(",")
    return Mark(connection_id, int(number), datetime.fromisoformat(marked_at), *map(int, seen_on))


def fetch_rows(driver: Any, sql: str, values: Row | None = None) -> list[Row]:
    """Run a statement on a PyMySQL connection and return its rows."""
    with driver.cursor() as cursor:
        cursor.execute(sql, values)
        return list(cursor.fetchall())
