"""Parse database URLs and create consistently configured engines for MySQL, MariaDB and SQLite.

URLs have SQLAlchemy's format, but may list the members of a MySQL replication group (see
`mysql.failover`), as in `mysql://user:password@db1,db2:3307,[fd00::3]/name`.
"""

from __future__ import annotations

import re
import sqlite3
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Any

from pymysql.constants import FIELD_TYPE
from pymysql.converters import conversions
from sqlalchemy import URL, Engine, create_engine, event
from sqlalchemy.engine import make_url
from sqlalchemy.exc import ArgumentError, InternalError

from restante.storage.clock import register_clock_functions
from restante.storage.mysql.failover import follow_primary, reset_pool_on_failover
from restante.storage.mysql.protocol import commit

LOCK_WAIT_SECONDS = 5
POOL_TIMEOUT_SECONDS = 1
_LOOPBACK = ("localhost", "127.0.0.1", "::1")
# PyMySQL parses datetimes with a regular expression, which takes ten times as long.
_CONVERSIONS = {**conversions, FIELD_TYPE.DATETIME: datetime.fromisoformat}

DEFAULT_PORT = 3306
BACKENDS = ("mysql", "mariadb", "sqlite")
# Split the URL as SQLAlchemy does: the user cannot contain a colon, nor the password an @.
_URL_PARTS = re.compile(r"([\w+]+://(?:[^:/]*(?::[^@]*)?@)?)([^/?]*)(.*)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class DatabaseUrl:
    """A parsed database URL.

    Attributes:
        url: The SQLAlchemy URL of the first host.
        hosts: All hosts with their ports. Empty for SQLite.
    """

    url: URL
    hosts: tuple[tuple[str, int], ...]

    @property
    def location(self) -> str:
        """The hosts and database name, independent of host order and without credentials."""
        server = f"{self.url.host}|{self.url.port}"
        if len(self.hosts) > 1:
            server = ",".join(f"{host}:{port}" for host, port in sorted(self.hosts))
        return f"{server}|{self.url.database}"

    @property
    def display_url(self) -> str:
        """The URL for display, without the password and the options, which may contain secrets."""
        servers = ",".join(f"[{h}]:{p}" if ":" in h else f"{h}:{p}" for h, p in self.hosts)
        user = f"{self.url.username}@" if self.url.username else ""
        return f"{self.url.drivername}://{user}{servers}/{self.url.database}"

    @property
    def identity(self) -> str:
        """The backend name followed by `location`."""
        return f"{self.url.get_backend_name()}|{self.location}"


def parse_database_url(text: str) -> DatabaseUrl:
    """Parse a database URL. Raises ArgumentError if it is malformed."""
    parts = _URL_PARTS.fullmatch(text)
    if parts is None:
        raise ArgumentError("The database URL is malformed.")
    before, hosts, after = parts.groups()
    # Otherwise part of the password would be displayed as the host or database name.
    if hosts and "@" in hosts + after.partition("?")[0]:
        raise ArgumentError("An @ in the password must be written as %40.")
    try:
        urls = [make_url(f"{before}{host}{after}") for host in hosts.split(",")]
    except ValueError as error:  # The port is not a number.
        raise ArgumentError(str(error)) from None
    servers = tuple((url.host, url.port or DEFAULT_PORT) for url in urls if url.host)
    if len(urls) > 1 and len(set(servers)) != len(urls):
        raise ArgumentError("The host list has an empty or duplicate entry.")
    return DatabaseUrl(urls[0], servers)


def check_database_url(text: str) -> str:
    """Return the URL unchanged, or raise ValueError if Restante does not support it."""
    try:
        address = parse_database_url(text)
    except ArgumentError:
        raise ValueError(
            "is not a valid database URL. Use mysql://user:password@host/name, and write an @ in "
            "the password as %40"
        ) from None
    url = address.url
    if url.get_backend_name() not in BACKENDS:
        raise ValueError(
            "uses an unsupported database. Start the URL with mysql://, mariadb:// or sqlite:///"
        )
    if not url.database:
        raise ValueError(
            "has no database name. Add the name, or the path of the SQLite file, after the last "
            "slash"
        )
    if url.get_backend_name() == "mariadb" and len(address.hosts) > 1:
        raise ValueError(
            "lists several hosts, which works only with MySQL Group Replication. Start the URL "
            "with mysql://, or list one host"
        )
    if url.get_backend_name() == "sqlite" and url.database == ":memory:":
        raise ValueError(
            "is an in-memory SQLite database, which loses all events at exit. Use a file instead"
        )
    return text


def make_engine(
    url: str, *, slots: int = 10, read_timeout_seconds: int = 30, busy_seconds: float = 0.05
) -> Engine:
    """Create and configure an engine.

    MySQL and MariaDB use PyMySQL, which cooperates with gevent.

    Args:
        url: The database URL. If it lists several hosts, connections go to their primary.
        slots: The maximum number of connections.
        read_timeout_seconds: The timeout for reads from and writes to the server.
        busy_seconds: How long SQLite waits for its write lock. The wait blocks the whole process,
            so keep it short in a server.
    """
    options = engine_options(
        url, slots=slots, read_timeout_seconds=read_timeout_seconds, busy_seconds=busy_seconds
    )
    return configure_engine(create_engine(**options), url)


def engine_options(
    url: str, *, slots: int = 10, read_timeout_seconds: int = 30, busy_seconds: float = 0.05
) -> dict[str, Any]:
    """Return the arguments for `create_engine`. Pass the new engine to `configure_engine`."""
    address = parse_database_url(url)
    common = {"hide_parameters": True}  # Errors are logged, and payloads must not be.
    if address.url.get_backend_name() == "sqlite":
        connect_args = {"timeout": busy_seconds, "check_same_thread": False}
        return {**common, "url": url, "connect_args": connect_args}
    mysql_url = address.url.set(drivername="mysql+pymysql")
    return {
        **common,
        "url": mysql_url.update_query_dict({"charset": "utf8mb4"}),
        "isolation_level": "READ COMMITTED",
        "pool_size": slots,
        "max_overflow": 0,
        "pool_timeout": POOL_TIMEOUT_SECONDS,
        "pool_recycle": 600,
        # Sessions end their own transactions, so the pool does not need to roll back again.
        "pool_reset_on_return": None,
        "connect_args": {
            "connect_timeout": 5,
            "conv": _CONVERSIONS,
            # PyMySQL uses TLS whenever the server supports it, which on loopback only costs time.
            **({"ssl_disabled": True} if _can_skip_tls(address) else {}),
            "read_timeout": read_timeout_seconds,
            "write_timeout": read_timeout_seconds,
            "init_command": (
                "SET time_zone='+00:00', sql_mode='TRADITIONAL', "
                f"innodb_lock_wait_timeout={LOCK_WAIT_SECONDS}"
            ),
        },
    }


def configure_engine(engine: Engine, url: str) -> Engine:
    """Add the connection and failover hooks to an engine that has not connected yet, and return it."""
    # MariaDB supports RETURNING but MySQL does not, so disable it everywhere.
    engine.dialect.insert_returning = False
    engine.dialect.delete_returning = False
    if engine.dialect.name == "sqlite":
        return _configure_sqlite(engine)

    @event.listens_for(engine, "connect")
    def _use_fast_commit(connection: Any, record: Any) -> None:
        vars(connection)["commit"] = partial(commit, connection)

    @event.listens_for(engine, "handle_error")
    def _drop_broken(context: Any) -> None:
        if isinstance(context.sqlalchemy_exception, InternalError):
            context.invalidate_pool_on_disconnect = False
            context.is_disconnect = True

    event.listen(engine, "handle_error", reset_pool_on_failover)
    hosts = parse_database_url(url).hosts
    if len(hosts) > 1:
        follow_primary(engine, hosts)
    return engine


def _can_skip_tls(address: DatabaseUrl) -> bool:
    """Return whether all hosts are loopback addresses and the URL has no TLS options."""
    has_tls_options = any(name.startswith("ssl") for name in address.url.query)
    return not has_tls_options and all(host in _LOOPBACK for host, _ in address.hosts)


def _configure_sqlite(engine: Engine) -> Engine:
    @event.listens_for(engine, "connect")
    def _on_connect(connection: sqlite3.Connection, record: Any) -> None:
        connection.isolation_level = None
        register_clock_functions(connection)
        for pragma in ("journal_mode=WAL", "synchronous=FULL", "foreign_keys=ON"):
            connection.execute(f"PRAGMA {pragma}")

    @event.listens_for(engine, "begin")
    def _on_begin(connection: Any) -> None:
        connection.exec_driver_sql("BEGIN IMMEDIATE")

    return engine
