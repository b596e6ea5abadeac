"""The server under attack, and helpers that create tenants and clients in it."""

from __future__ import annotations

import json
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from datetime import UTC
from functools import cached_property
from typing import Any, TypeVar

from flask import Flask
from joserfc.jwk import OKPKey
from sqlalchemy import select

from restante.accounts.agents import create_agent
from restante.accounts.enrollment import EnrolledClient
from restante.accounts.projects import create_project
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant
from restante.auth.server_keys import TokenKeys
from restante.ids import Prefix, encode_id, new_id
from restante.models.audit import AuditEntry
from restante.storage.clock import database_now
from restante.storage.transaction import Database
from tests.blueprints.oauth import forged_tokens
from tests.end_to_end.attacks.http_client import Fields, HttpClient, Response, basic, bearer
from tests.support.serving import SECRET_KEY

T = TypeVar("T")
JSON = {"Content-Type": "application/json"}


@dataclass
class TargetServer:
    """An application or a real server, with direct access to its database and token signing key."""

    port: int
    database: Database
    app: Flask | None = None

    @property
    def issuer(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def http(self, address: str = "127.0.0.1") -> HttpClient:
        return HttpClient("127.0.0.1", self.port, address, self.app)

    def run(self, work: Callable[[Any], T]) -> T:
        return self.database.run(work)

    def change(self, statement: Any) -> None:
        """Execute one statement directly in the database."""
        self.run(lambda session: session.execute(statement))

    def now(self) -> int:
        """Return the database's time as a Unix timestamp."""
        return int(self.run(database_now).replace(tzinfo=UTC).timestamp())

    @cached_property
    def token_keys(self) -> TokenKeys:
        return TokenKeys(self.issuer, [SECRET_KEY])

    def own_key(self) -> tuple[str, OKPKey]:
        """Return the ID and private key of the server's signing key."""
        return self.run(lambda s: self.token_keys.keys.get_signing_key(s, database_now(s)))

    def tenant(self, *projects: str, require_signatures: bool = False) -> Tenant:
        """Create a tenant with the given projects (default: `a` and `b`)."""

        def make(session: Any) -> bytes:
            created = create_tenant(
                session, f"t-{secrets.token_hex(8)}", require_signatures=require_signatures
            )
            for slug in projects or ("a", "b"):
                create_project(session, created.id, slug)
            return created.id

        return Tenant(self, self.run(make))

    def audited(self, action: str, target: str | None = None) -> list[Any]:
        """Return the audit entries of an action, oldest first."""
        wanted = select(AuditEntry.__table__).where(AuditEntry.action == action)
        if target is not None:
            wanted = wanted.where(AuditEntry.target == target)
        return self.run(lambda s: list(s.execute(wanted.order_by(AuditEntry.at)).all()))


@dataclass
class Tenant:
    target_server: TargetServer
    id: bytes

    def agent(self, *grants: str, name: str | None = None) -> Attacker:
        """Create an agent with the given grants (default: read and claim in project a)."""
        granted = grants or ("agent:a:read", "agent:a:claim")
        created = self.target_server.run(
            lambda s: create_agent(
                s, self.id, name=name or f"n-{secrets.token_hex(6)}", grants=granted
            )
        )
        return self._create_attacker(Prefix.AGENT, created)

    def service(self, *scopes: str) -> Attacker:
        created = self.target_server.run(
            lambda s: create_service(s, self.id, name=f"n-{secrets.token_hex(6)}", scopes=scopes)
        )
        return self._create_attacker(Prefix.SERVICE, created)

    def _create_attacker(self, prefix: Prefix, created: EnrolledClient) -> Attacker:
        return Attacker(
            self.target_server,
            self,
            created.id,
            encode_id(prefix, created.id),
            created.client_secret,
        )


@dataclass
class Attacker:
    """An agent or service with its own source address."""

    target_server: TargetServer
    tenant: Tenant
    raw: bytes
    id: str
    secret: str
    token: str = field(default="", repr=False)
    address: str = "127.0.0.1"

    @property
    def http(self) -> HttpClient:
        return self.target_server.http(self.address)

    @property
    def basic(self) -> dict[str, str]:
        return basic(self.id, self.secret)

    def request_token(self, scope: str | None = None, **form: str) -> Response:
        """Request a token with the client secret and return the response."""
        defaults = {"grant_type": "client_credentials", **form}
        if scope is not None:
            defaults["scope"] = scope
        return self.http.form("/oauth/token", self.basic, **defaults)

    def signed_in(self, scope: str | None = None) -> Attacker:
        """Return this client with a new token."""
        response = self.request_token(scope)
        assert response.status == 200, response.body
        return replace(self, token=response.json["access_token"])

    def path(self, path: str) -> str:
        """Expand the prefix `A/` to this agent's URL path."""
        return f"/api/v1/agents/{self.id}/{path[2:]}" if path.startswith("A/") else path

    def call(
        self, method: str, path: str, body: Any = None, fields: Fields | None = None
    ) -> Response:
        """Send a request with the client's token, or with the given headers."""
        given = bearer(self.token) if fields is None else fields
        pairs = [*(given.items() if hasattr(given, "items") else given)]
        if body is None:
            return self.http.send(method, self.path(path), pairs)
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        return self.http.send(method, self.path(path), [*pairs, *JSON.items()], content)

    def stats(self, token: str | None = None) -> Response:
        """Call the cheapest endpoint that requires a token."""
        return self.call(
            "GET", "A/inbox/stats", fields=bearer(self.token if token is None else token)
        )

    def publish(self, *recipients: Attacker, **extra: Any) -> Response:
        """Publish an event in project a."""
        ids = [one.id for one in recipients]
        sent = {"recipients": ids, "project": "a", "type": "t", "payload": {"n": 1}, **extra}
        return self.call("POST", "/api/v1/events", sent)

    def with_claims(self, **changes: Any) -> str:
        """Return a validly signed token with changed claims. None removes a claim."""
        claims = {**forged_tokens.payload_of(self.token), **changes}
        return self.forged(claims={k: v for k, v in claims.items() if v is not None})

    def forged(
        self,
        *,
        header: dict[str, Any] | bytes | None = None,
        claims: dict[str, Any] | bytes | None = None,
        key: OKPKey | None = None,
    ) -> str:
        """Sign any header and claims with Ed25519, by default with the server's key."""
        made_by = key or self.target_server.own_key()[1]
        return forged_tokens.sign_token(
            forged_tokens.header_of(self.token) if header is None else header,
            forged_tokens.payload_of(self.token) if claims is None else claims,
            made_by,
        )

    def with_header(self, **changes: Any) -> str:
        """Return a validly signed token with a changed header. None removes a field."""
        header = {**forged_tokens.header_of(self.token), **changes}
        return self.forged(header={k: v for k, v in header.items() if v is not None})


def unknown_id(prefix: str) -> str:
    """Return an ID that does not exist."""
    return f"{prefix}_{new_id().hex()}"
