"""Find out which of many tables have due rows, with one statement."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from sqlalchemy import Column, Select, func, select

from restante.session import Session
from restante.storage.clock import clock_offset, utc_now
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.tables.inbox import lease_entry
from restante.storage.tables.policies import POLICIES
from restante.storage.tenant_status import not_suspended


class DueTimes(NamedTuple):
    """The database's time, and the earliest or highest value of each column that has one."""

    now: datetime
    earliest: dict[Column[Any], datetime]
    highest: dict[Column[Any], Any]

    @property
    def ages(self) -> dict[Column[Any], timedelta]:
        """The columns whose earliest time has passed, each with how long ago that was."""
        return {column: self.now - at for column, at in self.earliest.items() if at <= self.now}


class DueQuery:
    """A query for the earliest time in each of `columns`, and the highest value in `highest`.

    It reads one index entry per column and takes no locks, so it is cheap to poll. If a table's
    policy stops work for suspended tenants, their rows are skipped and never wake a job.
    """

    def __init__(self, columns: Iterable[Column[Any]], highest: Iterable[Column[Any]] = ()) -> None:
        self._columns, self._highest = tuple(columns), tuple(highest)
        parts = [_select_earliest(column) for column in self._columns]
        parts += [select(func.max(column)) for column in self._highest]
        self._statement = CompiledStatement(
            select(utc_now(), *(p.scalar_subquery() for p in parts))
        )

    def run(self, session: Session) -> DueTimes:
        """Run the query."""
        ((now, *values),) = self._statement.rows(session, {})
        earliest, highest = (
            {c: value for c, value in zip(columns, part, strict=False) if value is not None}
            for columns, part in (
                (self._columns, values),
                (self._highest, values[len(self._columns) :]),
            )
        )
        return DueTimes(now + clock_offset(session), earliest, highest)


def _select_earliest(column: Column[Any]) -> Select[Any]:
    if column is lease_entry.c.due_at:  # It has no index, so read the first lease of each inbox.
        firsts = select(func.min(column).label("at")).group_by(lease_entry.c.recipient_id)
        return select(func.min(firsts.subquery().c.at))
    if not POLICIES[column.table].suspends:
        return select(func.min(column))
    rows = select(column).where(column.is_not(None), not_suspended(column.table))
    return rows.order_by(column).limit(1)
