"""Set up SQLAlchemy's session, so that loaded objects are never stale and writes stay in order.

- Nothing is flushed automatically, because that would change the order of locks. Call
  `session.flush()` after changing an object. A statement before that raises `UnflushedChanges`.
- Every query refreshes the objects that it returns, so a read under a lock sees the current row.
- An UPDATE statement expires the loaded objects of its table.
- Objects stay readable after the commit. They then have no session, and can run no query.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy import Update, event, inspect
from sqlalchemy.orm import ORMExecuteState, Session, sessionmaker

from restante.models import Model

SESSION_OPTIONS: dict[str, Any] = {"autoflush": False, "expire_on_commit": False}


class UnflushedChanges(RuntimeError):
    """A statement would have overtaken or overwritten the changes of an object."""


def guard_objects(sessions: Any) -> None:
    """Apply this module's rules to a session class, a `sessionmaker` or a `scoped_session`."""
    event.listen(sessions, "do_orm_execute", _prepare_statement)


def load_expired(session: Session) -> None:
    """Read the columns that an UPDATE has expired or that the database has given a default."""
    for instance in session.identity_map.values():
        if expired := inspect(instance, raiseerr=True).expired_attributes:
            session.refresh(instance, list(expired))


def _prepare_statement(state: ORMExecuteState) -> None:
    if state.is_column_load:
        return
    session = state.session
    if changed := session.new or session.dirty or session.deleted:
        raise UnflushedChanges(f"{list(changed)} changed. Call session.flush() before a statement.")
    if state.is_select:
        state.update_execution_options(populate_existing=True)
        return
    # Without RETURNING, synchronizing would add a SELECT to many statements.
    strategy = "raw" if state.is_insert else "core_only"
    state.update_execution_options(synchronize_session=False, dml_strategy=strategy)
    if isinstance(state.statement, Update):
        table = state.statement.table
        for instance in session.identity_map.values():
            if isinstance(instance, Model) and table.is_derived_from(instance.__table__):
                columns = [column for column in instance.__table__.c if not column.primary_key]
                attributes = map(instance.__mapper__.get_property_by_column, columns)
                session.expire(instance, [attribute.key for attribute in attributes])


create_session: sessionmaker[Session] = sessionmaker(**SESSION_OPTIONS)
guard_objects(create_session)
