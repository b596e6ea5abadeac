"""Private database servers on loopback: `python -m tests.support.databases.servers start mysql|mariadb`.

A server's folder holds its data, its log and the number of its process. Root has no password, and the server
listens on 127.0.0.1 alone. It is signalled only by the pid that was started here.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import psutil
import pymysql

from tests.support.databases import mariadb, mysql
from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.programs import seekdb
from tests.support.waiting import wait_until

KINDS = {"mariadb": mariadb, "mysql": mysql}
START_SECONDS = 120.0


@dataclass
class DatabaseServer:
    """A running database server. `url` has no database name."""

    kind: str
    folder: Path
    port: int
    options: Sequence[str]
    tied: bool
    process: Process = field(init=False)

    @property
    def url(self) -> str:
        return f"mysql+pymysql://root@127.0.0.1:{self.port}/"

    @property
    def pid(self) -> int:
        return self.process.pid

    def connect(self) -> pymysql.connections.Connection[pymysql.cursors.Cursor]:
        """Open a separate autocommit connection."""
        return pymysql.connect(
            host="127.0.0.1",
            port=self.port,
            user="root",
            connect_timeout=5,
            autocommit=True,
            ssl_disabled=True,
        )

    def execute(self, statement: str) -> tuple[tuple[object, ...], ...]:
        """Execute one statement and return its rows."""
        with self.connect() as connection, connection.cursor() as cursor:
            cursor.execute(statement)
            return tuple(cursor.fetchall())

    def create_database(self, name: str) -> str:
        """Create an empty database, replacing any existing one, and return its URL."""
        self.execute(f"DROP DATABASE IF EXISTS `{name}`")
        self.execute(f"CREATE DATABASE `{name}` CHARACTER SET utf8mb4")
        return self.url + name

    def launch(self) -> None:
        """Start the process and wait until it answers; after a crash this includes recovery."""
        self.process = self._start_process()
        (self.folder / "pid").write_text(f"{self.process.pid}\n")
        try:
            wait_until(
                self.answers, f"{self.kind} on port {self.port}", timeout_seconds=START_SECONDS
            )
        except BaseException:
            self.kill()
            raise

    def _start_process(self) -> Process:
        data, scratch = self.folder / "data", self.folder / "tmp"
        # A starting server deletes all temporary tables in this directory, so it must not be
        # shared.
        scratch.mkdir(exist_ok=True)
        # A killed server leaves this file behind. It blocks startup if another process has reused
        # the PID.
        (data / "server.sock.lock").unlink(missing_ok=True)
        argv = [
            *KINDS[self.kind].server_command(),
            f"--tmpdir={scratch}",
            *self.options,
            f"--port={self.port}",
            f"--datadir={data}",
            "--bind-address=127.0.0.1",
            # relative to the data folder: a socket's full path may be 107 bytes at most
            *("--socket=server.sock", "--pid-file=server.pid"),
            *([] if os.geteuid() else ["--user=root"]),
        ]
        return Process(argv, log=self.folder / "server.log", cwd=data, tied=self.tied)

    def answers(self) -> bool:
        """Return whether the server accepts statements. Raise if it has exited."""
        if not self.process.is_running():
            raise RuntimeError(
                f"{self.kind} exited during startup. Its log ends with:\n{self.process.tail()}"
            )
        try:
            self.execute("SELECT 1")
        except pymysql.err.OperationalError:
            return False
        return True

    def stop(self) -> None:
        """Shut the server down cleanly."""
        self.process.stop()

    def kill(self) -> None:
        """Send SIGKILL. The data directory stays, so `restart` can recover it."""
        self.process.kill()

    def restart(self) -> None:
        """Start it again on the same folder and port, stopping it first if it runs."""
        self.stop()
        self.launch()


class SeekdbServer(DatabaseServer):
    """OceanBase's single-node edition. It has no network, so socat forwards a port to its socket."""

    _forwarder: Process

    def _start_process(self) -> Process:
        argv = [*seekdb.server_command(), "--base-dir", str(self.folder / "data"), *self.options]
        listen = f"TCP-LISTEN:{self.port},bind=127.0.0.1,reuseaddr,fork,nodelay,backlog=512"
        self._forwarder = Process(
            ["socat", "-b", "65536", listen, "UNIX-CONNECT:data/run/sql.sock"],
            log=self.folder / "socat.log",
            cwd=self.folder,
        )
        return Process(argv, log=self.folder / "server.log")

    def stop(self) -> None:
        super().stop()
        self._forwarder.kill_group()

    def kill(self) -> None:
        super().kill()
        self._forwarder.kill_group()


def start(
    kind: str,
    folder: Path,
    *,
    durable: bool = True,
    options: Sequence[str] = (),
    port: int | None = None,
    tied: bool = True,
) -> DatabaseServer:
    """Start a server on a new or existing directory. Raises Unavailable.

    `durable=False` turns off flushing, which does not affect locking. With `tied`, the server exits
    when this process does.
    """
    if kind == "oceanbase":
        single_node = SeekdbServer(kind, folder.absolute(), port or free_port(), options, tied)
        single_node.launch()
        return single_node
    programs = KINDS[kind]
    programs.ensure()
    data, fresh = folder / "data", folder / "data.new"
    if not data.exists():  # made under another name, so that one broken off is not taken for done
        fresh.mkdir(parents=True, exist_ok=True)
        programs.initialise(fresh)
        fresh.rename(data)
    wanted = [
        "--innodb-buffer-pool-size=256M",
        "--max-connections=400",
        *([] if durable else programs.relaxed_options()),
        *options,
    ]
    server = DatabaseServer(
        kind=kind, folder=folder.absolute(), port=port or free_port(), options=wanted, tied=tied
    )
    server.launch()
    return server


def running_pid(folder: Path) -> int | None:
    """Return the PID of the directory's server, or None if it is not running.

    The command line is checked too, because the PID may have been reused.
    """
    try:
        pid = int((folder / "pid").read_text())
        command = psutil.Process(pid).cmdline()
    except (FileNotFoundError, psutil.Error, ValueError):
        return None
    return pid if f"--datadir={folder.absolute()}/data" in command else None


def stop_folder(folder: Path, number: signal.Signals = signal.SIGTERM) -> bool:
    """Signal the server that was started for a folder, and wait for its end; False if it does not run."""
    pid = running_pid(folder)
    if pid is None:
        return False
    os.kill(pid, number)
    wait_until(lambda: running_pid(folder) is None, f"process {pid} to exit", timeout_seconds=60)
    return True


if __name__ == "__main__":
    from tests.support.databases.commands import main

    main()
