"""The database servers of one test run: started once, and shared by all workers."""

from __future__ import annotations

import os
import shutil
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.databases import servers
from tests.support.databases.servers import DatabaseServer
from tests.support.programs.unavailable import Unavailable

KINDS = ("sqlite", "mariadb", "mysql", "oceanbase")
APPLICATION_KINDS = (*KINDS, "postgresql")
"""The databases that can hold an application's outbox."""
DEFAULT_KINDS = tuple(kind for kind in APPLICATION_KINDS if kind != "oceanbase")
"""OceanBase starts only on request, as in `make test-oceanbase`."""
MEMORY, ROOM_BYTES = "/dev/shm", 6 * 2**30  # noqa: S108 - a folder of our own is made there
OPTIONS = ("--skip-log-bin", "--innodb-sync-spin-loops=0")
"""Nothing replicates from these servers, and a spinning thread takes a core from the tests."""

# A server ends with the thread that started it (processes.die_with_parent): these outlive their work.
_threads = ThreadPoolExecutor(2)


def variable(kind: str) -> str:
    """Return the environment variable that passes a server's URL to workers."""
    return f"RESTANTE_TEST_{kind.upper()}_URL"


def known_url(kind: str) -> str | None:
    """Return the URL of this run's server, or None if it was not started."""
    return os.environ.get(variable(kind)) or None


def _memory() -> str | None:
    """Return an in-memory directory if it has room, because creating a table always flushes."""
    has_room = os.access(MEMORY, os.W_OK) and shutil.disk_usage(MEMORY).free > ROOM_BYTES
    return MEMORY if has_room else None


@dataclass
class ServersOfRun:
    """The servers of a test run. `left_out` says why a server is unavailable."""

    folder: Path = field(
        default_factory=lambda: Path(
            tempfile.mkdtemp(prefix="restante-test-servers-", dir=_memory())
        )
    )
    running: list[DatabaseServer] = field(default_factory=list)
    left_out: dict[str, str] = field(default_factory=dict)

    def start(self, kinds: list[str]) -> None:
        """Start the servers in parallel and put their URLs in the environment."""
        started = {
            kind: _threads.submit(
                servers.start,
                kind,
                self.folder / kind,
                durable=False,
                options=() if kind == "oceanbase" else OPTIONS,
            )
            for kind in kinds
            if kind != "sqlite"
        }
        for kind, future in started.items():
            os.environ.pop(variable(kind), None)
            try:
                server = future.result()
            except Unavailable as error:
                self.left_out[kind] = str(error)
                continue
            self.running.append(server)
            os.environ[variable(kind)] = server.url

    def end(self) -> None:
        """Kill the servers and delete their data."""
        for server in self.running:
            server.kill()
        shutil.rmtree(self.folder, ignore_errors=True)
