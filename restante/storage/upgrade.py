"""Make schema upgrades exclusive and resumable. `migrations/env.py` applies this to every migration.

SQLite runs a whole upgrade in one write transaction, which gives it both properties. The other
databases commit each DDL statement separately, so they need a lock and a journal.
"""

from __future__ import annotations

import hashlib
import logging
import re
import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from sqlalchemy import (
    Boolean,
    Column,
    Connection,
    Engine,
    MetaData,
    String,
    Table,
    event,
    inspect,
    select,
    text,
)
from sqlalchemy.exc import DBAPIError, OperationalError
from sqlalchemy.schema import CreateTable

from restante.models.base import TABLE_OPTIONS
from restante.models.types import Hash
from restante.storage.failures import error_code
from restante.storage.mysql.oceanbase import is_oceanbase, try_lock_upgrades
from restante.storage.sqlite_space import enable_shrinking

VERSION_TABLE = "restante_alembic_version"
JOURNAL_TABLE = "restante_alembic_journal"

log = logging.getLogger("restante.upgrade")

# Named locks are global to the server, so the name includes the database. The limit is 64 characters.
_LOCK_NAME = "CONCAT('restante-upgrade-', LEFT(SHA2(DATABASE(), 256), 32))"

_versions = Table(VERSION_TABLE, MetaData(), Column("version_num", String(32), primary_key=True))
_journal = Table(
    JOURNAL_TABLE,
    MetaData(),
    Column("statement_hash", Hash, primary_key=True),
    Column("finished", Boolean, nullable=False),
    **TABLE_OPTIONS,
)

_DDL = re.compile(r"\s*(CREATE|ALTER|DROP|RENAME|TRUNCATE)\b", re.IGNORECASE)
_DML = re.compile(r"\s*(INSERT|UPDATE|DELETE|REPLACE)\b", re.IGNORECASE)
_BOOKKEEPING = "restante_alembic_"  # The journal and the version table.
_FIND_ORPHAN = (
    "SELECT name FROM sqlite_master WHERE type = 'table' AND name GLOB 'restante_*'"
    " AND EXISTS (SELECT 1 FROM pragma_foreign_key_check(name))"
)
_NO_OP = ("DO 0", ())

# The errors that a DDL statement raises when it runs for the second time.
_ALREADY_APPLIED = frozenset(
    {
        *(1050, 1060, 1061, 1826, 3822),  # The table, column, index or constraint exists.
        1022,  # OceanBase reports an existing foreign key as a duplicate key.
        *(1051, 1054, 1091, 1146, 1176, 3821, 3940),  # It was dropped or renamed.
    }
)


@contextmanager
def exclusive_transaction(engine: Engine) -> Iterator[Connection]:
    """Wait until no other upgrade runs, then yield a connection that commits when the block ends.

    The migrations must run on this connection, because it fails once the lock is lost. If the
    process dies, MySQL and MariaDB keep the lock until the last statement has ended.
    """
    if engine.dialect.name == "sqlite":
        with _begin_sqlite(engine) as connection:
            yield connection
            if orphan := connection.exec_driver_sql(_FIND_ORPHAN).scalar():
                raise RuntimeError(f"A row of {orphan} has no parent, so nothing was changed.")
            connection.commit()
            driver: Any = connection.connection.dbapi_connection
            enable_shrinking(driver)
        return
    with engine.connect() as connection:
        hold_lock = _hold_row_lock if is_oceanbase(connection.dialect) else _hold_named_lock
        with hold_lock(connection):
            yield connection
            connection.commit()


def is_upgrade_running(connection: Connection) -> bool:
    """Return whether another connection holds the lock of `exclusive_transaction`. May roll back."""
    if not is_oceanbase(connection.dialect):
        return connection.dialect.name != "sqlite" and find_lock_holder(connection) is not None
    if not inspect(connection).has_table(VERSION_TABLE):
        return False
    is_free = try_lock_upgrades(connection, _versions, wait=False)
    connection.rollback()
    return not is_free


@contextmanager
def _hold_named_lock(connection: Connection) -> Iterator[None]:
    if not _try_lock(connection, seconds=0):
        log.warning(
            "Another upgrade is running on database connection %s. Waiting for it to finish.",
            find_lock_holder(connection),
        )
        while not _try_lock(connection, seconds=5):
            pass
    try:
        yield
    finally:
        if not connection.invalidated:
            connection.rollback()
            connection.execute(text(f"SELECT RELEASE_LOCK({_LOCK_NAME})"))


@contextmanager
def _hold_row_lock(connection: Connection) -> Iterator[None]:
    """Hold the lock on a second connection, because every DDL statement ends a transaction.

    If that connection fails, the upgrade stops after its current statement.
    """
    with connection.engine.connect() as holder:
        holder.execute(CreateTable(_versions, if_not_exists=True))
        if not try_lock_upgrades(holder, _versions, wait=False):
            log.warning("Another upgrade is running. Waiting for it to finish.")
            while not try_lock_upgrades(holder, _versions, wait=True):
                pass

        @event.listens_for(connection, "before_cursor_execute")
        def _fail_if_lock_is_lost(*_details: Any) -> None:
            holder.execute(select(_versions))

        yield


