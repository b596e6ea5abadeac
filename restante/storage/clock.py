"""Read the database's clock, which is the only clock used for leases, timers and expiry.

On both MySQL and MariaDB, the current time is the time at which the statement began. To get a time
after a lock was acquired, read it in a later statement, or in a locking statement that never waits.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any, NamedTuple

from sqlalchemy import select
from sqlalchemy.ext.compiler import compiles
from sqlalchemy.orm import Session
from sqlalchemy.sql.expression import FunctionElement

from restante.context import context
from restante.models.types import Instant
from restante.storage.remembered import remembered
from restante.storage.statements import CompiledStatement

LONG_AGO = datetime(1970, 1, 1)
"""Stands for the time of something that has never happened, in comparisons."""
CLOCK_TOLERANCE = timedelta(minutes=5)
"""If the clock steps back by less than this, work waits for it and stored times are not corrected."""


class ClockRow(NamedTuple):
    """The database's current time in UTC."""

    now: datetime


class utc_now(FunctionElement[datetime]):  # noqa: N801 - named like a SQL function
    """The time at which the statement began: UTC, with microseconds."""

    type = Instant
    inherit_cache = True


@compiles(utc_now)
def _compile_now_mysql(element: utc_now, compiler: Any, **kw: Any) -> str:
    return "UTC_TIMESTAMP(6)"


@compiles(utc_now, "sqlite")
def _compile_now_sqlite(element: utc_now, compiler: Any, **kw: Any) -> str:
    return "restante_now()"


class utc_now_plus(FunctionElement[datetime]):  # noqa: N801 - named like a SQL function
    """The time at which the statement began, plus a number of microseconds."""

    type = Instant
    inherit_cache = True


@compiles(utc_now_plus)
def _compile_now_plus_mysql(element: utc_now_plus, compiler: Any, **kw: Any) -> str:
    return f"TIMESTAMPADD(MICROSECOND, {compiler.process(element.clauses, **kw)}, UTC_TIMESTAMP(6))"


@compiles(utc_now_plus, "sqlite")
def _compile_now_plus_sqlite(element: utc_now_plus, compiler: Any, **kw: Any) -> str:
    return f"restante_now_plus({compiler.process(element.clauses, **kw)})"


def process_now() -> str:
    """Return the process's UTC time in SQLite's text format. SQLite uses it as its clock."""
    return process_now_plus(0)


def process_now_plus(microseconds: int) -> str:
    """Return `process_now()` plus a number of microseconds."""
    now = datetime.now(UTC) + timedelta(microseconds=microseconds)
    return now.isoformat(" ", "microseconds").removesuffix("+00:00")


def register_clock_functions(driver: Any) -> None:
    """Register the clock functions on a `sqlite3` connection."""
    driver.create_function("restante_now", 0, process_now)
    driver.create_function("restante_now_plus", 1, process_now_plus)


def clock_offset(session: Session) -> timedelta:
    """Return the offset that tests add to the database's time. It is zero in production."""
    return context(session).clock_offset


@remembered
def database_now(session: Session) -> datetime:
    """Query the database's current time, as naive UTC with the clock offset applied."""
    (row,) = _NOW.rows(session, {})
    now: datetime = row.now
    return now + clock_offset(session)


def to_unix_time(moment: datetime) -> float:
    """Convert a naive UTC time to Unix time in seconds."""
    return moment.replace(tzinfo=UTC).timestamp()


def from_unix_time(seconds: float) -> datetime:
    """Convert Unix time in seconds to a naive UTC time."""
    return datetime.fromtimestamp(seconds, UTC).replace(tzinfo=None)


# The events in one response share most of their timestamps.
@lru_cache(maxsize=256)
def format_timestamp(moment: datetime | None) -> str | None:
    """Format a naive UTC time as an RFC 3339 timestamp with microseconds."""
    return None if moment is None else moment.isoformat(timespec="microseconds") + "Z"


_NOW = CompiledStatement(select(utc_now().label("now")), ClockRow)
