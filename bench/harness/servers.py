"""Start the Restante server under test."""

from __future__ import annotations

import base64
import json
from contextlib import closing
from pathlib import Path
from urllib.parse import urlencode

from sqlalchemy.orm import Session

from bench.harness.clients import PROJECT, Agent, HTTPConnection
from bench.harness.databases import Backend
from restante.accounts.agents import create_agent
from restante.accounts.enrollment import EnrolledClient
from restante.accounts.projects import create_project
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant
from restante.ids import Prefix, encode_id
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_server.connection_budget import DEFAULT_WORKERS
from testkit.serving import RestanteCommand, UnforkedServer

AGENT_SCOPES = (f"agent:{PROJECT}:read", f"agent:{PROJECT}:claim")
PRODUCER_SCOPES = ("tenant:events:publish",)
DATABASE = "bench"


class RestanteServer:
    """`restante serve` on a new database with one tenant, project and producer."""

    def __init__(self, backend: Backend, parent: Path, *, require_signatures: bool = False) -> None:
        self.backend, self.folder = backend, parent / f"{backend.kind}-web"
        self.folder.mkdir()
        self.url = backend.create_database(DATABASE)
        settings = {"RESTANTE_INSTANCE": str(self.folder / "instance")}
        RestanteCommand(self.url, settings=settings).upgrade()
        self.database = Database(make_engine(self.url, slots=2))
        self.served = UnforkedServer(
            self.url,
            log=self.folder / "restante.log",
            workers=1 if backend.kind == "sqlite" else DEFAULT_WORKERS,
            settings=settings,
        )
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
        database = [] if self.backend.kind == "sqlite" else [self.backend.pid]
        return {"web": [self.served.process.pid], "database": database}

    def close(self) -> None:
        self.database.engine.dispose()
        self.served.kill()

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
