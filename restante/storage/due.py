"""Find out which of many tables have due rows, with one statement."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta
from typing import Any

from sqlalchemy import Column, func, select
from sqlalchemy.orm import Session

from restante.storage.clock import clock_offset, utc_now
from restante.storage.mysql.statements import CompiledStatement


class DueQuery:
    """A query for the earliest time in each of some indexed timestamp columns.

    It reads one index entry per column and takes no locks, so it is cheap to poll.
    """

    def __init__(self, columns: Iterable[Column[Any]]) -> None:
        self._columns = tuple(columns)
        earliest = (select(func.min(column)).scalar_subquery() for column in self._columns)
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
