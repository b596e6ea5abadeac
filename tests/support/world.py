"""An in-process application, and clients that call its API as agents or services."""

from __future__ import annotations

import uuid
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any

from flask import Flask
from flask.testing import FlaskClient
from werkzeug.test import TestResponse

from restante.accounts.agents import create_agent
from restante.accounts.enrollment import EnrolledClient
from restante.accounts.projects import create_project
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant
from restante.auth.access_tokens import LIFETIME_SECONDS
from restante.ids import Prefix, encode_id
from restante_server import extensions
from restante_server.config import Settings
from tests.support.databases.per_worker import release_engine
from tests.support.serving import SECRET_KEY
from tests.support.tickets import forbid_leaked_tickets
from tests.support.warm import create_app_with_shared_routes, share_what_is_compiled

ALL_VERBS = ("read", "claim", "publish", "memory")

share_what_is_compiled()


def verbs(project: str, *names: str) -> list[str]:
    """Return agent scopes for a project. The default is ALL_VERBS."""
    return [f"agent:{project}:{name}" for name in names or ALL_VERBS]


@dataclass
class Caller:
    """An authenticated client. `A/` in a path expands to the caller's own agent path."""

    client: FlaskClient
    id: str
    secret: str
    token: str = ""

    def call(self, method: str, path: str, **given: Any) -> TestResponse:
        """Send a request. Keyword arguments go to the Flask test client."""
        headers = {"Authorization": f"Bearer {self.token}", **given.pop("headers", {})}
        return self.client.open(self.address(path), method=method, headers=headers, **given)

    def address(self, path: str) -> str:
        if path.startswith("A/"):
            return f"/api/v1/agents/{self.id}/{path[2:]}"
        return path if path.startswith("/") else f"/api/v1/{path}"

    def get(self, path: str, **given: Any) -> TestResponse:
        return self.call("GET", path, **given)

    def post(self, path: str, body: Any = None, **given: Any) -> TestResponse:
        if body is not None:
            given["json"] = body
        return self.call("POST", path, **given)

    def claim(self, **asked: Any) -> list[dict[str, Any]]:
        """Claim events, assert success and return them."""
        answer = self.post("A/inbox/claim", asked)
        assert answer.status_code == 200, answer.text
        events: list[dict[str, Any]] = answer.json["events"]
        return events

    def publish(self, *recipients: Caller, **said: Any) -> list[dict[str, Any]]:
        """Publish a message, assert success and return its events."""
        body = {
            "recipients": [recipient.id for recipient in recipients],
            "project": "main",
            "type": "note",
            "payload": {"n": 1},
            **said,
        }
        answer = self.post("events", body)
        assert answer.status_code == 201, answer.text
        events: list[dict[str, Any]] = answer.json["events"]
        return events


@dataclass
class World:
    """An application with its tenants and authenticated callers."""

    app: Flask
    client: FlaskClient
    tenants: dict[str, bytes] = field(default_factory=dict)
    signed_in: list[tuple[Caller, list[str]]] = field(default_factory=list)

    @property
    def state(self) -> extensions.AppState:
        found: extensions.AppState = self.app.extensions["restante"]
        return found

    def tenant(self, name: str, *projects: str) -> bytes:
        """Create a tenant with projects and return its id."""

        def make(session: Any) -> bytes:
            made = create_tenant(session, name, require_signatures=False)
            for slug in projects:
                create_project(session, made.id, slug)
            return made.id

        self.tenants[name] = self.state.database.run(make)
        return self.tenants[name]

    def agent(
        self, tenant: str, name: str, grants: list[str], *, scopes: list[str] | None = None
    ) -> Caller:
        """Create an agent whose token has `scopes`, or all its grants by default."""
        made = self.state.database.run(
            lambda s: create_agent(s, self.tenants[tenant], name=name, grants=tuple(grants))
        )
        return self.caller(Prefix.AGENT, made, grants if scopes is None else scopes)

    def service(self, tenant: str, name: str, scopes: list[str]) -> Caller:
        """A service with a token that has all its scopes."""
        made = self.state.database.run(
            lambda s: create_service(s, self.tenants[tenant], name=name, scopes=tuple(scopes))
        )
        return self.caller(Prefix.SERVICE, made, scopes)

    def caller(self, prefix: Prefix, made: EnrolledClient, scopes: list[str]) -> Caller:
        """Return an authenticated caller for a new principal."""
        one = Caller(self.client, encode_id(prefix, made.id), made.client_secret)
        return self.narrowed(one, scopes)

    def narrowed(self, caller: Caller, scopes: list[str]) -> Caller:
        """Return a copy of the caller with a new token for these scopes."""
        made = replace(caller, token=self.token(caller, scopes))
        self.signed_in.append((made, scopes))
        return made

    def token(self, caller: Caller, scopes: list[str]) -> str:
        """Request a new token with these scopes."""
        secret = b64encode(f"{caller.id}:{caller.secret}".encode()).decode()
        answer = self.client.post(
            "/oauth/token",
            data={"grant_type": "client_credentials", "scope": " ".join(scopes)},
            headers={"Authorization": f"Basic {secret}"},
        )
        assert answer.status_code == 200, answer.text
        token: str = answer.json["access_token"]
        return token

    def pass_time(self, seconds: float) -> None:
        """Advance the database clock, and renew tokens that may have expired."""
        self.state.database.clock_offset += timedelta(seconds=seconds)
        if seconds > LIFETIME_SECONDS / 2:
            for caller, scopes in self.signed_in:
                caller.token = self.token(caller, scopes)


@contextmanager
def open_world(url: str, settings: dict[str, object], *, populate: bool = True) -> Iterator[World]:
    """Create the application on an existing schema, with tenant acme and projects main and other."""
    values = {"database_url": url, "secret_key": SECRET_KEY, **settings}
    app = create_app_with_shared_routes(Settings(**values))
    forbid_leaked_tickets(app)
    one = World(app, app.test_client())
    if populate:
        one.tenant("acme", "main", "other")
    yield one
    with app.app_context():
        release_engine(extensions.db.engine)


def unknown_id(prefix: str) -> str:
    """Return a well-formed id that does not exist."""
    return f"{prefix}_{uuid.uuid4().hex}"
