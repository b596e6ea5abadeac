"""Read the limits that a MySQL or MariaDB server puts on Restante's account."""

from __future__ import annotations

import re
from typing import NamedTuple

from sqlalchemy import Connection, text
from sqlalchemy.exc import DBAPIError


class ConnectionLimit(NamedTuple):
    """The number of connections that the account may hold, and the variable that sets it."""

    variable: str
    connections: int


def load_connection_limit(connection: Connection) -> ConnectionLimit:
    """Return the server's limit or the account's, whichever is lower."""
    # The session's max_user_connections is the account's own limit, if it has one.
    statement = text("SELECT @@max_connections, @@max_user_connections")
    server, account = map(int, connection.execute(statement).one())
    if 0 < account <= server:
        return ConnectionLimit("max_user_connections", account)
    return ConnectionLimit("max_connections", server)


def load_hourly_limits(connection: Connection) -> list[str]:
    """Return the account's hourly limits as SQL, such as `MAX_QUERIES_PER_HOUR 3600`."""
    try:
        account = connection.execute(text("SHOW CREATE USER CURRENT_USER()")).scalar()
    except DBAPIError:  # Some proxies do not forward this statement.
        return []
    return re.findall(r"\bMAX_[A-Z]+_PER_HOUR [1-9][0-9]*", str(account))
