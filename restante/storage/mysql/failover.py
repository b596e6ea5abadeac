"""Follow the primary of a MySQL Group Replication cluster.

The database URL lists the group's members, and each new connection goes to the current primary.
When a connection's server stops being the primary, the whole pool is discarded, so that later
connections find the new primary.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from typing import Any

import pymysql
from pymysql.constants import CR, ER

REQUIRED_GRANT = "GRANT SELECT ON performance_schema.replication_group_members"
# Ask a server whether it is in the group, is the primary, and can reach a majority. A partitioned
# primary accepts statements for a while but cannot commit them. A primary that crashed is up again
# before it has rejoined, and would accept writes that no other member receives.
_MEMBER_STATE_QUERY = (
    "SELECT MEMBER_STATE, MEMBER_ROLE, @@GLOBAL.super_read_only,"
    " (SELECT 2 * SUM(MEMBER_STATE <> 'UNREACHABLE') > COUNT(*)"
    " FROM performance_schema.replication_group_members)"
    " FROM performance_schema.replication_group_members WHERE MEMBER_ID = @@server_uuid"
)
PROBE_TIMEOUT_SECONDS = 5
"""How long a host may take to accept a login and report its state before it is skipped."""
WRITE_REJECTED_CODES = frozenset(
    {ER.OPTION_PREVENTS_STATEMENT, 1836, 3781, 3782, 3783, 3796, 3797, 3798, 3799}
)
"""Error codes which guarantee that the statement, or the COMMIT, had no effect.

The server is read-only (1290, 1836), held the statement for too long while it became the primary
(3781 to 3783), or is leaving its group (3796 to 3799).
"""
_POSSIBLE_FAILOVER_CODES = frozenset({ER.SERVER_SHUTDOWN, 3100, 3101})
"""Codes for a shutdown, or for a rollback by the group after a conflict or a member's departure."""


class PrimaryLocator:
    """A connector that finds the primary among a URL's hosts and remembers it."""

    def __init__(self, hosts: Sequence[tuple[str, int]]) -> None:
        self._hosts = list(hosts)
        self._primary_index = 0

    def connect(self, connector: Any, arguments: dict[str, Any]) -> Any:
        """Connect to the primary, trying the last known one first."""
        failures = []
        start = self._primary_index
        for step in range(len(self._hosts)):
            index = (start + step) % len(self._hosts)
            host, port = self._hosts[index]
            member = arguments | {"host": host, "port": port}
            try:
                # A connection's timeout cannot be changed, so the check has its own connection.
                probe = connector.connect(**member | {"read_timeout": PROBE_TIMEOUT_SECONDS})
                with closing(probe):
                    problem = check_primary(probe)
                if problem is None:
                    self._primary_index = index
                    return connector.connect(**member)
            except pymysql.MySQLError as error:
                failures.append(f"{host}:{port}: {error}")
                continue
            failures.append(f"{host}:{port} {problem}")
        raise pymysql.OperationalError(
            CR.CR_CONN_HOST_ERROR,
            f"None of the database hosts is a usable primary: {'; '.join(failures)}",
        )


def check_primary(connection: Any) -> str | None:
    """Return the reason why the server is not a usable primary, or None if it is one."""
    try:
        with connection.cursor() as cursor:
            cursor.execute(_MEMBER_STATE_QUERY)
            row = cursor.fetchone()
    except pymysql.MySQLError as error:
        if error.args[0] == ER.TABLEACCESS_DENIED_ERROR:
            return (
                f"denied access to its replication status (run `{REQUIRED_GRANT}` for the user in "
                "RESTANTE_DATABASE_URL)"
            )
        return f"did not report its replication status: {error}"
    if row is None:
        return "is not in a replication group"
    state, role, read_only, has_majority = row
    if (state, role) != ("ONLINE", "PRIMARY"):
        return f"is {state} {role}".rstrip()
    if read_only:
        return "is read-only"
    return None if has_majority else "cannot reach a majority of its group"


def reset_pool_on_failover(context: Any) -> None:
    """Discard the pool if its server no longer accepts writes. Handles `handle_error` events.

    All connections in the pool lead to the same server. SQLAlchemy discards them when an error is
    marked as a disconnect.
    """
    code = context.original_exception.args[0] if context.original_exception.args else None
    if context.connection is None or context.is_disconnect:
        return
    if code in WRITE_REJECTED_CODES or (
        code in _POSSIBLE_FAILOVER_CODES and not _is_still_primary(context.connection)
    ):
        context.is_disconnect = True


def _is_still_primary(connection: Any) -> bool:
    """Return whether the server still accepts writes, which makes its rollback final.

    A member that leaves the group rolls back its pending transactions, but the other members may
    have committed them.
    """
    try:
        with connection.connection.dbapi_connection.cursor() as cursor:
            cursor.execute("SELECT @@GLOBAL.read_only")
            return bool(cursor.fetchone()[0] == 0)
    except Exception:  # noqa: BLE001 - an unreachable server is not the primary
        return False
