"""A primary and an asynchronous replica, for MariaDB and MySQL."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from tests.support.databases.servers import DatabaseServer, start
from tests.support.waiting import wait_until

CATCH_UP_SECONDS = 120.0


def start_replicable(
    kind: str, folder: Path, server_id: int, *, options: Sequence[str] = ()
) -> DatabaseServer:
    """Start a server that can be a primary or a replica. It does not use GTIDs."""
    replication = [f"--server-id={server_id}", "--log-bin=binlog", "--relay-log=relay"]
    return start(kind, folder, durable=False, options=[*replication, *options])


def replicate(primary: DatabaseServer, replica: DatabaseServer) -> None:
    """Make `replica` follow `primary` from now on. Both must hold the same data."""
    file, position = _binlog_position(primary)
    verb, source = (
        ("MASTER", "MASTER") if replica.kind == "mariadb" else ("REPLICATION SOURCE", "SOURCE")
    )
    options = "MASTER_USE_GTID=no" if replica.kind == "mariadb" else "GET_SOURCE_PUBLIC_KEY=1"
    replica.execute("SET GLOBAL read_only = 1")
    replica.execute(
        f"CHANGE {verb} TO {source}_HOST='127.0.0.1', {source}_PORT={primary.port},"
        f" {source}_USER='root', {source}_LOG_FILE='{file}', {source}_LOG_POS={position}, {options}"
    )
    replica.execute("START REPLICA")


def wait_until_caught_up(primary: DatabaseServer, replica: DatabaseServer) -> None:
    """Wait until the replica has applied everything that the primary has committed so far."""
    file, position = _binlog_position(primary)
    function = "MASTER_POS_WAIT" if replica.kind == "mariadb" else "SOURCE_POS_WAIT"
    wait_until(
        lambda: (
            replica.execute(f"SELECT {function}('{file}', {position}, 1)")[0][0] not in (None, -1)
        ),
        "the replica to catch up",
        timeout_seconds=CATCH_UP_SECONDS,
    )


def promote(replica: DatabaseServer) -> None:
    """Stop replication, and let the server accept writes."""
    replica.execute("STOP REPLICA")
    replica.execute("RESET REPLICA ALL")
    replica.execute("SET GLOBAL read_only = 0")


def _binlog_position(server: DatabaseServer) -> tuple[object, object]:
    status = "MASTER" if server.kind == "mariadb" else "BINARY LOG"
    file, position, *_ = server.execute(f"SHOW {status} STATUS")[0]
    return file, position
