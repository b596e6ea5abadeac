"""Create consistently configured engines for MySQL, MariaDB and SQLite.

The server and every command connect through this module. `restante.storage.url` parses the URL.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import suppress
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

from sqlalchemy import Engine, create_engine, event

from restante.storage import sqlite_statements
from restante.storage.clock import register_clock_functions
from restante.storage.failures import Refusal, classify
from restante.storage.mysql import oceanbase
from restante.storage.mysql.batch import collect_results
from restante.storage.mysql.commit_marks import track_changes
from restante.storage.mysql.connector import RECYCLE_SECONDS, Connector
from restante.storage.mysql.failover import PrimaryLocator, reset_pool_on_failover
from restante.storage.mysql.pool import LimitAwarePool
from restante.storage.url import parse_database_url

POOL_TIMEOUT_SECONDS = 1
# SQLite restarts its write-ahead log after 1,000 pages of 4 KiB, and then truncates it to this size.
# With a higher limit, erased content could stay in a part of the file that is never overwritten.
WAL_LIMIT_BYTES = 1_000 * 4_096
# The engines of one process share what they learn about a server.
_connectors: WeakValueDictionary[str, Connector] = WeakValueDictionary()


def make_engine(url: str, **options: Any) -> Engine:
    """Create and configure an engine, with the options that `engine_options` takes.

    MySQL and MariaDB use PyMySQL, which cooperates with gevent.
    """
    return configure_engine(create_engine(**engine_options(url, **options)), url)


def engine_options(
    url: str, *, slots: int = 10, read_timeout_seconds: int = 30, busy_seconds: float = 0.05
) -> dict[str, Any]:
    """Return the arguments for `create_engine`. Pass the new engine to `configure_engine`.

    Args:
        url: The database URL. If it lists several hosts, connections go to their primary.
        slots: The maximum number of connections.
        read_timeout_seconds: The timeout for reads from and writes to the server.
        busy_seconds: How long SQLite waits for its write lock. The wait blocks the whole process,
            so keep it short in a server.
    """
    address = parse_database_url(url)
    common = {"hide_parameters": True}  # Errors are logged, and payloads must not be.
    if address.url.get_backend_name() == "sqlite":
        connect_args = {"timeout": busy_seconds, "check_same_thread": False}
        return {**common, "url": address.url, "connect_args": connect_args}
    return {
        **common,
        "url": address.url.set(drivername="mysql+pymysql"),
        "isolation_level": "READ COMMITTED",
        "poolclass": LimitAwarePool,
        "pool_size": slots,
        "max_overflow": 0,
        "pool_timeout": POOL_TIMEOUT_SECONDS,
        "pool_recycle": RECYCLE_SECONDS,
        # Sessions end their own transactions, so the pool does not need to roll back again.
        "pool_reset_on_return": None,
        "connect_args": {
            "read_timeout": read_timeout_seconds,
            "write_timeout": read_timeout_seconds,
        },
    }


def configure_engine(engine: Engine, url: str) -> Engine:
    """Add the connection and failover hooks to an engine that has not connected yet, and return it."""
    # MariaDB supports RETURNING but MySQL does not, so disable it everywhere.
    engine.dialect.insert_returning = False
    engine.dialect.delete_returning = False
    if engine.dialect.name == "sqlite":
        return _configure_sqlite(engine)
    address = parse_database_url(url)
    connector = _connectors.setdefault(url, Connector(address))
    locator = PrimaryLocator(address.hosts) if len(address.hosts) > 1 else None

    @event.listens_for(engine, "do_connect")
    def _on_connect(dialect: Any, _record: Any, _cargs: Any, cparams: dict[str, Any]) -> Any:
        driver = locator.connect(connector, cparams) if locator else connector.connect(**cparams)
        if driver.oceanbase_release:
            oceanbase.adapt_dialect(dialect, driver.oceanbase_release)
        return driver

    track_changes(engine)
    event.listen(engine, "do_execute_no_params", collect_results)
    event.listen(engine, "handle_error", reset_pool_on_failover)
    event.listen(engine, "handle_error", _discard_unusable_connection)
    return engine


def _discard_unusable_connection(context: Any) -> None:
    """Close a connection whose state is in doubt after an error. Handles `handle_error` events.

    Closing is the only sure way to roll back. A server that refused a COMMIT or ROLLBACK, as it
    does when an hourly quota is used up, keeps the transaction open for the connection's next user.
    """
    if context.is_disconnect:
        return
    refusal = classify(context.original_exception)
    if context.connection is None or refusal is Refusal.READ_ONLY:
        context.is_disconnect = True
    elif refusal in (Refusal.LIMIT, Refusal.UNAVAILABLE) or (
        context.statement is None and refusal is not Refusal.CONFLICT
    ):
        context.is_disconnect = True
        context.invalidate_pool_on_disconnect = False


def _configure_sqlite(engine: Engine) -> Engine:
    @event.listens_for(engine, "do_connect")
    def _create_private_file(_dialect: Any, _record: Any, cargs: Any, _cparams: Any) -> None:
        # SQLite would create a file that other users can read. An existing file must not be opened
        # here, because closing it would release this process's locks. SQLite reports other errors.
        with suppress(OSError):
            Path(os.path.realpath(cargs[0])).touch(mode=0o600, exist_ok=False)

    @event.listens_for(engine, "connect")
    def _on_connect(connection: sqlite3.Connection, record: Any) -> None:
        record.info[sqlite_statements.IS_OWN] = True
        connection.isolation_level = None
        register_clock_functions(connection)
        # The built-in function only knows ASCII, unlike that of MySQL.
        connection.create_function("lower", 1, lambda text: text and text.lower())
        for pragma in (
            "journal_mode=WAL",
            "synchronous=FULL",
            "fullfsync=ON",  # On macOS, a plain fsync leaves the data in the drive's cache.
            "foreign_keys=ON",
            "secure_delete=ON",  # Deleted content would otherwise stay in free pages.
            f"journal_size_limit={WAL_LIMIT_BYTES}",
        ):
            connection.execute(f"PRAGMA {pragma}")

    @event.listens_for(engine, "begin")
    def _on_begin(connection: Any) -> None:
        # The connections of `flask shell` begin their own transactions.
        options = connection.get_execution_options()
        if not options.get("is_interactive"):
            begin = "BEGIN DEFERRED" if options.get("expects_no_write") else "BEGIN IMMEDIATE"
            sqlite_statements.execute(connection, begin, [()])

    return engine
