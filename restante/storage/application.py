"""Join a transaction that belongs to an application.

Events are recorded first and written just before the commit, so that inboxes stay locked only
briefly. The recorded work belongs to the database connection's transaction, not to the
application's `Session`: a session can be closed before that transaction commits, several sessions
can share it, and it can be committed without any session. Every way to commit therefore writes the
recorded work first, or fails.
"""

from __future__ import annotations

import re
import sqlite3
import weakref
from typing import Any

from pymysql.constants import COMMAND, SERVER_STATUS
from sqlalchemy import Connection, event, orm
from sqlalchemy.exc import UnboundExecutionError

from restante.context import EngineContext, context
from restante.errors import UnsupportedSession
from restante.session import Session
from restante.storage.clock import register_clock_functions
from restante.storage.mysql.application_marks import write_mark
from restante.storage.session import OrmSession
from restante.storage.tables.inbox import inbox
from restante.storage.transaction import (
    TransactionLocal,
    TransactionState,
    before_commit,
    run_after_commit,
    run_before_commit,
    transaction_state,
)

AnySession = orm.Session | orm.scoped_session[Any] | Session
"""An application's own session, or one of the server's."""

_GUARD = "_restante_transaction"
_ON_COMMITTED = "_restante_on_committed"
_NEEDS_MARK: TransactionLocal[bool] = TransactionLocal()
_MARKED_EARLY: TransactionLocal[bool] = TransactionLocal()
_SAVEPOINT = re.compile(
    r"(?>\s|/\*.*?\*/|--[^\n]*\n)*+"
    r"(SAVEPOINT|RELEASE|ROLLBACK(?:\s+WORK|\s+TRANSACTION)?\s+TO)(?:\s+SAVEPOINT)?\s+"
    r"""([\w$]+|`[^`]+`|"[^"]+"|'[^']+'|\[[^]]+])""",
    re.IGNORECASE | re.DOTALL,
)
_ROLLBACK = re.compile(r"\s*ROLLBACK(?:\s+WORK|\s+TRANSACTION)?[\s;]*+$", re.IGNORECASE)
# Any other statement may commit: COMMIT itself, and on MySQL also DDL, CALL, BEGIN and LOCK TABLES.
_NEVER_COMMITS = re.compile(
    r"(?>[\s(]|/\*(?!M?!).*?\*/)*+"
    r"(?:SELECT|INSERT|UPDATE|DELETE|REPLACE|WITH|SHOW|XA\s+(?:END|ROLLBACK))\b",
    re.IGNORECASE | re.DOTALL,
)


