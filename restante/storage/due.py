"""Find out which of many tables have due rows, with one statement."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta
from typing import Any

from sqlalchemy import Column, Select, func, select

from restante.session import Session
from restante.storage.clock import clock_offset, utc_now
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.tables.policies import POLICIES
from restante.storage.tenant_status import not_suspended


class DueQuery:
    """A query for the earliest time in each of some indexed timestamp columns.

    It reads one index entry per column and takes no locks, so it is cheap to poll. If a table's
    policy stops work for suspended tenants, their rows are skipped and never wake a job.
    """

    def __init__(self, columns: Iterable[Column[Any]]) -> None:
        self._columns = tuple(columns)
        earliest = (_select_earliest(column).scalar_subquery() for column in self._columns)
        self._statement = CompiledStatement(select(utc_now(), *earliest))

    def run(self, session: Session) -> dict[Column[Any], timedelta]:
        """Return the columns whose earliest time has passed, each with how long ago that was."""
        ((now, *times),) = self._statement.rows(session, {})
        now += clock_offset(session)
        return {
            column: now - time
            for column, time in zip(self._columns, times, strict=True)
            if time is not None and time <= now
        }


def _select_earliest(column: Column[Any]) -> Select[Any]:
    if not POLICIES[column.table].suspends:
        return select(func.min(column))
    rows = select(column).where(column.is_not(None), not_suspended(column.table))
    return rows.order_by(column).limit(1)
