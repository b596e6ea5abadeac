"""Engines: MySQL, MariaDB or SQLite, each connection set the same way."""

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

from restante.storage.clock import teach_clock
from restante.storage.mysql.failover import follow, leave_if_led_elsewhere
from restante.storage.mysql.protocol import commit

# MERGED restante/storage/address
# Where a database is: SQLAlchemy's URL, which may here name several hosts.
#
#     mysql://user:password@db1,db2:3307,[fd00::3]/name
#
# are the members of one MySQL group (members.py). Pure.

PORT = 3306
BACKENDS = ("mysql", "mariadb", "sqlite")
# as SQLAlchemy reads it: a user without a colon, a password without an @
_PARTS = re.compile(r"([\w+]+://(?:[^:/]*(?::[^@]*)?@)?)([^/?]*)(.*)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Address:
    """`url` is that of the first host; `hosts` are all, with their ports; none for SQLite."""

    url: URL
    hosts: tuple[tuple[str, int], ...]

    @property
    def place(self) -> str:
        """Which database it is, in whatever order its hosts are named; tells no user and no password."""
        server = f"{self.url.host}|{self.url.port}"
        if len(self.hosts) > 1:
            server = ",".join(f"{host}:{port}" for host, port in sorted(self.hosts))
        return f"{server}|{self.url.database}"

    @property
    def shown(self) -> str:
        """The URL as people are shown it: without password, and without options, which may hold some."""
        servers = ",".join(f"[{h}]:{p}" if ":" in h else f"{h}:{p}" for h, p in self.hosts)
        user = f"{self.url.username}@" if self.url.username else ""
        return f"{self.url.drivername}://{user}{servers}/{self.url.database}"

    @property
    def name(self) -> str:
        """The same with the kind of database."""
        return f"{self.url.get_backend_name()}|{self.place}"


def parse_address(text: str) -> Address:
    """Read a database URL. Raises ArgumentError where it is none."""
    parts = _PARTS.fullmatch(text)
    if parts is None:
        raise ArgumentError("no database URL")
    before, hosts, after = parts.groups()
    if hosts and "@" in hosts + after.partition("?")[0]:  # it would be shown as host or name
        raise ArgumentError("an @ in a password is written %40")
    try:
        urls = [make_url(f"{before}{host}{after}") for host in hosts.split(",")]
    except ValueError as error:  # a port that is no number
        raise ArgumentError(str(error)) from None
    found = tuple((url.host, url.port or PORT) for url in urls if url.host)
    if len(urls) > 1 and len(set(found)) != len(urls):
        raise ArgumentError("a host is missing between commas, or named twice")
    return Address(urls[0], found)


def check_database_url(text: str) -> str:
    """The URL of a database that there can be a house on; else ValueError."""
    try:
        address = parse_address(text)
    except ArgumentError:
        raise ValueError(
            "is no database URL; write mysql://user:password@host/name (an @ in the password as %40)"
        ) from None
    url = address.url
    if url.get_backend_name() not in BACKENDS:
        raise ValueError(
            "names a database that is not supported; use mysql://, mariadb:// or sqlite:///"
        )
    if not url.database:
        raise ValueError("names no database; put its name (SQLite: its file) after the last slash")
    if url.get_backend_name() == "mariadb" and len(address.hosts) > 1:
        raise ValueError("names several hosts, which only a MySQL group has; use mysql:// for it")
    if url.get_backend_name() == "sqlite" and url.database == ":memory:":
        raise ValueError("is SQLite in memory, which forgets everything; name a file")
    return text


# MERGED restante/storage/engine

LOCK_WAIT_SECONDS = 5
SLOT_WAIT_SECONDS = 1
_LOOPBACK = ("localhost", "127.0.0.1", "::1")
# PyMySQL takes instants apart by a regular expression: ten times as long
_CONVERSIONS = {**conversions, FIELD_TYPE.DATETIME: datetime.fromisoformat}


def make_engine(
    url: str, *, slots: int = 10, read_timeout_seconds: int = 30, busy_seconds: float = 0.05
) -> Engine:
    """An engine on `url` with at most `slots` connections.

    `mysql://` and `mariadb://` are driven by PyMySQL (cooperative under gevent); where `url` names several
    hosts, they are a MySQL group's, and connections go to its primary. `busy_seconds`: how long SQLite
    waits for its turn; a wait in there stops the whole process, so it is short in a server.
    """
    options = engine_options(
        url, slots=slots, read_timeout_seconds=read_timeout_seconds, busy_seconds=busy_seconds
    )
    return configure_engine(create_engine(**options), url)


def engine_options(
    url: str, *, slots: int = 10, read_timeout_seconds: int = 30, busy_seconds: float = 0.05
) -> dict[str, Any]:
    """Return the arguments for `create_engine`. Pass the new engine to `configure_engine`."""
    address = parse_address(url)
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
        "pool_timeout": SLOT_WAIT_SECONDS,
        "pool_recycle": 600,
        # a unit of work ends its transaction itself: no second rollback when a connection comes back
        "pool_reset_on_return": None,
        "connect_args": {
            "connect_timeout": 5,
            "conv": _CONVERSIONS,
            # PyMySQL would encrypt wherever the server can: on loopback it only costs
            **({"ssl_disabled": True} if _on_loopback(address) else {}),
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
    # MariaDB would let RETURNING pass, real MySQL would not
    engine.dialect.insert_returning = False
    engine.dialect.delete_returning = False
    if engine.dialect.name == "sqlite":
        return _configure_sqlite(engine)

    @event.listens_for(engine, "connect")
    def _shorten(connection: Any, record: Any) -> None:
        vars(connection)["commit"] = partial(commit, connection)

    @event.listens_for(engine, "handle_error")
    def _drop_broken(context: Any) -> None:
        if isinstance(context.sqlalchemy_exception, InternalError):
            context.invalidate_pool_on_disconnect = False
            context.is_disconnect = True

    event.listen(engine, "handle_error", leave_if_led_elsewhere)
    hosts = parse_address(url).hosts
    if len(hosts) > 1:
        follow(engine, hosts)
    return engine


def _on_loopback(address: Address) -> bool:
    """Whether the servers are this machine's own and nothing is said about TLS."""
    told = any(name.startswith("ssl") for name in address.url.query)
    return not told and all(host in _LOOPBACK for host, _ in address.hosts)


def _configure_sqlite(engine: Engine) -> Engine:
    @event.listens_for(engine, "connect")
    def _on_connect(connection: sqlite3.Connection, record: Any) -> None:
        connection.isolation_level = None
        teach_clock(connection)
        for pragma in ("journal_mode=WAL", "synchronous=FULL", "foreign_keys=ON"):
            connection.execute(f"PRAGMA {pragma}")

    @event.listens_for(engine, "begin")
    def _on_begin(connection: Any) -> None:
        connection.exec_driver_sql("BEGIN IMMEDIATE")

    return engine
