"""Measure the query plans of an operation and the number of rows that it reads."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from unittest.mock import patch

from sqlalchemy import Engine, event, text
from sqlalchemy.orm import Session

from restante.models import metadata
from restante.storage.mysql.batch import SEPARATOR
from restante.storage.transaction import Database

LARGE = (
    "restante_agent_inbox",
    "restante_queue_entry",
    "restante_timer_entry",
    "restante_event_content",
    "restante_scheduled_event",
    "restante_blocked_event",
    "restante_archived_event",
)


@dataclass(frozen=True)
class Step:
    """One line of EXPLAIN."""

    statement: str
    table: str
    access: str
    key: str | None
    extra: str


@dataclass
class Cost:
    """The statements of some transactions and the number of rows that they read."""

    statements: list[str] = field(default_factory=list)
    rows: int = 0


@contextmanager
def statements_of(engine: Engine) -> Iterator[list[str]]:
    """Record the statements executed in the block, with their values."""
    heard: list[str] = []

    def hear(_c: Any, cursor: Any, statement: str, parameters: Any, _x: Any, many: bool) -> None:  # noqa: FBT001 - SQLAlchemy calls it
        one = parameters[0] if many and parameters else parameters
        if SEPARATOR in statement:
            heard.extend(statement.split(SEPARATOR))
        else:
            heard.append(
                cursor.mogrify(statement, one) if hasattr(cursor, "mogrify") else statement
            )

    event.listen(engine, "before_cursor_execute", hear)
    try:
        yield heard
    finally:
        event.remove(engine, "before_cursor_execute", hear)


@contextmanager
def freeze_statistics(engine: Engine, tables: list[str]) -> Iterator[None]:
    """Empty the tables, and keep their statistics until the block runs ANALYZE TABLE.

    Otherwise InnoDB updates the statistics in the background, at some moment during a test's
    inserts, and the plans differ from run to run.
    """
    with engine.begin() as connection:
        for table in tables:
            connection.execute(text(f"ALTER TABLE {table} STATS_AUTO_RECALC=0"))
            # This also drops an update that is already queued.
            connection.execute(text("SET foreign_key_checks = 0"))
            connection.execute(text(f"TRUNCATE TABLE {table}"))
            connection.execute(text("SET foreign_key_checks = 1"))
            connection.execute(text(f"ANALYZE TABLE {table}")).all()
    try:
        yield
    finally:
        with engine.begin() as connection:
            for table in tables:
                connection.execute(text(f"ALTER TABLE {table} STATS_AUTO_RECALC=DEFAULT"))


def save_row_counts(engine: Engine, tables: list[str]) -> None:
    """Store the tables' row counts, and leave their index statistics as they are.

    InnoDB counts inserted rows only in memory. When a busy server closes and reopens a table, it
    reloads the stored count, and would take the table for empty.
    """
    with engine.begin() as connection:
        for table in tables:
            rows = connection.execute(text(f"SELECT COUNT(*) FROM {table}")).scalar_one()
            connection.execute(
                text(
                    "UPDATE mysql.innodb_table_stats SET n_rows = :rows "
                    "WHERE database_name = DATABASE() AND table_name = :table"
                ),
                {"rows": rows, "table": table},
            )
    with engine.begin() as connection:  # Reopen the tables now, so that every run is the same.
        connection.execute(text(f"FLUSH TABLES {', '.join(tables)}"))


def cost_of(database: Database, work: Callable[[Session], Any]) -> Cost:
    """Run one transaction and return its cost, excluding the measurement itself."""
    cost = Cost()
    database.run(partial(_measure, work, cost))
    return cost


def cost_of_transactions(action: Callable[[], Any]) -> Cost:
    """Call `action` and return the total cost of its transactions, on any `Database` or thread."""
    cost, run, one_at_a_time = Cost(), Database.run, threading.RLock()

    def run_measured(database: Database, work: Callable[[Session], Any], **options: Any) -> Any:
        with one_at_a_time:
            return run(database, partial(_measure, work, cost), **options)

    with patch.object(Database, "run", run_measured):
        action()
    return cost


_OWN_ROWS = "rows that reading the counters reads"


def _measure(work: Callable[[Session], Any], cost: Cost, session: Session) -> Any:
    connection = session.connection()
    if not connection.dialect.is_mariadb:  # type: ignore[attr-defined]  # of MySQL's dialect
        _open_all_tables(session)
    if _OWN_ROWS not in connection.info:
        first = _handled(session)
        connection.info[_OWN_ROWS] = _handled(session) - first
    own, before = connection.info[_OWN_ROWS], _handled(session)
    with statements_of(session.connection().engine) as heard:
        result = work(session)
        cost.statements += heard
    session.flush()
    cost.rows += _handled(session) - before - own
    return result


def _open_all_tables(session: Session) -> None:
    """Load every table's definition. MySQL would count these reads as rows of the first query."""
    selects = (f"SELECT 1 FROM {name} WHERE 0" for name in metadata.tables)
    session.execute(text(" UNION ALL ".join(selects)))


def _handled(session: Session) -> int:
    rows = session.execute(text("SHOW SESSION STATUS LIKE 'Handler_read%'"))
    return sum(int(row[1]) for row in rows)


def plan(engine: Engine, statement: str) -> list[Step]:
    """Return the steps of a statement's plan that use large tables."""
    # MySQL 9 returns the tabular format only on request. It is MariaDB's default.
    words = "EXPLAIN " if engine.dialect.is_mariadb else "EXPLAIN FORMAT=TRADITIONAL "  # type: ignore[attr-defined]  # of MySQL's dialect
    explain = re.sub(r"^(SET STATEMENT \S+ FOR )?", rf"\1{words}", statement, count=1)
    with engine.connect() as connection:
        rows = connection.exec_driver_sql(explain.replace("%", "%%")).mappings()
        steps = [
            Step(statement, row["table"] or "", row["type"] or "", row["key"], row["Extra"] or "")
            for row in rows
        ]
    return [step for step in steps if step.table in LARGE]


def faults(engine: Engine, cost: Cost, *, sorts: bool = False) -> list[Step]:
    """Return the steps that scan a large table or index, merge indexes or sort unexpectedly."""
    found = []
    for statement in cost.statements:
        if not statement.upper().startswith(
            ("SELECT", "(SELECT", "UPDATE", "DELETE", "SET STATEMENT")
        ):
            continue
        for step in plan(engine, statement):
            wrong = step.access in ("ALL", "index", "index_merge")
            wrong |= not sorts and "filesort" in step.extra
            if wrong:
                found.append(step)
    return found
