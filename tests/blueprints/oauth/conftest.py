"""Fixtures for an application with the OAuth endpoints and a `/whoami` route."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterator
from dataclasses import dataclass, field

import pytest
from flask import Flask, Response, jsonify, request
from flask.testing import FlaskClient
from werkzeug.test import TestResponse

from blueprints import oauth
from blueprints.api_common import problems
from blueprints.api_common.admission import install_admission
from blueprints.api_common.auth import confirm_now, identify
from restante.accounts.agents import create_agent
from restante.accounts.enrollment import EnrolledClient
from restante.accounts.projects import create_project
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant
from restante.ids import Prefix, encode_id
from restante_server import extensions
from restante_server.config import Settings
from tests.blueprints.oauth.login_helpers import Login, make_approver
from tests.support.databases.per_worker import TestDatabase, release_engine
from tests.support.serving import SECRET_KEY

ISSUER = "https://mail.example"


def basic(client_id: str, secret: str) -> str:
    """Return a Basic Authorization header value."""
    return "Basic " + b64encode(f"{client_id}:{secret}".encode()).decode()


@dataclass
class Tenant:
    """A test tenant with helpers to create its projects and principals."""

    database: TestDatabase
    id: bytes

    def project(self, slug: str) -> bytes:
        return self.database.run(lambda s: create_project(s, self.id, slug)).id

    def agent(self, name: str, *grants: str) -> EnrolledClient:
        return self.database.run(lambda s: create_agent(s, self.id, name=name, grants=grants))

    def service(self, name: str, *scopes: str) -> EnrolledClient:
        return self.database.run(lambda s: create_service(s, self.id, name=name, scopes=scopes))


@dataclass
class Server:
    """The application under test, with helpers to call it."""

    app: Flask
    database: TestDatabase
    client: FlaskClient
    moments: list[float] = field(default_factory=lambda: [1000.0])

    @property
    def state(self) -> extensions.AppState:
        found: extensions.AppState = self.app.extensions["restante"]
        return found

    def tenant(self, name: str = "acme") -> Tenant:
        created = self.database.run(lambda s: create_tenant(s, name, require_signatures=False))
        return Tenant(self.database, created.id)

    def ask(self, who: EnrolledClient, scope: str | None = None, **form: str) -> TestResponse:
        """Request a token with the client's correct secret."""
        wanted = {
            "grant_type": "client_credentials",
            **({} if scope is None else {"scope": scope}),
            **form,
        }
        authorization = basic(public_id(who), who.client_secret)
        return self.client.post(
            "/oauth/token", data=wanted, headers={"Authorization": authorization}
        )

    def token(self, who: EnrolledClient, scope: str | None = None) -> str:
        response = self.ask(who, scope)
        assert response.status_code == 200, response.text
        return str(response.json["access_token"])

    def call(self, token: str) -> TestResponse:
        return self.client.get("/whoami", headers={"Authorization": f"Bearer {token}"})

    def pass_time(self, seconds: float) -> None:
        """Advance the clock that limits how often the process reloads the token keys."""
        self.moments[0] += seconds


def public_id(who: EnrolledClient) -> str:
    prefix = Prefix.AGENT if who.kind == "agent" else Prefix.SERVICE
    return encode_id(prefix, who.id)


def make_app(database: TestDatabase) -> Flask:
    app = Flask("restante")
    settings = Settings(database_url=database.url, secret_key=SECRET_KEY, public_url=ISSUER)
    extensions.install(app, settings)
    install_admission(app, is_public=lambda view: view is not whoami)
    problems.install(app)
    oauth.install(app)

    @app.get("/whoami")
    def whoami() -> Response:
        caller = identify(request)
        confirm_now(caller)
        principal = caller.principal
        return jsonify(id=principal.public_id, scopes=sorted(map(str, principal.scopes)))

    return app


@pytest.fixture
def server(database: TestDatabase) -> Iterator[Server]:
    app = make_app(database)
    one = Server(app, database, app.test_client())
    one.state.authenticator.monotonic = lambda: one.moments[0]
    yield one
    with app.app_context():
        release_engine(extensions.db.engine)


@pytest.fixture
def login(server: Server) -> Login:
    """An agent bob with grants on p1, and a member of its tenant."""
    tenant = server.tenant()
    tenant.project("p1")
    bob = tenant.agent("bob", "agent:p1:read", "agent:p1:claim", "agent:p1:publish")
    return Login(server, tenant, bob, make_approver(tenant.id))
