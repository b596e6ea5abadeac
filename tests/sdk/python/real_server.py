"""A real `restante serve` on SQLite with one tenant, and helpers that create its clients."""

from __future__ import annotations

import subprocess
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from restante_agent import AsyncClient, Client, StaleClaim
from restante_agent._internal.http import Request, parse_json_body
from restante_agent.resources.base import Call
from tests.sdk.python.command_line import AgentCommand, client_variables
from tests.support.approvals import build_approval
from tests.support.factories import enroll_tenant
from tests.support.http_client import HttpClient
from tests.support.processes import Process
from tests.support.serving import LiveServer, inherit_environment
from tests.support.world import Caller, verbs

PROJECT = "demo"
DEFAULT_ACTIONS = ("read", "claim", "publish")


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

    @property
    def caller(self) -> Caller:
        """A caller without the SDK, which has no token yet."""
        return Caller(HttpClient(self.url), self.client_id, self.client_secret)

    def fetch_token(self) -> str:
        """Return an access token with all granted scopes."""
        return self.caller.signed_in("granted").token

    def environment(self, state: Path) -> dict[str, str]:
        return inherit_environment() | client_variables(
            self.url, self.client_id, self.client_secret, state
        )

    def start(self, *arguments: str, state: Path, log: Path) -> Process:
        return AgentCommand(self.environment(state)).start(*arguments, log=log)

    def run(
        self, *arguments: str, state: Path, stdin: str = ""
    ) -> subprocess.CompletedProcess[str]:
        return AgentCommand(self.environment(state)).run(*arguments, stdin=stdin)


class SdkServer:
    """A real server, seen through a new tenant with one project."""

    def __init__(self, served: LiveServer, *, require_signatures: bool = False) -> None:
        served.wait_until_ready()
        self.served, self.command = served, served.command
        self._enrolled = enroll_tenant(
            served.database, PROJECT, require_signatures=require_signatures
        )
        self.tenant = self._enrolled.public_id

    def agent(self, *actions: str, name: str = "") -> Account:
        """Create an agent with these grants in the project (default: read, claim, publish)."""
        created = self._enrolled.agent(*verbs(PROJECT, *actions or DEFAULT_ACTIONS), name=name)
        return Account(self.served.url, created.public_id, created.client_secret)

    def named_agent(
        self, name: str, *actions: str, project: str = PROJECT, **fields: Any
    ) -> Account:
        """Create an agent like `agent`, but through the admin API, which takes more `fields`."""
        grants = verbs(project, *actions or DEFAULT_ACTIONS)
        created = self.administer("POST", "agents", name=name, grants=grants, **fields)
        return Account(self.served.url, created["client_id"], created["client_secret"])

    def administer(self, method: str, path: str, **body: Any) -> Any:
        """Send a request to the admin API, and return its JSON."""
        request = Request(method=method, path=f"/api/v1/admin/{path}", body=body or None)
        with self._administrator.client() as client:
            return client.perform(Call(request, parse_json_body))

    def approve_callback(self, callback_id: str) -> None:
        """Read a callback through the admin API, and approve it."""
        path = f"callbacks/{callback_id}"
        self.administer("POST", f"{path}/approve", **build_approval(self.administer("GET", path)))

    @cached_property
    def _administrator(self) -> Account:
        return self.service(
            "tenant:agents:write",
            "tenant:grants:write",
            "tenant:callbacks:write",
            "tenant:quarantine:write",
        )

    def service(self, *scopes: str) -> Account:
        created = self._enrolled.service(*scopes)
        return Account(self.served.url, created.public_id, created.client_secret)


def shorten_leases(client: Client) -> int:
    """Let the dead workers' leases expire soon, and return their number.

    Leases that start short could run out under a live worker on a busy machine.
    """
    events = list(client.leases.list())
    for event in events:
        if event.lease_remaining_ms > 1000:
            with suppress(StaleClaim):
                client.renew(event, lease_seconds=1)
    return len(events)


def start_sdk_server(folder: Path, **settings: str) -> SdkServer:
    """Start a server on SQLite. The caller must stop its `served`."""
    return SdkServer(LiveServer.in_folder(folder, settings=settings))
