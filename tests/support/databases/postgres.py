"""Run a private PostgreSQL server on loopback, as an application's database.

It comes from conda-forge. The user `postgres` has no password.
"""

from __future__ import annotations

import os
import pwd
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg

from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.programs import conda
from tests.support.programs.unavailable import run
from tests.support.waiting import wait_until

START_SECONDS = 120.0
RELAXED = ("fsync=off", "full_page_writes=off")
"""Settings that trade durability for speed without affecting locks or isolation."""


@dataclass(frozen=True)
class PostgresServer:
    """A running server. `url` has no database name."""

    process: Process
    port: int

    @property
    def url(self) -> str:
        return f"postgresql://postgres@127.0.0.1:{self.port}/"

    def execute(self, statement: str) -> None:
        """Execute one statement outside a transaction."""
        with psycopg.connect(self.url + "postgres", autocommit=True) as connection:
            connection.execute(statement)

    def create_database(self, name: str) -> str:
        """Create an empty database, replacing any existing one, and return its SQLAlchemy URL."""
        self.execute(f'DROP DATABASE IF EXISTS "{name}" WITH (FORCE)')
        self.execute(f'CREATE DATABASE "{name}"')
        return self.url.replace("postgresql:", "postgresql+psycopg:") + name

    def answers(self) -> bool:
        """Return whether the server accepts statements. Raise if it has exited."""
        if not self.process.is_running():
            raise RuntimeError(
                f"PostgreSQL exited during startup. Its log ends with:\n{self.process.tail()}"
            )
        try:
            self.execute("SELECT 1")
        except psycopg.OperationalError:
            return False
        return True


@contextmanager
def running(
    settings: Sequence[str] = RELAXED,
    parent: Path | None = None,
    primary: PostgresServer | None = None,
) -> Iterator[PostgresServer]:
    """Run a server on a new temporary directory. Raises Unavailable.

    Args:
        settings: Server parameters, each as `name=value`.
        parent: Where to create the directory.
        primary: Run as a streaming standby of this server.
    """
    programs = conda.install("postgresql")
    with tempfile.TemporaryDirectory(prefix="restante-postgres-", dir=parent) as name:
        folder, port = Path(name), free_port()
        as_user = _drop_root(folder)
        data = folder / "data"
        options = ("--auth=trust", "--username=postgres", "--encoding=UTF8", "--no-locale")
        create: list[str | Path] = [programs / "initdb", *options]
        if primary is not None:
            create = [programs / "pg_basebackup", "-d", primary.url, "-R", "--checkpoint=fast"]
        run([*as_user, *create, "--no-sync", "-D", data], failing="initializing PostgreSQL")
        command: list[str | Path] = [*as_user, programs / "postgres", "-D", data, "-p", str(port)]
        for setting in ("listen_addresses=127.0.0.1", "unix_socket_directories=", *settings):
            command += ["-c", setting]
        server = PostgresServer(Process(command, log=folder / "server.log", cwd=folder), port)
        try:
            wait_until(server.answers, "PostgreSQL", timeout_seconds=START_SECONDS)
            yield server
        finally:
            _stop(server.process)


def _drop_root(folder: Path) -> list[str]:
    """Return the command prefix for a user that owns `folder`. PostgreSQL does not run as root."""
    if os.geteuid():
        return []
    user = pwd.getpwnam("nobody")
    os.chown(folder, user.pw_uid, user.pw_gid)
    # Changing the user clears the parent-death signal, so it is set again.
    ids = (f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}")
    # The test cache is in root's home folder, so the user keeps the right to enter it.
    rights = (
        "--securebits=+no_setuid_fixup",
        "--inh-caps=+dac_override",
        "--ambient-caps=+dac_override",
    )
    return ["setpriv", *ids, *rights, "--clear-groups", "--pdeathsig=KILL"]


def _stop(process: Process) -> None:
    process.signal(signal.SIGQUIT)  # Immediate shutdown, which also releases shared memory.
    try:
        process.popen.wait(20)
    except subprocess.TimeoutExpired:
        process.kill_group()