class JoinedTransaction(Session):
    """The session through which the engine works in one transaction of an application's connection."""

    def __init__(self, connection: Connection, engine_context: EngineContext) -> None:
        self.info = {
            EngineContext: engine_context,
            TransactionState: TransactionState(),
        }
        self.committed = False
        # A weak reference lets the pool reclaim a connection that the application never closed.
        self._connection = weakref.ref(connection)
        self._savepoints: list[tuple[str, TransactionState]] = []
        self._writing = False
        self._has_authorizer = False

    def connection(self) -> Connection:
        """Return the application's connection."""
        connection = self._connection()
        if connection is None:
            raise UnsupportedSession("The session's connection was closed: use an open session.")
        return connection

    def write(self) -> None:
        """Write the recorded work, or raise the error of an earlier write that failed."""
        if self._writing or self._connection() is None:
            return
        if transaction_state(self).has_writes and self.connection().dialect.name != "sqlite":
            _NEEDS_MARK.setdefault(self, default=True)
        self._writing = True
        try:
            run_before_commit(self)
        finally:
            self._writing = False

    def prepare_commit(self) -> None:
        """Write the recorded work and a new commit mark. A deadlock may have undone an earlier mark."""
        self.write()
        if _MARKED_EARLY.pop(self) or _NEEDS_MARK.get(self):
            self._mark()

    def before_statement(self, statement: str) -> None:
        """Follow savepoints, and write the recorded work before a statement that may commit."""
        if self._writing or _NEVER_COMMITS.match(statement):
            return
        if found := _SAVEPOINT.match(statement):
            self._follow_savepoint(found[1].upper(), found[2].strip("`\"'[]").lower())
        elif _ROLLBACK.match(statement):
            self.restore(None)
        else:
            self.write()
            if _NEEDS_MARK.get(self):
                self._mark()
                _MARKED_EARLY.setdefault(self, default=True)

    def restore(self, state: TransactionState | None) -> None:
        """Replace the recorded work with a copy of `state`, or discard it if that is None."""
        self.info[TransactionState] = TransactionState() if state is None else state.snapshot()

    def guard_driver(self) -> None:
        """Catch commits that bypass SQLAlchemy.

        Raises:
            UnsupportedSession: The connection is in autocommit mode.

        """
        pooled: Any = self.connection().connection
        driver = pooled.dbapi_connection
        if _autocommits(driver):
            raise UnsupportedSession(
                "The session's connection is in autocommit mode, so the event cannot commit "
                "together with your changes: use an engine without isolation_level='AUTOCOMMIT'."
            )
        if not isinstance(driver, sqlite3.Connection):
            _intercept_pymysql(driver, self)
            return

        def write_and_commit() -> None:
            self.write()
            driver.commit()

        if not driver.in_transaction:
            # sqlite3 begins only at the first write, and ignores a commit before that.
            driver.execute("BEGIN IMMEDIATE")
        # sqlite3's methods cannot be replaced. SQLAlchemy's proxy of the connection can write first;
        # a commit on the driver's own object can only be refused.
        vars(pooled)["commit"] = write_and_commit
        driver.set_authorizer(self._authorize)
        self._has_authorizer = True

    def end(self) -> None:
        """Stop following the connection, whose transaction is about to commit or roll back."""
        connection = self.connection()
        _transactions.pop(connection, None)
        if self._has_authorizer and not connection.invalidated:
            pooled: Any = connection.connection
            vars(pooled).pop("commit", None)
            pooled.dbapi_connection.set_authorizer(None)

    def _mark(self) -> None:
        before_commit(self, _write_mark)
        self.write()
        _NEEDS_MARK.pop(self)

    def _follow_savepoint(self, verb: str, name: str) -> None:
        savepoints, is_sqlite = self._savepoints, self.connection().dialect.name == "sqlite"
        index = max((i for i, (known, _) in enumerate(savepoints) if known == name), default=None)
        if verb == "SAVEPOINT":
            if index is not None and not is_sqlite:
                del savepoints[index]  # MySQL replaces a savepoint of the same name. SQLite nests.
            savepoints.append((name, transaction_state(self).snapshot()))
        elif verb == "RELEASE":
            if index is not None:
                del savepoints[index:]
            if is_sqlite:
                self.write()  # sqlite3 omits BEGIN before SAVEPOINT, and RELEASE then commits
        elif index is None:
            # An unknown savepoint is older than everything that was recorded.
            savepoints.clear()
            self.restore(None)
        else:
            del savepoints[index + 1 :]
            self.restore(savepoints[index][1])

    def _authorize(self, action: int, operation: str | None, *_: Any) -> int:
        if action == sqlite3.SQLITE_TRANSACTION and operation == "ROLLBACK":
            self.restore(None)
        commits = (action, operation) in (
            (sqlite3.SQLITE_TRANSACTION, "COMMIT"),
            (sqlite3.SQLITE_SAVEPOINT, "RELEASE"),
        )
        has_writes = transaction_state(self).has_writes
        return sqlite3.SQLITE_DENY if commits and has_writes else sqlite3.SQLITE_OK


_transactions: weakref.WeakKeyDictionary[Connection, JoinedTransaction] = (
    weakref.WeakKeyDictionary()
)


def join_transaction(session: AnySession, *, writes: bool = True) -> Session:
    """Return the session in which the engine works inside the transaction of `session`.

    Args:
        session: An application's `Session` or `scoped_session`. One of the server's own units of
            work is returned unchanged.
        writes: Whether the caller is going to record writes for the commit.

    Raises:
        UnsupportedSession: `session` is not a synchronous SQLAlchemy session on PyMySQL or sqlite3,
            has no bind for Restante's tables, or (with `writes`) is in autocommit mode.

    """
    if isinstance(session, Session):
        return session
    session = _check_session(session)
    connection = _connection_of(session)
    joined = _transactions.get(connection)
    if joined is None:
        engine_context = context(OrmSession(session))
        joined = _transactions[connection] = JoinedTransaction(connection, engine_context)
        if connection.dialect.name == "sqlite":
            register_clock_functions(connection.connection.dbapi_connection)
        for name, listener in _CONNECTION_LISTENERS:
            event.listen(connection, name, listener)  # SQLAlchemy ignores a repeated listener
    session.info.setdefault(JoinedTransaction, set()).add(joined)
    if writes:
        joined.guard_driver()
    return joined


def _write_mark(session: Session) -> None:
    """Write a commit mark. The process remembers it only if the driver's next command is COMMIT.

    Any other statement can undo the mark unnoticed, as in a deadlock. A mark that is remembered but
    was never committed would look like a lost commit.
    """
    connection = session.connection()
    vars(connection.connection.dbapi_connection)[_ON_COMMITTED] = write_mark(connection)


