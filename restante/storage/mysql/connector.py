"""Open connections to MySQL and MariaDB: negotiate TLS, log in and set up the session."""

# ruff: noqa: SLF001 - PyMySQL has no public API for timeouts and the handshake.
from __future__ import annotations

import logging
import time
from collections.abc import Callable
from datetime import datetime
from functools import cache, partial
from typing import Any

import pymysql
from pymysql.constants import CLIENT, CR, ER, FIELD_TYPE
from pymysql.converters import conversions

from restante.storage.mysql import protocol
from restante.storage.mysql.tls import TlsMode, explain_rejected_certificate
from restante.storage.url import DEFAULT_PORT, DatabaseUrl

log = logging.getLogger("restante.storage")

LOCK_WAIT_SECONDS = 5
RECYCLE_SECONDS = 600
"""The age at which a pool replaces a connection."""
MIN_LOGIN_SECONDS = 15
PROBE_SECONDS = 1.5
"""How long the pipelining probe waits for results, plus five times as long as the login took."""
REPROBE_SECONDS = 600
"""How long pipelining stays off before a new connection tries it again."""

# PyMySQL parses datetimes with a regular expression, which takes ten times as long.
_CONVERSIONS: Any = {**conversions, FIELD_TYPE.DATETIME: datetime.fromisoformat}
_SESSION_SETUP = (
    "SET time_zone='+00:00', sql_mode='TRADITIONAL', sql_safe_updates=0, "
    f"innodb_lock_wait_timeout={LOCK_WAIT_SECONDS}"
)
# The pause makes sure that the later statements arrive while the first is still running.
_PROBE = ("SELECT 1, SLEEP(0.01)", "SELECT 2, 0", "SELECT 3, 0")
_INSECURE_TRANSPORT = 3159
# An account with REQUIRE SSL gets the same error as a wrong password.
_MAY_NEED_TLS = (ER.ACCESS_DENIED_ERROR, 1698, _INSECURE_TRANSPORT)


class Connection(pymysql.connections.Connection):
    """A PyMySQL connection with a choice of TLS mode.

    Attributes:
        tls_mode: The mode that was asked for.
        pipelining: Whether `protocol.execute_batch` may send several statements at once.
    """

    tls_mode = TlsMode.DISABLED
    pipelining = False

    @property
    def tls_version(self) -> str | None:
        """The protocol in use, such as `TLSv1.3`, or None if the connection is not encrypted."""
        socket: Any = vars(self).get("_sock")
        return socket.version() if hasattr(socket, "cipher") else None

    def _request_authentication(self: Any) -> None:
        if self.ssl and not self.server_capabilities & CLIENT.SSL:
            if self.tls_mode >= TlsMode.REQUIRED:  # The password has not been sent yet.
                raise pymysql.OperationalError(
                    CR.CR_SSL_CONNECTION_ERROR,
                    "The URL requires TLS, but the server does not offer it. Turn on TLS in the "
                    "database server or its proxy",
                )
            self.ssl = False
            self.client_flag &= ~CLIENT.SSL
        super()._request_authentication()  # type: ignore[misc]  # The stubs omit private methods.


