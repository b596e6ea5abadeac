"""An in-process application, and callers that use its API or that of a real server."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any, Self

from flask import Flask
from flask.testing import FlaskClient
from sqlalchemy import update
from sqlalchemy.orm import Session
from werkzeug.test import Client, TestResponse

from restante.accounts.enrollment import EnrolledClient
from restante.accounts.projects import mark_projects_changed
from restante.auth.access_tokens import LIFETIME_SECONDS
from restante.ids import Prefix, encode_id
from restante.models.accounts import Project
from restante_server import extensions
from restante_server.config import Settings
from tests.support.databases.per_worker import release_engine
from tests.support.factories import EnrolledTenant, enroll_tenant, pass_time
from tests.support.http_client import basic, bearer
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
    """An agent or a service. `A/` in a path expands to the caller's own agent path.

    `client` is `World.client` for requests in this process, or `LiveServer.client` for real HTTP.
    """

    client: Client
    id: str
    secret: str
    token: str = ""
    signing_key: tuple[str, str] = field(default=("", ""), kw_only=True)
    """The ID and the secret of the key that came with the token."""

    @property
    def basic(self) -> dict[str, str]:
        """The header that authenticates the caller at the OAuth endpoints."""
        return basic(self.id, self.secret)

    def request_token(self, scope: str | None = None, **form: str) -> TestResponse:
        """Request a token with the client secret, and return the response."""
        form.setdefault("grant_type", "client_credentials")
        if scope is not None:
            form["scope"] = scope
        return self.client.post("/oauth/token", data=form, headers=self.basic)

    def signed_in(self, scope: str | None = None) -> Self:
        """Return a copy with a new token for the space-separated scopes, or the default ones."""
        return self.with_grant(_read_json(self.request_token(scope), 200))

    def with_grant(self, grant: dict[str, Any]) -> Self:
        """Return a copy with the token and the signing key of a token response."""
        key = grant.get("signing_key_id", ""), grant.get("signing_key", "")
        return replace(self, token=grant["access_token"], signing_key=key)

    def call(self, method: str, path: str, **given: Any) -> TestResponse:
        """Send a request. Keyword arguments go to the test client."""
        headers = {**bearer(self.token), **given.pop("headers", {})}
        return self.client.open(self.address(path), method=method, headers=headers, **given)

    def call_json(self, method: str, path: str, /, **body: Any) -> Any:
        """Send a request with these JSON fields, assert success and return the response's JSON."""
        return _read_json(self.call(method, path, json=body or None), *range(200, 300))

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
        events: list[dict[str, Any]] = _read_json(answer, 200)["events"]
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
        events: list[dict[str, Any]] = _read_json(answer, 201)["events"]
        return events


def _read_json(response: TestResponse, *expected: int) -> Any:
    assert response.status_code in expected, (
        f"{response.request.method} {response.request.path}: {response.status} {response.text}"
    )
    return response.json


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

    def tenant(self, name: str, *projects: str, require_signatures: bool = False) -> bytes:
        """Create a tenant with projects and return its id."""
        self.tenants[name] = enroll_tenant(
            self.state.database, *projects, name=name, require_signatures=require_signatures
        ).id
        return self.tenants[name]

    def keep_no_payloads(self, tenant: str = "acme") -> None:
        """Make the tenant's projects delete a payload when its event is completed."""

        def work(session: Session) -> None:
            projects = update(Project).filter_by(tenant_id=self.tenants[tenant])
            session.execute(projects.values(keep_payload_seconds=0))
            mark_projects_changed(session, self.tenants[tenant])

        self.state.database.run(work)

    def agent(
        self, tenant: str, name: str, grants: list[str], *, scopes: list[str] | None = None
    ) -> Caller:
        """Create an agent whose token has `scopes`, or all its grants by default."""
        made = EnrolledTenant(self.state.database, self.tenants[tenant]).agent(*grants, name=name)
        return self.caller(Prefix.AGENT, made, grants if scopes is None else scopes)

    def service(self, tenant: str, name: str, scopes: list[str]) -> Caller:
        """A service with a token that has all its scopes."""
        made = EnrolledTenant(self.state.database, self.tenants[tenant]).service(*scopes, name=name)
        return self.caller(Prefix.SERVICE, made, scopes)

    def caller(self, prefix: Prefix, made: EnrolledClient, scopes: list[str]) -> Caller:
        """Return an authenticated caller for a new principal."""
        one = Caller(self.client, encode_id(prefix, made.id), made.client_secret)
        return self.narrowed(one, scopes)

    def narrowed(self, caller: Caller, scopes: list[str]) -> Caller:
        """Return a copy of the caller with a new token for these scopes."""
        made = replace(caller)
        self._renew(made, scopes)
        self.signed_in.append((made, scopes))
        return made

    def token(self, caller: Caller, scopes: list[str]) -> str:
        """Request a new token with these scopes."""
        return replace(caller, client=self.client).signed_in(" ".join(scopes)).token

    def pass_time(self, seconds: float) -> None:
        """Advance the database clock, and renew tokens that may have expired."""
        pass_time(self.state.database, seconds)
        if seconds > LIFETIME_SECONDS / 2:
            for caller, scopes in self.signed_in:
                self._renew(caller, scopes)

    def _renew(self, caller: Caller, scopes: list[str]) -> None:
        renewed = replace(caller, client=self.client).signed_in(" ".join(scopes))
        caller.token, caller.signing_key = renewed.token, renewed.signing_key


@contextmanager
def open_world(url: str, settings: dict[str, object], *, populate: bool = True) -> Iterator[World]:
    """Create the application on an existing schema, with tenant acme and projects main and other."""
    values: dict[str, Any] = {"database_url": url, "secret_key": SECRET_KEY, **settings}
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
