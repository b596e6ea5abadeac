"""Adapt to OceanBase, a distributed database that speaks MySQL's protocol.

It differs from InnoDB in these ways:

- It has its own timeouts and error numbers.
- A locking read does not notice an uncommitted insert. See `check_no_pending_insert`.
- LIMIT applies before SKIP LOCKED, so a locked row uses up the limit. A claim therefore lists its
  candidates first. Background jobs only get a smaller batch, and continue in their next pass.
- A statement that waits for a lock inside a multi-statement query spins on a core, where the
  deadlock detector cannot see it. So pipelining is off by default.
- A named lock can outlive its connection. See `try_lock_upgrades`.
- A partition lives on one node, so only partitioned tables spread over a cluster.

See docs/explanation/scaling.md for what has been tested.
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from pymysql.constants import ER
from sqlalchemy import Connection, Dialect, Table, UniqueConstraint, insert
from sqlalchemy.dialects.mysql.base import MySQLDDLCompiler, MySQLDialect, MySQLTypeCompiler
from sqlalchemy.dialects.mysql.mysqldb import MySQLCompiler_mysqldb
from sqlalchemy.exc import OperationalError, SAWarning
from sqlalchemy.orm import Session

from restante.models import Model
from restante.storage.delivery_session import get_connection

MIN_VERSIONS = {"OceanBase": (4, 3, 5), "seekdb": (1, 4)}
"""seekdb is the single-node edition. Its version 1.4 has the engine of OceanBase 4.3.5."""

CONFLICT_CODES = (6001, 6002, 6005, 6235)
"""A write conflict, a rollback by the server, a lock conflict and a serialization failure."""
READ_ONLY_CODES = (4688,)
"""A write to a standby."""
DISK_FULL_CODES = (4184, 4264)
UNAVAILABLE_CODES = (4012, 4013, 4030, 4038)
"""A timeout, a lack of memory and a change of leader. After a COMMIT, the outcome is unknown."""

PARTITIONS = 16
PARTITION_COLUMNS = {
    "restante_inbox": "recipient_id",
    "restante_agent_inbox": "recipient_id",
    "restante_event_content": "recipient_id",
    "restante_queue_entry": "recipient_id",
    "restante_lease_entry": "recipient_id",
    "restante_timer_entry": "recipient_id",
    "restante_ordering_key": "recipient_id",
    "restante_blocked_event": "recipient_id",
    "restante_publication_key": "recipient_id",
    "restante_supersede_key": "recipient_id",
    "restante_claim_record": "recipient_id",
    "restante_archived_event": "event_id",  # The column must be part of the primary key.
}
"""These apply when a table is created. To partition an existing table, write a migration."""

_QUEUE_TABLES = ("restante_queue_entry", "restante_lease_entry", "restante_timer_entry")
_JOIN = re.compile(r"JOIN (\w+)(?: AS (\w+))?")
_LOOKUP_HINTS = ("USE_NL", "NO_USE_NL_MATERIALIZATION", "USE_DAS")
_VERSION = re.compile(r"OceanBase(?:.*?-v(\d+(?:\.\d+)*))?")


class Release(NamedTuple):
    """A key of `MIN_VERSIONS`, and that product's own version."""

    product: str
    version: tuple[int, ...]


_releases: WeakKeyDictionary[Dialect, Release] = WeakKeyDictionary()


def parse_release(version_text: str) -> Release | None:
    """Parse a `VERSION()` such as `5.7.25-OceanBase_CE-v4.3.5.1`. Return None for other products."""
    found = _VERSION.search(version_text)
    if found is None:
        return None
    product = "seekdb" if "seekdb" in version_text.lower() else "OceanBase"
    return Release(product, tuple(map(int, (found[1] or "0").split("."))))


def build_session_setup(*, lock_wait_seconds: float, read_timeout_seconds: float) -> str:
    """Return the statement that prepares a new connection.

    By default, a statement or a lock wait ends after ten seconds, even in a migration.
    """
    return (
        f"SET ob_trx_lock_timeout={lock_wait_seconds * 1e6:.0f}, "
        # The server gives up just before the client would.
        f"ob_query_timeout={read_timeout_seconds * 0.9e6:.0f}, "
        "ob_read_consistency='STRONG'"
    )


def adapt_dialect(dialect: Dialect, release: Release) -> None:
    """Make an engine's MySQL dialect write SQL for OceanBase."""
    _releases[dialect] = release
    dialect.statement_compiler = StatementCompiler
    dialect.ddl_compiler = _DDLCompiler
    dialect.type_compiler_instance = _TypeCompiler(dialect)
    # SQLAlchemy cannot parse the indexes in SHOW CREATE TABLE. Restante reads only the columns.
    warnings.filterwarnings("ignore", "Unknown schema content", SAWarning)


def is_oceanbase(dialect: Dialect) -> bool:
    """Return whether a connected engine's server is OceanBase.

    An application's own engine knows only that the server claims to be MySQL 5. No other supported
    server does that.
    """
    if not isinstance(dialect, MySQLDialect) or dialect.is_mariadb:
        return False
    return dialect in _releases or (dialect.server_version_info or ())[:1] == (5,)