class Connector:
    """Opens the connections for one URL, and remembers what it has learned about the server."""

    def __init__(self, address: DatabaseUrl) -> None:
        self._address = address
        self._options = address.options
        self._get_tls_context = cache(address.options.tls.create_context)
        # On this host TLS only costs time, so by default it is used only if the server insists.
        self._try_without_tls = address.is_local and address.options.tls.mode is None
        self._probe_after = 0.0
        self._is_pipelining_off = False

    def connect(self, **arguments: Any) -> Connection:
        """Return a connection that is ready for use.

        Args:
            arguments: SQLAlchemy's arguments for the driver. Only the host, the port, the client
                flags and the timeouts are used.

        Raises:
            pymysql.MySQLError: The connection, the login or the session setup failed.
        """
        open_connection = partial(self._open, arguments)
        if self._options.pipelining is None and time.monotonic() >= self._probe_after:
            return self._open_and_probe(open_connection)
        connection = open_connection()
        connection.pipelining = bool(self._options.pipelining)
        return connection

    def _open_and_probe(self, open_connection: Callable[[], Connection]) -> Connection:
        """Return a connection that uses pipelining if that works.

        Every new connection is probed, because a proxy can be introduced at any time. An outage
        also fails the probe, so pipelining is turned off only if two probes fail and a third
        connection then works.
        """
        if self._is_pipelining_off:  # Other new connections need not wait for the same answer.
            self._probe_after = time.monotonic() + REPROBE_SECONDS
        for _ in range(2):
            started_at = time.monotonic()
            connection = open_connection()
            if _probe(connection, PROBE_SECONDS + 5 * (time.monotonic() - started_at)):
                self._probe_after, self._is_pipelining_off = 0.0, False
                return connection
        connection = open_connection()
        self._probe_after = time.monotonic() + REPROBE_SECONDS
        if not self._is_pipelining_off:
            self._is_pipelining_off = True
            log.info(
                "The database or its proxy takes one statement at a time, so pipelining is off.",
                extra={"verb": "pipelining_off"},
            )
        return connection

    def _open(self, arguments: dict[str, Any]) -> Connection:
        if self._try_without_tls:
            try:
                return self._log_in(arguments, TlsMode.DISABLED)
            except pymysql.MySQLError as error:
                if error.args[0] not in _MAY_NEED_TLS:
                    raise
        mode = self._options.tls.mode
        connection = self._log_in(arguments, TlsMode.PREFERRED if mode is None else mode)
        self._try_without_tls = False
        return connection

    def _log_in(self, arguments: dict[str, Any], mode: TlsMode) -> Connection:
        url, options = self._address.url, self._options
        read_timeout = arguments["read_timeout"]
        login_timeout = max(MIN_LOGIN_SECONDS, options.connect_timeout_seconds)
        try:
            parameters: dict[str, Any] = {
                "host": arguments.get("host"),
                "port": arguments.get("port", DEFAULT_PORT),
                "unix_socket": options.unix_socket,
                "user": url.username,
                "password": (url.password or "").encode(),  # PyMySQL would encode it as Latin-1.
                "database": url.database,
                "charset": "utf8mb4",
                "conv": _CONVERSIONS,
                "client_flag": arguments["client_flag"],
                "init_command": _SESSION_SETUP,
                "connect_timeout": options.connect_timeout_seconds,
                "read_timeout": min(read_timeout, login_timeout),
                "write_timeout": arguments["write_timeout"],
                "ssl": self._get_tls_context() if mode else None,
                "ssl_disabled": not mode,
                "defer_connect": True,
            }
            connection: Any = Connection(**parameters)
            connection.tls_mode = mode
            connection.connect()
            _extend_idle_timeout(connection)
        except Exception as error:  # noqa: BLE001 - Other kinds of server cause arbitrary errors.
            raise _explain(error, mode) from None
        connection._read_timeout = read_timeout
        ready: Connection = connection
        return ready


def _extend_idle_timeout(connection: Connection) -> None:
    """Keep a server with a short `wait_timeout` from closing connections that wait in the pool."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT @@wait_timeout")
        if int(cursor.fetchall()[0][0]) < RECYCLE_SECONDS:
            cursor.execute(f"SET wait_timeout={RECYCLE_SECONDS}")


def _probe(connection: Any, timeout_seconds: float) -> bool:
    """Turn on pipelining and return whether it works. If it does not, close the connection."""
    read_timeout, connection._read_timeout = connection._read_timeout, timeout_seconds
    connection.pipelining = True
    try:
        results = protocol.execute_batch(connection, _PROBE)
        works = [result.rows for result in results] == [[(1, 0)], [(2, 0)], [(3, 0)]]
    except Exception:  # noqa: BLE001 - A proxy may close, stall, return an error or garble results.
        works = False
    connection._read_timeout = read_timeout
    if not works:
        connection.close()
    return works


def _explain(error: Exception, mode: TlsMode) -> pymysql.MySQLError:
    """Return a driver error for a failed login, with a remedy if TLS may be the reason."""
    if not isinstance(error, pymysql.MySQLError) or len(error.args) < 2:
        return pymysql.OperationalError(
            CR.CR_CONN_HOST_ERROR, f"The login failed with {type(error).__name__}: {error}"
        )
    code, message = error.args[:2]
    if explanation := explain_rejected_certificate(getattr(error, "original_exception", None)):
        return pymysql.OperationalError(CR.CR_SSL_CONNECTION_ERROR, explanation)
    if code in _MAY_NEED_TLS and mode is TlsMode.DISABLED:
        return pymysql.OperationalError(
            code,
            f"{message.rstrip('.')}. The URL turns TLS off. If the server or the account requires "
            "TLS, use ssl-mode=REQUIRED",
        )
    return error