def _check_session(session: object) -> orm.Session:
    if isinstance(session, orm.scoped_session):
        session = session()
    if not isinstance(session, orm.Session):
        kind = type(session)
        remedy = (
            "pass Session(bind=connection), which joins the connection's transaction"
            if isinstance(session, Connection)
            else "pass a synchronous Session on PyMySQL or SQLite, or use an outbox table"
        )
        raise UnsupportedSession(
            "Publishing in a transaction needs a sqlalchemy.orm.Session, but got "
            f"{kind.__module__}.{kind.__qualname__}: {remedy}."
        )
    return session


def _connection_of(session: orm.Session) -> Connection:
    try:
        bind = session.get_bind(clause=inbox)
    except UnboundExecutionError:
        raise UnsupportedSession(
            "The session has no default bind for Restante's tables: create it with bind= set to "
            "the engine of the database that Restante uses."
        ) from None
    if bind.dialect.driver not in ("pymysql", "pysqlite"):
        raise UnsupportedSession(
            "Publishing in a transaction needs the driver mysql+pymysql or sqlite+pysqlite, but "
            f"the session uses {bind.dialect.name}+{bind.dialect.driver}: change the engine's URL, "
            "or use an outbox table (`restante-agent outbox init`)."
        )
    return session.connection(bind_arguments={"bind": bind})


def _autocommits(driver: Any) -> bool:
    if isinstance(driver, sqlite3.Connection):
        enabled = driver.isolation_level is None or getattr(driver, "autocommit", None) is True
        return enabled and not driver.in_transaction
    in_transaction = driver.server_status & SERVER_STATUS.SERVER_STATUS_IN_TRANS
    return bool(driver.get_autocommit() and not in_transaction)


def _intercept_pymysql(driver: Any, joined: JoinedTransaction) -> None:
    """Show `joined` every statement and commit of a PyMySQL connection, including those of raw cursors."""
    attributes = vars(driver)
    intercepted = _GUARD in attributes
    attributes[_GUARD] = weakref.ref(joined)
    if intercepted:
        return
    execute, commit = driver._execute_command, driver.commit  # noqa: SLF001 - no public hook exists

    def notify(statement: str | bytes) -> None:
        current = attributes[_GUARD]()
        if current is not None and not current.committed:
            text = statement if isinstance(statement, str) else statement[:1000].decode("latin-1")
            current.before_statement(text)

    def execute_command(command: int, statement: str | bytes) -> Any:
        if command == COMMAND.COM_QUERY:
            notify(statement)
        attributes.pop(_ON_COMMITTED, None)
        return execute(command, statement)

    def write_and_commit() -> None:
        current = attributes[_GUARD]()
        if current is not None and not current.committed:
            current.prepare_commit()
        on_committed = attributes.get(_ON_COMMITTED)
        commit()
        if on_committed is not None:
            on_committed()

    attributes.update(_execute_command=execute_command, commit=write_and_commit)


def _before_statement(connection: Connection, cursor: Any, statement: str, *_: Any) -> None:
    if (joined := _transactions.get(connection)) is not None:
        joined.before_statement(statement)


def _before_prepare(connection: Connection, *_: Any) -> None:
    if (joined := _transactions.get(connection)) is not None:
        joined.prepare_commit()


def _before_commit(connection: Connection, *_: Any) -> None:
    joined = _transactions.get(connection)
    if joined is None:
        return
    try:
        joined.prepare_commit()
    except BaseException:
        # After a failed commit SQLAlchemy sends no ROLLBACK and would pool the open transaction.
        _before_rollback(connection)
        try:
            if not connection.invalidated:
                connection.connection.rollback()
        except Exception:  # noqa: BLE001 - an XA transaction refuses ROLLBACK; disconnecting ends it
            connection.invalidate()
        raise
    joined.committed = True
    joined.end()


def _before_rollback(connection: Connection, *_: Any) -> None:
    if (joined := _transactions.get(connection)) is not None:
        joined.restore(None)
        joined.end()


_CONNECTION_LISTENERS = (
    ("before_cursor_execute", _before_statement),
    ("prepare_twophase", _before_prepare),
    ("commit", _before_commit),
    ("commit_twophase", _before_commit),
    ("rollback", _before_rollback),
    ("rollback_twophase", _before_rollback),
)


# These listen on the class because a session's own listeners cannot change while one of them runs,
# and an application may publish from such a listener.
@event.listens_for(orm.Session, "before_commit")
def _before_session_commit(session: orm.Session) -> None:
    """Write before the first of the session's databases commits, so that an error stops them all."""
    if not session.in_nested_transaction():
        for joined in session.info.get(JoinedTransaction, ()):
            joined.write()


@event.listens_for(orm.Session, "after_transaction_end")
def _after_session_transaction(session: orm.Session, transaction: orm.SessionTransaction) -> None:
    if transaction.parent is None:
        for joined in session.info.pop(JoinedTransaction, ()):
            if joined.committed:
                run_after_commit(joined)
