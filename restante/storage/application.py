"""Join a transaction that belongs to an application.

Events are written at once on the application's connection, so the database commits them or rolls
them back together with the application's own rows.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from pymysql.constants import ER, SERVER_STATUS
from sqlalchemy import Connection, orm
from sqlalchemy.exc import DBAPIError, InvalidRequestError, UnboundExecutionError
from sqlalchemy.orm import Session

from restante.context import EngineContext, context
from restante.errors import UnsupportedSession
from restante.models.inbox import Inbox
from restante.storage.clock import register_clock_functions
from restante.storage.failures import error_code
from restante.storage.mysql.application_marks import write_mark
from restante.storage.mysql.in_lists import keep_in_lists
from restante.storage.transaction import (
    TransactionState,
    run_before_commit,
)

AnySession = Session | orm.scoped_session[Any]
"""An application's own session, or one of the server's."""

_HAS_CLOCK = "restante_has_clock"


class JoinedTransaction(Session):
    """A session that publishes on an application's connection.

    Statements go directly to the connection, so they never trigger the ORM hooks that an
    application has set for all sessions. It therefore loads no objects.
    """

    def __init__(self, connection: Connection, engine_context: EngineContext) -> None:
        super().__init__(info={EngineContext: engine_context, TransactionState: TransactionState()})
        vars(self).update(
            connection=lambda: connection,
            execute=connection.execute,
            scalar=connection.scalar,
            scalars=connection.scalars,
        )


def join_transaction(session: AnySession) -> Session:
    """Return a session for reading in the transaction of `session`.

    Args:
        session: An application's `Session` or `scoped_session`. One of the server's own sessions
            is returned unchanged.

    Raises:
        UnsupportedSession: `session` is not a synchronous SQLAlchemy session on PyMySQL or sqlite3,
            or has no bind for Restante's tables.
    """
    session = _check_session(session)
    if TransactionState in session.info:
        return session
    connection = _connection_of(session)
    if connection.dialect.name == "sqlite" and _HAS_CLOCK not in connection.info:
        register_clock_functions(connection.connection.dbapi_connection)
        connection.info[_HAS_CLOCK] = True
    return JoinedTransaction(connection, context(session))


@contextmanager
def write_in_transaction(session: AnySession, *, size: int = 1) -> Iterator[Session]:
    """Join a transaction, and write all of the block's work when the block ends, or none of it.

    After-commit hooks do not run. Servers learn of the events from the notification rows. `size`
    is the number of events that the block publishes.

    Raises:
        UnsupportedSession: As for `join_transaction`, or the connection is in autocommit mode.
    """
    session = _check_session(session)
    if TransactionState in session.info:
        yield session
        return
    _flush(session)
    joined = join_transaction(session)
    connection = joined.connection()
    driver: Any = connection.connection.dbapi_connection
    if _autocommits(driver):
        raise UnsupportedSession(
            "The session's connection is in autocommit mode, so the event cannot commit "
            "together with your changes: use an engine without isolation_level='AUTOCOMMIT'."
        )
    is_sqlite = connection.dialect.name == "sqlite"
    if is_sqlite and not driver.in_transaction:
        # sqlite3 sends no BEGIN before a savepoint, whose release would then commit.
        connection.exec_driver_sql("BEGIN IMMEDIATE")
    connection.exec_driver_sql("SAVEPOINT restante_write")
    try:
        with keep_in_lists(connection, size):
            yield joined
            run_before_commit(joined)
        if not is_sqlite:
            write_mark(connection)
    except BaseException:
        _undo_writes(connection)
        raise
    connection.exec_driver_sql("RELEASE SAVEPOINT restante_write")


def _flush(session: orm.Session) -> None:
    """Write the application's changes now. At the commit, they would lock rows after the inbox."""
    try:
        session.flush()
    except InvalidRequestError as error:
        # The application may publish from a flush hook. SQLAlchemy has no public test for that.
        if "already flushing" not in str(error):
            raise


def _undo_writes(connection: Connection) -> None:
    """Return to the savepoint. Unlike `begin_nested`, this never hides the original error."""
    try:
        if not connection.invalidated:
            connection.exec_driver_sql("ROLLBACK TO SAVEPOINT restante_write")
            connection.exec_driver_sql("RELEASE SAVEPOINT restante_write")
    except DBAPIError as error:
        # After a deadlock, the savepoint is gone together with the whole transaction.
        if error_code(error) != ER.SP_DOES_NOT_EXIST:
            connection.invalidate()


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
        bind = session.get_bind(clause=Inbox.__table__)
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