def find_lock_holder(connection: Connection) -> int | None:
    """Return the id of the connection to MySQL or MariaDB that is running an upgrade, if any."""
    holder: int | None = connection.execute(text(f"SELECT IS_USED_LOCK({_LOCK_NAME})")).scalar()
    return holder


def _try_lock(connection: Connection, *, seconds: int) -> bool:
    return bool(connection.execute(text(f"SELECT GET_LOCK({_LOCK_NAME}, {seconds})")).scalar())


def _begin_sqlite(engine: Engine) -> Connection:
    """Return a connection that holds the write lock. Each attempt waits for the busy timeout."""
    reported = False
    while True:
        connection = None
        try:
            connection = engine.connect()
            # SQLite alters a table by copying and dropping it, which foreign keys would prevent.
            connection.connection.cursor().execute("PRAGMA foreign_keys=OFF")
            connection.detach()  # No other code may get this connection from the pool.
            connection.begin()
        except OperationalError as error:
            if connection is not None:
                connection.close()
            if getattr(error.orig, "sqlite_errorcode", 0) & 0xFF != sqlite3.SQLITE_BUSY:
                raise
            if not reported:
                log.warning(
                    "Another upgrade or writer has locked the database. Waiting for it to finish."
                )
                reported = True
        else:
            return connection


class Journal:
    """Records the statements of the current migration, so that a second run can skip them.

    A statement is identified by its text and by how often that text has occurred in the migration.
    Parameters are left out, so a seed row may contain random values.

    The journal row of an INSERT, UPDATE or DELETE commits together with that statement. This is
    impossible for DDL, so its row is written first and marked as finished afterwards. A second run
    repeats an unfinished statement, and accepts an error that says that it was already applied.

    The journal table exists only while an upgrade is running or has been interrupted. On SQLite
    this class does nothing.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._occurrences: Counter[str] = Counter()
        self._executing = False
        self._exists = False
        self._finished: dict[bytes, bool] = {}

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record the statements that run inside the block, and skip those of an earlier run."""
        connection = self._connection
        if connection.dialect.name == "sqlite":
            yield
            return
        self._exists = inspect(connection).has_table(JOURNAL_TABLE)
        if self._exists:
            rows = connection.execute(select(_journal))
            self._finished = {row.statement_hash: row.finished for row in rows}
        event.listen(connection, "before_cursor_execute", self._intercept, retval=True)
        try:
            yield
        finally:
            event.remove(connection, "before_cursor_execute", self._intercept)
        # Remaining rows belong to a migration that this run did not reach.
        if self._exists and not self._finished:
            _journal.drop(connection)

    def finish_migration(self, **_details: Any) -> None:
        """Clear the journal in the transaction that stores the new revision."""
        if self._exists:
            self._connection.execute(_journal.delete())
        self._finished.clear()
        self._occurrences.clear()

    def _intercept(
        self, _connection: Any, _cursor: Any, statement: str, parameters: Any, *_rest: Any
    ) -> tuple[str, Any]:
        """Return the statement and parameters that SQLAlchemy should send."""
        is_ddl = _DDL.match(statement)
        if self._executing or _BOOKKEEPING in statement or not (is_ddl or _DML.match(statement)):
            return statement, parameters
        self._occurrences[statement] += 1
        key = hashlib.sha256(f"{self._occurrences[statement]} {statement}".encode()).digest()
        if self._finished.get(key):
            return _NO_OP
        if is_ddl:
            self._execute_ddl(key, statement, parameters)
            return _NO_OP
        self._record(key, finished=True)
        return statement, parameters

    def _execute_ddl(self, key: bytes, statement: str, parameters: Any) -> None:
        connection, this_row = self._connection, _journal.c.statement_hash == key
        is_repeat = key in self._finished
        if not is_repeat:
            self._record(
                key, finished=False
            )  # The DDL statement commits this row before it starts.
        self._executing = True
        try:
            connection.exec_driver_sql(statement, parameters)
        except DBAPIError as error:
            code = error_code(error)
            # MariaDB reports an existing foreign key as a failure to create the table.
            if code not in _ALREADY_APPLIED and not (code == 1005 and "errno: 121" in str(error)):
                raise
            if not is_repeat:
                # This is a real conflict. The next run must not mistake it for its own work.
                connection.execute(_journal.delete().where(this_row))
                connection.exec_driver_sql("COMMIT")
                raise
        finally:
            self._executing = False
        connection.execute(_journal.update().where(this_row).values(finished=True))

    def _record(self, key: bytes, *, finished: bool) -> None:
        if not self._exists:
            _journal.create(self._connection)
            self._exists = True
        self._connection.execute(_journal.insert().values(statement_hash=key, finished=finished))
