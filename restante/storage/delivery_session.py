"""The session for frequent work: publish, claim, settle, agents' reads, tokens and polls."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from sqlalchemy import Connection, Engine
from sqlalchemy.orm import Session

from restante.storage.mysql.batch import Row, StatementResult, execute_batch
from restante.storage.mysql.commit_marks import changes_data, next_mark
from restante.storage.session import SESSION_OPTIONS, guard_objects


class DeliverySession(Session):
    """A session that owns a pooled connection and can batch statements.

    Compiled statements use that connection without starting the ORM's own transaction, which saves
    about 100 µs per request. Other statements join the connection's transaction.

    A statement whose result is not needed yet can be deferred. It is then sent with the next statement,
    or before the commit. Under load, a round trip costs more than most statements do.
    """

    def __init__(self, engine: Engine, info: dict[Any, Any]) -> None:
        super().__init__(info=info, **SESSION_OPTIONS)
        self._engine = engine
        self._connection: Connection | None = None
        self.marks_commit = False
        """Whether to send a mark (see `commit_marks`) along with the first deferred change."""
        self.mark: tuple[str, int] | None = None
        """The connection id and number of that mark, once it has been written."""
        self._deferred: list[tuple[str, Callable[[Sequence[Row]], None] | None]] = []

    def connection(self, *_args: Any, **_options: Any) -> Connection:
        """Send any deferred statements and return the connection, with its transaction begun."""
        connection = self.connection_without_flush()
        if self._deferred:
            self.execute_batch()
        return connection

    get_bind = connection

    def connection_without_flush(self) -> Connection:
        """Return the connection without sending the deferred statements."""
        connection = self._connection
        if connection is None:
            # Store the connection first, so that close() releases it even if begin() fails.
            connection = self._connection = self._engine.connect()
            connection.begin()
        return connection

    def defer(self, *statements: str) -> None:
        """Queue statements to be sent with the next one."""
        self._deferred += [(sql, None) for sql in statements]

    def defer_read(self, statement: str, on_rows: Callable[[Sequence[Row]], None]) -> None:
        """Queue a SELECT to be sent with the next statement.

        `on_rows` runs before that statement's results are returned, and must not use the session.
        The read stays queued until `on_rows` has returned. Code that catches an error of that
        round trip therefore cannot get results or commit without it.
        """
        self._deferred.append((statement, on_rows))

    def execute_batch(self, *statements: str) -> list[StatementResult]:
        """Send the deferred statements and `statements` in one round trip.

        Returns:
            One result for each of `statements`. The results of deferred statements are discarded.
        """
        deferred, mark = self._deferred, self.mark
        self._discard_writes()
        queued = [sql for sql, _ in deferred]
        if self.marks_commit and mark is None and any(map(changes_data, queued)):
            mark, sql = next_mark(self.connection_without_flush().info)
            queued.append(sql)
        results = execute_batch(self.connection_without_flush(), [*queued, *statements])
        self.mark = mark
        for (_, on_rows), result in zip(deferred, results, strict=False):
            if on_rows is not None:
                on_rows(result.rows)
        self._deferred.clear()
        return results[len(queued) :]

    def commit(self) -> None:
        """Send any deferred statements and commit."""
        if self._deferred:
            self.execute_batch()
        if self._connection is not None:
            self._connection.commit()

    def rollback(self) -> None:
        """Discard any deferred writes and roll back."""
        self._discard_writes()
        self.mark = None
        if self._connection is not None:
            self._connection.rollback()

    def close(self) -> None:
        """Return the connection to the pool, rolling back uncommitted work."""
        connection, self._connection = self._connection, None
        self._deferred.clear()
        if self.in_transaction():
            super().close()
        if connection is not None:
            connection.close()

    def _discard_writes(self) -> None:
        self._deferred = [(sql, on_rows) for sql, on_rows in self._deferred if on_rows]


guard_objects(DeliverySession)


def get_connection(session: Session) -> Connection:
    """Return the connection of any session, without sending deferred statements."""
    if isinstance(session, DeliverySession):
        return session.connection_without_flush()
    return session.connection()
