"""A three-member, single-primary MySQL Group Replication cluster on loopback.

Members communicate over their client ports (communication stack MYSQL). Each needs 650 MB of memory
and 300 MB of disk.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from textwrap import indent

import pymysql

from restante.storage.mysql.failover import check_primary
from tests.support.databases import mysql
from tests.support.databases.servers import START_SECONDS, DatabaseServer, start
from tests.support.ports import free_port
from tests.support.waiting import WaitTimeout, wait_until

SIZE = 3
STATE = (
    "SELECT MEMBER_STATE FROM performance_schema.replication_group_members"
    " WHERE MEMBER_ID = @@server_uuid"
)
# An expelled member reports the old view until it learns of the expulsion.
VIEW = (
    "SELECT VIEW_ID, (SELECT COUNT(*) FROM performance_schema.replication_group_members"
    " WHERE MEMBER_STATE = 'ONLINE')"
    " FROM performance_schema.replication_group_member_stats WHERE MEMBER_ID = @@server_uuid"
)
SEEN = "SELECT MEMBER_PORT, MEMBER_STATE, MEMBER_ROLE FROM performance_schema.replication_group_members"
REJOINING_SECONDS = 60.0
# Members log in to each other with this user, so it must exist before they join. Keep it out of the
# binary log, or the member's history would diverge from the group's.
RECOVERY = (
    "SET SQL_LOG_BIN = 0",
    "CREATE USER IF NOT EXISTS recovery@'127.0.0.1' IDENTIFIED BY 'recovery'",
    (
        "GRANT REPLICATION SLAVE, CONNECTION_ADMIN, GROUP_REPLICATION_STREAM ON *.*"
        " TO recovery@'127.0.0.1'"
    ),
    "SET SQL_LOG_BIN = 1",
    # Persisted, so that the member rejoins after a restart.
    (
        "CHANGE REPLICATION SOURCE TO SOURCE_USER = 'recovery', SOURCE_PASSWORD = 'recovery'"
        " FOR CHANNEL 'group_replication_recovery'"
    ),
)
OF_TESTS = (
    "--performance-schema=ON",
    "--group-replication-ip-allowlist=127.0.0.1/32",
    "--group-replication-message-cache-size=134217728",
)
# it does once it has its user of recovery
NOT_YET = "--group-replication-start-on-boot=OFF"
BEGIN = "START GROUP_REPLICATION"


@dataclass
class Group:
    """A replication group. Only its primary accepts writes."""

    members: list[DatabaseServer]
    # the kernel ends a server with the thread that started it (processes.die_with_parent)
    _threads: ThreadPoolExecutor = field(default_factory=lambda: ThreadPoolExecutor(SIZE))

    def found_primary(self) -> DatabaseServer | None:
        """Return the current primary, or None."""
        return next(filter(_leads, self.members), None)

    def primary(self) -> DatabaseServer:
        """Wait for a primary and return it."""
        wait_until(
            self.found_primary, "the cluster to elect a primary", timeout_seconds=START_SECONDS
        )
        found = self.found_primary()
        return found if found is not None else self.primary()

    def has_primary_besides(self, member: DatabaseServer) -> bool:
        """Return whether another member is the primary."""
        return any(_leads(other) for other in self.members if other is not member)

    def secondary(self) -> DatabaseServer:
        """Return a secondary member."""
        return next(m for m in self.members if m.process.is_running() and m is not self.primary())

    def bring_back(self, member: DatabaseServer) -> None:
        """Restart a member and wait until it has rejoined and caught up."""
        if not member.process.is_running():
            self._threads.submit(member.launch).result()
        wait_until(
            lambda: _joined(member),
            f"the member on port {member.port} to join",
            timeout_seconds=120,
        )
        wait_until(
            lambda: _state(member) == "ONLINE",
            f"the member on port {member.port} to be online",
            timeout_seconds=300,
        )

    def wait_until_whole(self, *, rejoining: DatabaseServer) -> None:
        """Wait until every member sees all others. Expelled members are rejoined."""
        try:
            wait_until(
                self._is_whole,
                "all cluster members to be online",
                timeout_seconds=REJOINING_SECONDS,
            )
        except WaitTimeout:
            with suppress(pymysql.MySQLError):
                rejoining.execute("STOP GROUP_REPLICATION")
            self.bring_back(rejoining)
            wait_until(
                self._is_whole,
                "all cluster members to be online",
                timeout_seconds=REJOINING_SECONDS,
            )

    def _is_whole(self) -> bool:
        try:
            views = {member.execute(VIEW) for member in self.members}
        except pymysql.MySQLError:
            return False
        return len(views) == 1 and [row[1] for rows in views for row in rows] == [len(self.members)]

    def wait_until_alike(self, seconds: float) -> None:
        """Wait until all members have applied the same transactions."""

        def are_alike() -> bool:
            return len({m.execute("SELECT @@GLOBAL.gtid_executed") for m in self.members}) == 1

        wait_until(are_alike, "all cluster members to have the same data", timeout_seconds=seconds)

    @contextmanager
    def watched(self) -> Iterator[None]:
        """Add each member's state to any exception, and kill the group on exit."""
        try:
            yield
        except Exception as error:
            for member in self.members:
                error.add_note(f"{member.folder.name}, port {member.port}, {_condition(member)}:")
                error.add_note(indent(member.process.tail(8), "    "))
            self.kill()
            raise

    def kill(self) -> None:
        """SIGKILL to all."""
        for member in self.members:
            member.kill()
        self._threads.shutdown()


