"""Start the databases that Restante is measured on."""

from __future__ import annotations

import sqlite3
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from tests.support.databases import servers

NAMES = {"sqlite": "SQLite", "mariadb": "MariaDB", "mysql": "MySQL"}
TUNING = {
    "mariadb": ("--innodb-buffer-pool-size=2G", "--innodb-log-file-size=1G"),
    "mysql": ("--innodb-buffer-pool-size=2G", "--innodb-redo-log-capacity=1G"),
}


@dataclass(frozen=True)
class SQLiteFolder:
    """Takes the place of a database server."""

    folder: Path
    kind = "sqlite"

    def create_database(self, name: str) -> str:
        return f"sqlite:///{self.folder / name}.db"


Backend = servers.DatabaseServer | SQLiteFolder


def start_backend(kind: str, folder: Path, stack: ExitStack, *, tuned: bool) -> Backend:
    """Start a database with default durability. A tuned one has more memory and a larger log."""
    if kind == "sqlite":
        return SQLiteFolder(folder)
    server = servers.start(kind, folder, options=TUNING[kind] if tuned else ())
    stack.callback(server.kill)
    return server


def read_settings(backend: Backend) -> dict[str, str]:
    """Return a database's version, and a server's durability settings."""
    if backend.kind == "sqlite":
        return {"version": sqlite3.sqlite_version}
    rows = backend.execute(
        "SHOW GLOBAL VARIABLES WHERE variable_name IN ('version', 'sync_binlog', 'log_bin',"
        " 'innodb_flush_log_at_trx_commit', 'innodb_doublewrite')"
    )
    return {str(name): str(value) for name, value in rows}
