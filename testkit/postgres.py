"""Run a private PostgreSQL server on loopback, as an application's database.

It uses the machine's newest PostgreSQL if there is one, and otherwise Debian's package from the test
cache. The user `postgres` has no password.
"""

from __future__ import annotations

import os
import pwd
import shlex
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg

from testkit import debian
from testkit.ports import free_port
from testkit.processes import Process
from testkit.unavailable import run
from testkit.waiting import wait_until

START_SECONDS = 120.0
RELAXED = ("fsync=off", "full_page_writes=off")
"""Settings that trade durability for speed without affecting locks or isolation."""

_SYSTEM = Path("/")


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


def ensure() -> Path:
    """Download PostgreSQL if it is missing, and return the root of its file tree."""
    if _find_programs(_SYSTEM):
        return _SYSTEM
    return debian.unpacked("postgresql", "postgresql", suite="stable")


@contextmanager
def running(
    settings: Sequence[str] = RELAXED,
    parent: Path | None = None,
    primary: PostgresServer | None = None,
) -> Iterator[PostgresServer]:
    """Run a server on a new temporary directory. Raises Unavailable.

    Args:
        settings: Server parameters, each as `name=value`.
        parent: Where to create the directory. Every user must be able to enter it.
        primary: Run as a streaming standby of this server.
    """
    root = ensure()
    with tempfile.TemporaryDirectory(prefix="restante-postgres-", dir=parent) as name:
        folder, port = Path(name), free_port()
        programs = _find_programs(_SYSTEM) or _copy_download(root, folder)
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


def _find_programs(root: Path) -> Path | None:
    """Return the `bin` directory of the newest PostgreSQL server below `root`."""
    found = (path.parent for path in root.glob("usr/lib/postgresql/*/bin/initdb"))
    return max(found, key=lambda path: float(path.parent.name), default=None)


def _copy_download(root: Path, folder: Path) -> Path:
    """Copy the download into `folder`, and return its `bin` directory.

    The server's user may be unable to read the test cache. `initdb` starts `postgres` by itself, so
    the programs become scripts that load the downloaded C library.
    """
    loader = next(root.glob("usr/lib/*/ld-linux*.so.*")).relative_to(root)
    unused = shutil.ignore_patterns("*LLVM*", "llvmjit*", "libz3*", "*perl*", "bitcode", "gconv")
    for part in (loader.parent, "usr/lib/postgresql", "usr/share/postgresql"):
        shutil.copytree(root / part, folder / part, symlinks=True, ignore=unused)
    programs = _find_programs(folder)
    assert programs is not None
    load = shlex.join([str(folder / loader), "--library-path", str(folder / loader.parent)])
    for script in (programs / "initdb", programs / "postgres", programs / "pg_basebackup"):
        script.rename(script.with_suffix(".real"))
        script.write_text(f'#!/bin/sh\nexec {load} --argv0 "$0" "$0.real" "$@"\n')
        script.chmod(0o755)
    return programs


def _drop_root(folder: Path) -> list[str]:
    """Return the command prefix for a user that owns `folder`. PostgreSQL does not run as root."""
    if os.geteuid():
        return []
    user = pwd.getpwnam("nobody")
    os.chown(folder, user.pw_uid, user.pw_gid)
    # Changing the user clears the parent-death signal, so it is set again.
    ids = (f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}")
    return ["setpriv", *ids, "--clear-groups", "--pdeathsig=KILL"]


def _stop(process: Process) -> None:
    process.signal(signal.SIGQUIT)  # Immediate shutdown, which also releases shared memory.
    try:
        process.popen.wait(20)
    except subprocess.TimeoutExpired:
        process.kill_group()