def start_group(
    folder: Path,
    *,
    options: Sequence[str] = (),
    size: int = SIZE,
    durable: bool = True,
    between: Callable[[int], int] = int,
) -> Group:
    """Start a new group. Raises Unavailable if MySQL cannot be installed.

    `between` maps a member's port to the port that the other members connect to.
    """
    mysql.ensure()
    ports = [free_port() for _ in range(size)]
    reached = [between(port) for port in ports]
    name = str(uuid.uuid4())
    group = Group([])
    with group.watched():
        # one after the other: the first to start makes what all are copied from
        for number, port in enumerate(ports, start=1):
            given = [*member_options(number, reached, name), *options]
            member = group._threads.submit(
                start, "mysql", folder / f"m{number}", durable=durable, port=port, options=given
            ).result()
            group.members.append(member)
            with member.connect() as connection, connection.cursor() as cursor:
                for statement in RECOVERY:
                    cursor.execute(statement)
        first = group.members[0]
        first.execute("SET GLOBAL group_replication_bootstrap_group = ON")
        first.execute(BEGIN)
        # If this stayed on, a restart would create a second group.
        first.execute("SET GLOBAL group_replication_bootstrap_group = OFF")
        for member in group.members:
            group.bring_back(member)
            member.options = [option for option in member.options if option != NOT_YET]
        wait_until(
            group._is_whole, "all cluster members to be online", timeout_seconds=REJOINING_SECONDS
        )
    return group


def member_options(number: int, ports: Sequence[int], name: str) -> list[str]:
    """Return the options from docs/how-to/run-a-mysql-cluster.md plus test-only options."""
    mine = ports[number - 1]
    return [
        f"--server-id={number}",
        "--report-host=127.0.0.1",
        "--gtid-mode=ON",
        "--enforce-gtid-consistency=ON",
        "--relay-log=relay",
        "--plugin-load-add=group_replication.so",
        f"--group-replication-group-name={name}",
        f"--group-replication-local-address=127.0.0.1:{mine}",
        "--group-replication-group-seeds=" + ",".join(f"127.0.0.1:{port}" for port in ports),
        # the other stack opens a port of its own on all of the machine's addresses
        "--group-replication-communication-stack=MYSQL",
        "--group-replication-recovery-use-ssl=ON",
        "--group-replication-ssl-mode=REQUIRED",
        NOT_YET,
        "--group-replication-consistency=BEFORE_ON_PRIMARY_FAILOVER",
        "--group-replication-member-expel-timeout=0",
        "--group-replication-unreachable-majority-timeout=60",
        *OF_TESTS,
    ]


def _leads(member: DatabaseServer) -> bool:
    """Return whether the member is the primary."""
    if not member.process.is_running():
        return False
    try:
        with member.connect() as connection:
            return check_primary(connection) is None
    except pymysql.MySQLError:
        return False


def _condition(member: DatabaseServer) -> str:
    """Describe the member's state and view, without waiting for a hung member."""
    if not member.process.is_running():
        return "has exited"
    try:
        with (
            pymysql.connect(
                host="127.0.0.1", port=member.port, user="root", read_timeout=5
            ) as connection,
            connection.cursor() as cursor,
        ):
            cursor.execute(SEEN)
            seen = ", ".join(" ".join(map(str, row)).strip() for row in cursor.fetchall())
            return (
                f"{check_primary(connection) or 'is the primary'}; visible members: "
                f"{seen or 'none'}"
            )
    except pymysql.MySQLError as error:
        return f"does not respond: {error}"


def _state(member: DatabaseServer) -> str:
    """Return the state that the member reports, if it responds."""
    try:
        rows = member.execute(STATE)
    except pymysql.MySQLError:
        return ""
    return str(rows[0][0]) if rows else ""


def _joined(member: DatabaseServer) -> bool:
    """Return whether the member is joining. After a crash, it must be expelled first."""
    if _state(member) not in ("ONLINE", "RECOVERING"):
        with suppress(pymysql.MySQLError):
            member.execute(BEGIN)
    return _state(member) in ("ONLINE", "RECOVERING")
