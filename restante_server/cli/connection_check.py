"""The checks of `restante doctor` on the connection to MySQL or MariaDB: TLS, pipelining, session."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from sqlalchemy import Connection, text

from restante.storage.diagnostics import Finding
from restante.storage.mysql.limits import load_hourly_limits
from restante.storage.mysql.tls import TlsMode
from restante.storage.url import DatabaseUrl

_VERIFIED = {TlsMode.VERIFY_CA: "certificate", TlsMode.VERIFY_IDENTITY: "certificate and host name"}
_SECURE_URL = (
    "Add ssl-mode=VERIFY_IDENTITY to RESTANTE_DATABASE_URL, and ssl-ca=PATH if your provider has "
    "its own CA."
)


@dataclass(frozen=True, slots=True)
class ConnectionReport:
    """The properties of an open connection.

    Attributes:
        tls: The TLS version that the server reports, or None if the connection is not encrypted.
        verified: What was verified about the server, or None.
    """

    tls: str | None
    verified: str | None
    pipelining: bool

    def __str__(self) -> str:
        encryption = "not encrypted"
        if self.tls is not None:
            encryption = f"encrypted with {self.tls}, {self.verified or 'certificate not'} verified"
        return f"{encryption}, pipelining {'on' if self.pipelining else 'off'}"


def describe_connection(connection: Connection) -> ConnectionReport:
    """Return what the connection negotiated with the server or its proxy."""
    driver: Any = connection.connection.dbapi_connection
    version = None
    if driver.tls_mode is not TlsMode.DISABLED:
        # The server knows no version if a proxy ends the encryption.
        status = connection.execute(text("SHOW SESSION STATUS LIKE 'Ssl_version'")).first()
        version = status[1] if status and status[1] else "TLS"
    return ConnectionReport(version, _VERIFIED.get(driver.tls_mode), driver.pipelining)


def check_transport(address: DatabaseUrl, report: ConnectionReport) -> Iterator[Finding]:
    """Report a remote server that is not authenticated, and a proxy that prevents pipelining."""
    if not address.is_local and report.tls is None:
        yield Finding.warning(
            "database_tls",
            "The connection to the database is not encrypted, so anyone on the network can read "
            f"events. {_SECURE_URL}",
        )
    elif not address.is_local and report.verified is None:
        yield Finding.note(
            "database_tls",
            "The database's certificate is not verified, so another host could pose as the "
            f"database. {_SECURE_URL}",
        )
    if not report.pipelining and address.options.pipelining is None:
        yield Finding.note(
            "pipelining",
            "The database or its proxy takes one statement at a time, so Restante does not use "
            "pipelining. Everything works, with more round trips per request. To skip the "
            "detection, add pipelining=off to RESTANTE_DATABASE_URL.",
        )


def check_session(connection: Connection) -> Iterator[Finding]:
    """Report a proxy that loses session variables, and hourly limits on the account."""
    autocommit, sql_mode = connection.execute(text("SELECT @@autocommit, @@sql_mode")).one()
    if int(autocommit) or "STRICT_ALL_TABLES" not in sql_mode:
        yield Finding.fatal(
            "session",
            "The connection has lost the autocommit or sql_mode value that Restante set, so "
            "transactions are not safe. Configure the database proxy to keep session variables, or "
            "turn off its multiplexing for this user.",
        )
    if limits := load_hourly_limits(connection):
        yield Finding.warning(
            "hourly_limits",
            f"The database account has {' and '.join(limits)}. Even an idle server polls many times "
            "per second, and requests fail with 503 once a limit is reached. Set "
            "each limit to 0 with ALTER USER, or choose a plan without hourly limits.",
        )
