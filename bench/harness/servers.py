"""Start and observe the servers under test: Restante and the Flask baseline."""

from __future__ import annotations

import base64
import json
import os
import socket
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlencode

from bench.baselines.sql import PROJECT
from bench.harness.clients import Agent, HTTPConnection
from bench.harness.system import cpu_seconds
from restante.accounts.agents import create_agent
from restante.accounts.enrollment import EnrolledClient
from restante.accounts.projects import create_project
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant
from restante.session import Session
from restante.storage.engine import make_engine
from restante.storage.ids import Prefix, encode_id
from restante.storage.transaction import Database
from testkit.ports import free_port
from testkit.processes import Process
from testkit.servers import Server
from testkit.serving import ROOT, RestanteCommand, Served
from testkit.waiting import wait_until

AGENT_SCOPES = (f"agent:{PROJECT}:read", f"agent:{PROJECT}:claim")
PRODUCER_SCOPES = ("tenant:events:publish",)
STARTUP_WORK_SECONDS = 5.0
"""Time for the work caused by opening connections to finish, before idle cost is measured."""


class IdleCost(NamedTuple):
    """Statements per second (including commits), and the workers' CPU use in percent of a core."""

    statements: float
    cpu_percent: float


class RestanteServer:
    """`restante serve` on a new database with one tenant, project and producer."""

    def __init__(
        self,
        server: Server,
        database_name: str,
        folder: Path,
        *,
        require_signatures: bool = False,
        workers: int = 2,
    ) -> None:
        self._server, self.folder = server, folder
        self.url = server.create_database(database_name)
        RestanteCommand(self.url).upgrade()
        self.database = Database(make_engine(self.url, slots=2))
        self.served = Served(self.url, log=folder / "restante.log", workers=workers)
        self.served.wait_until_ready()
        self.port = self.served.port
        self._agent_count = 0
        self.tenant_id, self.producer = self.database.run(
            lambda session: _create_tenant(session, require_signatures=require_signatures)
        )

    def create_agents(self, count: int) -> list[Agent]:
        """Create agents with empty inboxes. Their access tokens are valid for ten minutes."""
        names = [f"agent-{self._agent_count + n}" for n in range(count)]
        self._agent_count += count
        agents = self.database.run(
            lambda s: [create_agent(s, self.tenant_id, name=n, grants=AGENT_SCOPES) for n in names]
        )
        producer_token = self.fetch_token(Prefix.SERVICE, self.producer, PRODUCER_SCOPES)
        return [
            Agent(
                agent.id,
                self.fetch_token(Prefix.AGENT, agent, AGENT_SCOPES),
                producer_token,
                agent.client_secret,
            )
            for agent in agents
        ]

    def worker_pids(self) -> list[int]:
        return self.served.worker_pids()

    def server_pids(self) -> dict[str, list[int]]:
        return {"web": self.worker_pids(), "database": [self._server.pid]}

    def measure_idle_cost(self, seconds: float, wait: Callable[[float], None]) -> IdleCost:
        """Measure the load on the servers while nothing is published.

        Args:
            seconds: How long to measure.
            wait: Services open connections for at most the given seconds. Called repeatedly.

        """
        _wait_for(STARTUP_WORK_SECONDS, wait)
        pids = self.worker_pids()
        start, cpu, statements = time.monotonic(), cpu_seconds(*pids), self._count_statements()
        _wait_for(seconds, wait)
        elapsed = time.monotonic() - start
        cpu = cpu_seconds(*pids) - cpu
        return IdleCost((self._count_statements() - statements) / elapsed, 100 * cpu / elapsed)

    def close(self) -> None:
        self.database.engine.dispose()
        self.served.stop()

    def _count_statements(self) -> int:
        return int(self._server.execute("SHOW GLOBAL STATUS LIKE 'Questions'")[0][1])

    def fetch_token(self, prefix: Prefix, client: EnrolledClient, scopes: tuple[str, ...]) -> str:
        """Return an access token for a client of any tenant."""
        credentials = f"{encode_id(prefix, client.id)}:{client.client_secret}"
        form = urlencode({"grant_type": "client_credentials", "scope": " ".join(scopes)})
        headers = {
            "Content-Type": "application/x-www-form-urlencoded",
            "Authorization": f"Basic {base64.b64encode(credentials.encode()).decode()}",
        }
        with closing(HTTPConnection(self.port)) as connection:
            content = connection.fetch("POST", "/oauth/token", form.encode(), headers)
        return json.loads(content)["access_token"]


def _create_tenant(session: Session, *, require_signatures: bool) -> tuple[bytes, EnrolledClient]:
    tenant = create_tenant(session, "bench", require_signatures=require_signatures)
    create_project(session, tenant.id, PROJECT)
    scopes = list(PRODUCER_SCOPES)
    return tenant.id, create_service(session, tenant.id, name="producer", scopes=scopes)


def _wait_for(seconds: float, wait: Callable[[float], None]) -> None:
    deadline = time.monotonic() + seconds
    while (remaining := deadline - time.monotonic()) > 0:
        wait(min(0.1, remaining))


class FlaskServer:
    """An application from `bench.baselines`, served like Restante: gunicorn, two gevent workers."""

    def __init__(self, module: str, folder: Path, env: Mapping[str, str]) -> None:
        self._app, self._log, self._env = f"bench.baselines.{module}:app", folder / "flask.log", env
        self.port = free_port()
        self._start()

    def worker_pids(self) -> list[int]:
        pid = self._process.pid
        return list(map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split()))

    def restart(self) -> None:
        """Kill the server and start it again on the same port."""
        self._process.kill_group()
        wait_until(lambda: not is_listening(self.port), "the Flask workers to exit")
        self._start()

    def close(self) -> None:
        self._process.stop()

    def _start(self) -> None:
        command = [
            *(sys.executable, "-m", "gunicorn", self._app, "--bind", f"127.0.0.1:{self.port}"),
            *("--worker-class", "gevent", "--workers", "2", "--worker-connections", "12000"),
            *("--keep-alive", "20", "--log-level", "warning", "--no-control-socket"),
        ]
        self._process = Process(command, log=self._log, env={**os.environ, **self._env}, cwd=ROOT)
        wait_until(lambda: is_listening(self.port), "Flask to start", timeout_seconds=30)


def is_listening(port: int) -> bool:
    try:
        socket.create_connection(("127.0.0.1", port), timeout=1).close()
    except OSError:
        return False
    return True


def database_settings(server: Server) -> dict[str, str]:
    """Return a database server's version and durability settings."""
    rows = server.execute(
        "SHOW GLOBAL VARIABLES WHERE variable_name IN ('version', 'sync_binlog', 'log_bin',"
        " 'innodb_flush_log_at_trx_commit', 'innodb_doublewrite')"
    )
    return {str(name): str(value) for name, value in rows}