def check_no_pending_insert(
    session: Session, model: type[Model], keys: Sequence[Mapping[str, Any]]
) -> None:
    """Fail as NOWAIT does on InnoDB if an open transaction has inserted one of these primary keys.

    Only another insert notices such a row, so this tries one and undoes it. On other databases, it
    does nothing.

    Raises:
        OperationalError: Error 1205, if there is such a row. The transaction can continue.
    """
    if not keys or not is_oceanbase(get_connection(session).dialect):
        return
    connection = session.connection()
    connection.exec_driver_sql("SAVEPOINT restante_probe")
    with _without_lock_waits(connection):
        connection.execute(insert(model).prefix_with("IGNORE"), keys)
    connection.exec_driver_sql("ROLLBACK TO SAVEPOINT restante_probe")


def try_lock_upgrades(connection: Connection, versions: Table, *, wait: bool) -> bool:
    """Exclude other upgrades until the connection rolls back, or return False if one is running.

    With GET_LOCK, an interrupted upgrade would block the next one. This lock is a row in Alembic's
    table that must never be committed. With `wait`, it waits up to the lock timeout.
    """
    try:
        with nullcontext() if wait else _without_lock_waits(connection):
            connection.execute(insert(versions).values(version_num="locked"))
    except OperationalError as error:
        if error.orig is None or error.orig.args[0] != ER.LOCK_WAIT_TIMEOUT:
            raise
        return False
    return True


@contextmanager
def _without_lock_waits(connection: Connection) -> Iterator[None]:
    connection.exec_driver_sql("SET @restante_wait=@@ob_trx_lock_timeout, ob_trx_lock_timeout=0")
    try:
        yield
    finally:
        if not connection.invalidated:
            connection.exec_driver_sql("SET ob_trx_lock_timeout=@restante_wait")


class StatementCompiler(MySQLCompiler_mysqldb):
    """Writes queries in forms that OceanBase accepts and plans well."""

    def visit_select(self, *arguments: Any, **options: Any) -> str:
        """Make a join look up each row of a partitioned table by its key.

        Even with FORCE INDEX, OceanBase would scan all partitions for a hash join while its
        statistics say that the table is small.
        """
        sql: str = super().visit_select(*arguments, **options)  # type: ignore[no-untyped-call]
        names = [alias or name for name, alias in _JOIN.findall(sql) if name in PARTITION_COLUMNS]
        hints = " ".join(f"{hint}({name})" for name in names for hint in _LOOKUP_HINTS)
        return re.sub(r"^SELECT", f"SELECT /*+ {hints} */", sql) if hints else sql

    def visit_compound_select(self, *arguments: Any, **options: Any) -> str:
        """Use UNION ALL in a recursive query, which must therefore have no cycles."""
        sql: str = super().visit_compound_select(*arguments, **options)  # type: ignore[no-untyped-call]
        is_recursive = getattr(options.get("visiting_cte"), "recursive", False)
        return sql.replace(" UNION SELECT ", " UNION ALL SELECT ") if is_recursive else sql

    def limit_clause(self, select: Any, **options: Any) -> str:
        """Lower the number that stands for no limit, because OceanBase adds the offset to it."""
        return super().limit_clause(select, **options).replace(str(2**64 - 1), str(2**32 - 1))


class _TypeCompiler(MySQLTypeCompiler):
    """Replaces the missing `ascii` character set. `utf8mb4_bin` compares ASCII text the same way."""

    def process(self, type_: Any, **options: Any) -> str:
        return re.sub(r"\bascii(?=_bin|\b)", "utf8mb4", super().process(type_, **options))


class _DDLCompiler(MySQLDDLCompiler):
    """Creates the tables of events with partitions."""

    def post_create_table(self, table: Table) -> str:
        options = super().post_create_table(table)
        # In the other mode, each node has its own range of IDs, and the notification tailer would
        # follow only the highest. seekdb has one node, and no such option.
        if table.name == "restante_notification" and _releases[self.dialect].product != "seekdb":
            options += " AUTO_INCREMENT_MODE='ORDER'"
        # Deleted rows slow down every claim. This mode drops them soon after OceanBase has flushed
        # them from memory, instead of in the daily compaction.
        if table.name in _QUEUE_TABLES:
            options += " TABLE_MODE='extreme'"
        if column := PARTITION_COLUMNS.get(table.name):
            options += _partition_by(column)
        return options

    def visit_unique_constraint(self, constraint: UniqueConstraint, **options: Any) -> str:
        """Keep values unique across all partitions, with an index that has its own partitions."""
        if constraint.table.name not in PARTITION_COLUMNS:
            return super().visit_unique_constraint(constraint, **options)
        name = self.preparer.format_constraint(constraint)
        columns = ", ".join(map(self.preparer.format_column, constraint.columns))
        return f"UNIQUE KEY {name} ({columns}) GLOBAL{_partition_by(columns)}"


def _partition_by(columns: str) -> str:
    return f" PARTITION BY KEY ({columns}) PARTITIONS {PARTITIONS}"
