"""Start the Restante server under test."""

from __future__ import annotations

import base64
import json
import os
from contextlib import closing
from pathlib import Path
from urllib.parse import urlencode

from sqlalchemy import insert
from sqlalchemy.orm import Session

from bench.harness.clients import PROJECT, Agent, HTTPConnection
from bench.harness.databases import Backend
from restante.accounts.agents import create_agent
from restante.accounts.enrollment import EnrolledClient, add_client_secret
from restante.accounts.grants import add_grants, get_grants
from restante.accounts.projects import create_project
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant
from restante.ids import new_id, new_ids
from restante.models.accounts import Client
from restante.models.inbox import Inbox
from restante.storage.clock import database_now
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
        # A forked process must open its own connections.
        os.register_at_fork(before=self.database.engine.dispose)
        self.served = UnforkedServer(
            self.url,
            log=self.folder / "restante.log",
            workers=1 if backend.kind == "sqlite" else DEFAULT_WORKERS,
            settings=settings,
        )
        self.served.wait_until_ready()
        self.port = self.served.port
        self.tenant_id, self.producer = self.database.run(
            lambda session: _create_tenant(session, require_signatures=require_signatures)
        )

    def create_agents(self, count: int) -> list[Agent]:
        """Create agents with empty inboxes. Their access tokens are valid for ten minutes."""
        agents = self.database.run(lambda session: _insert_agents(session, self.tenant_id, count))
        producer_token = self.fetch_token(
            self.producer.public_id, self.producer.client_secret, PRODUCER_SCOPES
        )
        return [
            Agent(
                agent.id,
                self.fetch_token(agent.public_id, agent.client_secret, AGENT_SCOPES),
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

    def fetch_token(self, client_id: str, secret: str, scopes: tuple[str, ...]) -> str:
        """Return an access token for a client of any tenant."""
        credentials = f"{client_id}:{secret}"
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


def _insert_agents(session: Session, tenant_id: bytes, count: int) -> list[EnrolledClient]:
    """Create one agent, and insert the others in bulk, without checks and audit entries."""
    first = create_agent(session, tenant_id, name=f"agent-{new_id().hex()}", grants=AGENT_SCOPES)
    agents, grants, now = [first], get_grants(session, first.id), database_now(session)
    if ids := new_ids(count - 1):
        session.execute(
            insert(Client).values(tenant_id=tenant_id, kind=first.kind, created_at=now),
            [{"principal_id": each, "name": f"agent-{each.hex()}"} for each in ids],
        )
        session.execute(
            insert(Inbox).values(tenant_id=tenant_id, changed_at=now),
            [{"recipient_id": each, "epoch": new_id()} for each in ids],
        )
    for each in ids:
        add_grants(session, each, grants)
        agents.append(EnrolledClient(each, first.kind, add_client_secret(session, each)[1]))
    return agents
