"""Start the Restante server under test."""

from __future__ import annotations

import base64
import json
import os
import time
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from urllib.parse import urlencode

from sqlalchemy import insert
from sqlalchemy.orm import Session

from bench.harness.clients import PROJECT, Agent, HTTPConnection
from bench.harness.databases import Backend
from restante.accounts.enrollment import EnrolledClient, add_client_secret
from restante.accounts.grants import add_grants
from restante.accounts.projects import create_project
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant
from restante.auth.access_tokens import LIFETIME_SECONDS, Claims, sign
from restante.auth.server_keys import TokenKeys
from restante.ids import new_id, new_ids
from restante.lifecycle import State
from restante.models.accounts import Client, PrincipalKind
from restante.models.inbox import Inbox, InboxEvent
from restante.permissions.scopes import parse_scopes
from restante.storage.clock import database_now
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_server.connection_budget import DEFAULT_WORKERS
from tests.support.serving import SECRET_KEY, RestanteCommand, UnforkedServer

AGENT_SCOPES = (f"agent:{PROJECT}:read", f"agent:{PROJECT}:claim")
PRODUCER_SCOPES = ("tenant:events:publish",)
DATABASE = "bench"


class RestanteServer:
    """`restante serve` on a new database with one tenant, project and producer."""

    def __init__(
        self,
        backend: Backend,
        parent: Path,
        *,
        require_signatures: bool = False,
        settings: Mapping[str, str] | None = None,
    ) -> None:
        self.backend, self.folder = backend, parent / f"{backend.kind}-web"
        self.folder.mkdir()
        self.url = backend.create_database(DATABASE)
        settings = {"RESTANTE_INSTANCE": str(self.folder / "instance"), **(settings or {})}
        RestanteCommand(self.url, settings=settings).upgrade()
        self.database = Database(make_engine(self.url, slots=2, busy_seconds=10))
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
        producer_token = self.fetch_token(
            self.producer.public_id, self.producer.client_secret, PRODUCER_SCOPES
        )
        return self.database.run(lambda s: self._insert_agents(s, count, producer_token))

    def count_unacked(self, agent: Agent) -> int:
        """Use the driver, because a transaction of the engine takes SQLite's write lock."""
        with closing(self.database.engine.raw_connection()) as connection:
            cursor = connection.cursor()
            cursor.execute(
                f"SELECT COUNT(*) FROM {InboxEvent.__tablename__} WHERE"
                f" recipient_id = x'{agent.raw_id.hex()}' AND state <> {State.COMPLETED:d}"
            )
            return cursor.fetchall()[0][0]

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

    def _insert_agents(self, session: Session, count: int, producer_token: str) -> list[Agent]:
        """Insert agents and sign their tokens, without requests, checks or audit entries."""
        ids, now, kind = new_ids(count), database_now(session), PrincipalKind.AGENT
        session.execute(
            insert(Client).values(tenant_id=self.tenant_id, kind=kind, created_at=now),
            [{"principal_id": each, "name": f"agent-{each.hex()}"} for each in ids],
        )
        session.execute(
            insert(Inbox).values(tenant_id=self.tenant_id, changed_at=now),
            [{"recipient_id": each, "epoch": new_id()} for each in ids],
        )
        kid, key = TokenKeys(self.served.url, [SECRET_KEY]).keys.get_active_key(session, now)
        agents, scopes = [], frozenset(parse_scopes(AGENT_SCOPES))
        lifetime = (issued_at := int(time.time()), issued_at + LIFETIME_SECONDS)
        for each in ids:
            add_grants(session, each, list(scopes))
            credential, secret = add_client_secret(session, each)
            claims = Claims(
                each.hex(),
                kid,
                each,
                kind,
                credential.credential_id,
                scopes,
                *lifetime,
                follows_grants=True,
            )
            token = sign(claims, issuer=self.served.url, key=key)
            agents.append(Agent(each, token, producer_token, secret))
        return agents


def create_bench_project(session: Session, tenant_id: bytes, slug: str = PROJECT) -> None:
    """Create a project that deletes a payload on completion, as the compared queues do."""
    create_project(session, tenant_id, slug).keep_payload_seconds = 0
    session.flush()


def _create_tenant(session: Session, *, require_signatures: bool) -> tuple[bytes, EnrolledClient]:
    tenant = create_tenant(session, "bench", require_signatures=require_signatures)
    create_bench_project(session, tenant.id)
    scopes = list(PRODUCER_SCOPES)
    return tenant.id, create_service(session, tenant.id, name="producer", scopes=scopes)
