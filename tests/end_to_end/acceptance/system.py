"""Run a database server and `restante serve` that a test can kill under load."""

from __future__ import annotations

import random
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from sqlalchemy import text

from tests.support.databases.per_worker import inspection_engine
from tests.support.databases.servers import DatabaseServer, start
from tests.support.serving import LiveServer, RestanteCommand

DATABASE = "restante"


@dataclass
class KillableServers:
    """The running servers. Only processes that were started here receive signals."""

    backend: str
    folder: Path
    served: LiveServer
    server: DatabaseServer | None
    randomly: random.Random

    def kill_web_worker(self) -> str:
        """SIGKILL to one of the web workers; gunicorn starts another."""
        pids = self.served.worker_pids()
        if not pids:
            return "no web worker, because none was running"
        pid = self.randomly.choice(pids)
        self.served.kill_worker(pid)
        return f"web worker (pid {pid})"

    def kill_database(self) -> str:
        """SIGKILL to the database, then its restart; SQLite dies with the process that serves it."""
        if self.server is None:
            self.served.restart()
            return "restante serve, including its SQLite database"
        pid = self.server.pid
        self.server.kill()
        self.server.launch()
        return f"{self.backend} (pid {pid})"

    def rows(self, statement: str, **values: Any) -> list[Any]:
        """Query the database directly, bypassing the server under test."""
        engine = inspection_engine(self.served.database_url)
        with engine.connect() as connection:
            return list(connection.execute(text(statement), values))

    def number(self, statement: str, **values: Any) -> int:
        """Return the single number that a query selects."""
        return int(self.rows(statement, **values)[0][0])


@contextmanager
def system(
    backend: str,
    folder: Path,
    *,
    seed: int,
    settings: Mapping[str, str] | None = None,
) -> Iterator[KillableServers]:
    """Start a migrated database and a server. Raise Unavailable if there is no database."""
    folder.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        server = url = None
        if backend != "sqlite":
            server = start(backend, folder / backend)
            stack.callback(server.kill)
            url = server.create_database(DATABASE)
            RestanteCommand(url).upgrade()
        with LiveServer.in_folder(folder, url, workers=2, settings=settings) as served:
            yield KillableServers(backend, folder, served, server, random.Random(seed))
