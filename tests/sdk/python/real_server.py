"""A real `restante serve` on SQLite with one tenant, and helpers that create its clients."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

import httpx2

from restante.accounts.agents import create_agent
from restante.accounts.enrollment import EnrolledClient
from restante.accounts.services import create_service
from restante.ids import Prefix, decode_id
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_agent import AsyncClient, Client
from restante_agent._internal.http import Request, parse_json_body
from restante_agent.resources.base import Call
from tests.support.processes import Process
from tests.support.serving import LiveServer, RestanteCommand

COMMAND = [sys.executable, "-m", "restante_agent"]
PROJECT = "demo"


@dataclass(frozen=True, slots=True)
class Account:
    """The credentials of an agent or a service."""

    url: str
    client_id: str
    client_secret: str

    def client(self, **options: Any) -> Client:
        return Client(self.url, self.client_id, self.client_secret, **options)

    def async_client(self, **options: Any) -> AsyncClient:
        return AsyncClient(self.url, self.client_id, self.client_secret, **options)

    def fetch_token(self) -> str:
        """Return an access token with all granted scopes."""
        form = {"grant_type": "client_credentials", "scope": "granted"}
        credentials = (self.client_id, self.client_secret)
        response = httpx2.post(
            f"{self.url}/oauth/token", data=form, auth=credentials, timeout=60, trust_env=False
        )
        return response.json()["access_token"]

    def environment(self, state: Path) -> dict[str, str]:
        inherited = {k: v for k, v in os.environ.items() if not k.startswith("RESTANTE_")}
        return {
            **inherited,
            "RESTANTE_URL": self.url,
            "RESTANTE_CLIENT_ID": self.client_id,
            "RESTANTE_CLIENT_SECRET": self.client_secret,
            "RESTANTE_STATE_DIR": str(state),
        }

    def start(self, *arguments: str, state: Path, log: Path) -> Process:
        return Process([*COMMAND, *arguments], log=log, env=self.environment(state))

    def run(
        self, *arguments: str, state: Path, stdin: str = ""
    ) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [*COMMAND, *arguments],
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
            timeout=90,
            env=self.environment(state),
        )


class Server:
    """A running server with one tenant and one project."""

    def __init__(self, folder: Path, **settings: str) -> None:
        database = f"sqlite:///{folder}/restante.sqlite3"
        RestanteCommand(database).upgrade()
        self.served = LiveServer(database, log=folder / "serve.log", settings=settings)
        self.served.wait_until_ready()
        self.command = self.served.command
        self.tenant = self.command.create_tenant("sdk")
        self.command.create_project(self.tenant, PROJECT)
        self._count = 0

    def agent(self, *actions: str) -> Account:
        """Create an agent with these grants in the project (default: read, claim, publish)."""
        self._count += 1
        grants = tuple(f"agent:{PROJECT}:{v}" for v in actions or ("read", "claim", "publish"))
        return self._create(create_agent, name=f"agent-{self._count}", grants=grants)

    def named_agent(
        self, name: str, *actions: str, project: str = PROJECT, **fields: Any
    ) -> Account:
        """Create an agent like `agent`, but through the admin API, which takes more `fields`."""
        grants = [f"agent:{project}:{v}" for v in actions or ("read", "claim", "publish")]
        created = self.administer("POST", "agents", name=name, grants=grants, **fields)
        return Account(self.served.url, created["client_id"], created["client_secret"])

    def administer(self, method: str, path: str, **body: Any) -> Any:
        """Send a request to the admin API, and return its JSON."""
        request = Request(method=method, path=f"/api/v1/admin/{path}", body=body)
        with self._administrator.client() as client:
            return client.perform(Call(request, parse_json_body))

    @cached_property
    def _administrator(self) -> Account:
        return self.service("tenant:agents:write", "tenant:grants:write", "tenant:callbacks:write")

    def service(self, *scopes: str) -> Account:
        self._count += 1
        return self._create(create_service, name=f"service-{self._count}", scopes=scopes)

    @cached_property
    def _database(self) -> Database:
        return Database(make_engine(self.served.database_url, busy_seconds=30))

    def _create(self, create: Callable[..., EnrolledClient], **fields: Any) -> Account:
        """Create a client directly in the database, which is much faster than a command."""
        tenant_id = decode_id(Prefix.TENANT, self.tenant)
        created = self._database.run(lambda session: create(session, tenant_id, **fields))
        self._database.engine.dispose()
        return Account(self.served.url, created.public_id, created.client_secret)
