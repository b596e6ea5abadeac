"""Find out which of many tables have due rows, with one statement."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import func, select
from sqlalchemy.orm import QueryableAttribute, Session

from restante.models.inbox import LeaseEntry
from restante.models.policies import POLICIES
from restante.models.types import AnySelect
from restante.storage.clock import clock_offset, utc_now
from restante.storage.statements import CompiledStatement
from restante.storage.tenant_status import not_suspended


class DueQuery:
    """A query for the earliest time in each of several indexed columns.

    It reads one index entry per column and takes no locks, so it is cheap to poll. If a table's
    policy stops work for suspended tenants, their rows are skipped. So are times up to `after`.
    """

    def __init__(self, *columns: QueryableAttribute[Any], after: datetime | None = None) -> None:
        self._columns = columns
        earliest = (_select_earliest(column, after).label(None) for column in columns)
        self._query = CompiledStatement(select(utc_now(), *earliest))

    def load_ages(self, session: Session) -> dict[QueryableAttribute[Any], timedelta]:
        """Return the age of each column's earliest time, if any. A future time has a negative age."""
        now, *times = self._query.rows(session, {})[0]
        now += clock_offset(session)
        return {column: now - at for column, at in zip(self._columns, times, strict=True) if at}

    def load_oldest(self, session: Session) -> datetime | None:
        """Return the earliest time in any of the columns, or None if nothing is due."""
        now, *times = self._query.rows(session, {})[0]
        return min((at for at in times if at and at <= now + clock_offset(session)), default=None)


def _select_earliest(column: QueryableAttribute[Any], after: datetime | None) -> AnySelect:
    if column is LeaseEntry.due_at:  # It has no index, so read the first lease of each inbox.
        firsts = select(func.min(column).label("at")).group_by(LeaseEntry.recipient_id)
        return select(func.min(firsts.subquery().c.at))
    later = [] if after is None else [column > after]
    model: Any = column.class_
    if not POLICIES[model.__table__].suspends:
        return select(func.min(column)).where(*later)
    rows = select(column).where(column.is_not(None), not_suspended(model), *later)
    return rows.order_by(column).limit(1)
