"""The server under attack, and helpers that create tenants and clients in it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC
from functools import cached_property
from typing import Any, TypeVar

from flask import Flask
from joserfc.jwk import OKPKey
from sqlalchemy import select

from restante.accounts.enrollment import EnrolledClient
from restante.auth.server_keys import TokenKeys
from restante.models.audit import AuditEntry
from restante.storage.clock import database_now
from restante.storage.transaction import Database
from tests.blueprints.oauth import forged_tokens
from tests.end_to_end.attacks.http_client import AttackClient, AttackResponse
from tests.support.factories import EnrolledTenant, enroll_tenant
from tests.support.http_client import bearer
from tests.support.serving import SECRET_KEY
from tests.support.waiting import wait_until
from tests.support.world import Caller, verbs

T = TypeVar("T")
SCOPES = ("agent:a:read", "agent:a:claim", "agent:a:publish")
ON_EVERY_WORKER = 12
"""So many requests most likely reach each worker."""


@dataclass
class TargetServer:
    """An application or a real server, with direct access to its database and token signing key."""

    issuer: str
    database: Database
    app: Flask | None = None

    def connect(self) -> AttackClient:
        """Return a client with a new source address."""
        return AttackClient(self.issuer, self.app)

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
        return self.run(lambda s: self.token_keys.keys.get_active_key(s, database_now(s)))

    def tenant(self, *projects: str, require_signatures: bool = False) -> TargetTenant:
        """Create a tenant with the given projects (default: `a` and `b`)."""
        slugs = projects or ("a", "b")
        return TargetTenant(
            self, enroll_tenant(self.database, *slugs, require_signatures=require_signatures)
        )

    def audited(self, action: str, target: str | None = None) -> list[Any]:
        """Return the audit entries of an action, oldest first."""
        wanted = select(AuditEntry.__table__).where(AuditEntry.action == action)
        if target is not None:
            wanted = wanted.where(AuditEntry.target == target)
        return self.run(lambda s: list(s.execute(wanted.order_by(AuditEntry.at)).all()))


@dataclass
class TargetTenant:
    """A tenant whose clients are attackers. They have no token until they sign in."""

    target_server: TargetServer
    enrolled: EnrolledTenant

    @property
    def id(self) -> bytes:
        return self.enrolled.id

    def agent(self, *grants: str, name: str = "") -> Attacker:
        """Create an agent with the given grants (default: read and claim in project a)."""
        return self._connect(self.enrolled.agent(*grants or verbs("a", "read", "claim"), name=name))

    def service(self, *scopes: str) -> Attacker:
        return self._connect(self.enrolled.service(*scopes))

    def _connect(self, created: EnrolledClient) -> Attacker:
        client = self.target_server.connect()
        return Attacker(
            client, created.public_id, created.client_secret, tenant=self, raw=created.id
        )


@dataclass(kw_only=True)
class Attacker(Caller):
    """A caller that has an `AttackClient` and can forge tokens. `raw` is its ID in the database."""

    tenant: TargetTenant
    raw: bytes

    @property
    def target_server(self) -> TargetServer:
        return self.tenant.target_server

    def stats(self, token: str | None = None) -> AttackResponse:
        """Call the cheapest endpoint that requires a token."""
        return self.get("A/inbox/stats", headers=bearer(self.token if token is None else token))

    def try_publish(self, *recipients: Attacker, **extra: Any) -> AttackResponse:
        """Publish an event in project a, and return the response."""
        ids = [one.id for one in recipients]
        sent = {"recipients": ids, "project": "a", "type": "t", "payload": {"n": 1}, **extra}
        return self.post("/api/v1/events", sent)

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


def assert_rejected(who: Attacker, *tokens: str) -> None:
    for token in tokens:
        assert who.stats(token).is_invalid_token, token[-80:]


def wait_until_rejected(who: Attacker, *tokens: str) -> None:
    """Wait until every worker rejects the tokens (default: the attacker's own)."""
    repeated = (tokens or (who.token,)) * ON_EVERY_WORKER
    wait_until(
        lambda: all(who.stats(token).is_invalid_token for token in repeated),
        "every worker to reject the tokens",
    )
