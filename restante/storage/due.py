"""Find out which of many tables have due rows, with one statement."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from sqlalchemy import Column, Select, func, select

from restante.session import Session
from restante.storage.clock import clock_offset, utc_now
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.tables.policies import POLICIES
from restante.storage.tenant_status import not_suspended


class DueTimes(NamedTuple):
    """The database's time, the earliest time of each column that has one, and the highest ids."""

    now: datetime
    earliest: dict[Column[Any], datetime]
    highest: Sequence[object]

    @property
    def ages(self) -> dict[Column[Any], timedelta]:
        """The columns whose earliest time has passed, each with how long ago that was."""
        return {column: self.now - at for column, at in self.earliest.items() if at <= self.now}


class DueQuery:
    """A query for the earliest time in each of `columns`, and the highest value in each of `ids`.

    It reads one index entry per column and takes no locks, so it is cheap to poll. If a table's
    policy stops work for suspended tenants, their rows are skipped and never wake a job.
    """

    def __init__(self, columns: Iterable[Column[Any]], ids: Iterable[Column[Any]] = ()) -> None:
        self._columns = tuple(columns)
        parts = [*map(_select_earliest, self._columns), *(select(func.max(c)) for c in ids)]
        self._statement = CompiledStatement(
            select(utc_now(), *(p.scalar_subquery() for p in parts))
        )

    def run(self, session: Session) -> DueTimes:
        """Run the query."""
        ((now, *values),) = self._statement.rows(session, {})
        earliest = {c: at for c, at in zip(self._columns, values, strict=False) if at is not None}
        return DueTimes(now + clock_offset(session), earliest, values[len(self._columns) :])


def _select_earliest(column: Column[Any]) -> Select[Any]:
    if not POLICIES[column.table].suspends:
        return select(func.min(column))
    rows = select(column).where(column.is_not(None), not_suspended(column.table))
    return rows.order_by(column).limit(1)
