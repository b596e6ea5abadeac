"""Builders for the most frequent requests, independent of the transport."""

from __future__ import annotations

import base64
import json
import secrets
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlencode

from sqlalchemy.orm import Session

from restante.accounts.agents import create_agent
from restante.accounts.enrollment import EnrolledClient
from restante.accounts.projects import create_project
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant
from restante.ids import Prefix, encode_id
from tests.support.signer import Signer

SLUG = "hot"
GRANTS = tuple(f"agent:{SLUG}:{verb}" for verb in ("read", "claim", "publish", "memory"))
PAYLOAD = {"type": "note", "text": "x" * 270}
PAGE = 10
KEYS = 50
"""The number of memory keys per agent."""
LEASE_SECONDS = 600
"""Long enough that no lease expires during a measurement."""
ONE = {"limit": 1, "lease_seconds": LEASE_SECONDS}


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    body: bytes = b""
    headers: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Answer:
    status: int
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


Carry = Callable[[Request], Answer]


@dataclass(frozen=True)
class Accounts:
    """The (id, secret) pairs of an agent, its peer and a producer."""

    agent: tuple[str, str]
    peer: tuple[str, str]
    producer: tuple[str, str]


def create_accounts(session: Session, count: int) -> list[Accounts]:
    """Create a tenant with optional signatures, `count` agent pairs and a producer."""
    tenant_id = create_tenant(session, f"hot-{secrets.token_hex(4)}", require_signatures=False).id
    create_project(session, tenant_id, SLUG)
    created = create_service(
        session, tenant_id, name="producer", scopes=["tenant:events:publish", "tenant:memory:write"]
    )
    producer = encode_id(Prefix.SERVICE, created.id), created.client_secret

    def agent(name: str) -> tuple[str, str]:
        one: EnrolledClient = create_agent(session, tenant_id, name=name, grants=GRANTS)
        return encode_id(Prefix.AGENT, one.id), one.client_secret

    return [Accounts(agent(f"agent-{n}"), agent(f"peer-{n}"), producer) for n in range(count)]


class RequestBuilder:
    """Builds and sends requests as an agent or its producer. Signatures cover `authority`."""

    def __init__(self, carry: Carry, who: Accounts, *, authority: str) -> None:
        self._carry, self._who = carry, who
        self.agent_id, self.peer_id = who.agent[0], who.peer[0]
        self._tokens = {
            who.agent: self._token(who.agent, " ".join(GRANTS)),
            who.producer: self._token(who.producer, ""),
        }
        minted = self.done(self.as_agent("POST", "A/signing-keys", {})).json
        self.signer = Signer(minted["key_id"], minted["secret"], authority)

    def done(self, request: Request) -> Answer:
        """Send a request that must succeed."""
        answer = self._carry(request)
        if answer.status not in (200, 201):
            raise RuntimeError(f"{request.method} {request.path}: {answer.status} {answer.body!r}")
        return answer

    def as_agent(self, method: str, path: str, body: Any = None, **headers: str) -> Request:
        """Build a request as the agent. `A/` expands to the agent's own path."""
        return self._request(self._who.agent, method, path, body, headers)

    def as_producer(self, method: str, path: str, body: Any = None, **headers: str) -> Request:
        """Build a request as the producer."""
        return self._request(self._who.producer, method, path, body, headers)

    def signed(self, method: str, path: str, body: Any) -> Request:
        """Build a signed request as the agent."""
        plain = self.as_agent(method, path, body)
        fields = self.signer.fields(method, plain.path, plain.body)
        headers = {**plain.headers, **fields, "Host": self.signer.authority}
        return Request(method, plain.path, plain.body, headers)

    def token_request(self, who: tuple[str, str] | None = None, scope: str = "") -> Request:
        """Build a client credentials request."""
        one = who or self._who.agent
        basic = base64.b64encode(":".join(one).encode()).decode()
        form = {"grant_type": "client_credentials", **({"scope": scope} if scope else {})}
        headers = {
            "Authorization": f"Basic {basic}",
            "Content-Type": "application/x-www-form-urlencoded",
        }
        return Request("POST", "/oauth/token", urlencode(form).encode(), headers)

    def _token(self, who: tuple[str, str], scope: str) -> str:
        token: str = self.done(self.token_request(who, scope)).json["access_token"]
        return token

    def _request(
        self, who: tuple[str, str], method: str, path: str, body: Any, headers: Mapping[str, str]
    ) -> Request:
        if path.startswith("A/"):
            path = f"agents/{self.agent_id}/{path[2:]}"
        content = b"" if body is None else json.dumps(body).encode()
        typed = {} if body is None else {"Content-Type": "application/json"}
        token = {"Authorization": f"Bearer {self._tokens[who]}"}
        return Request(method, f"/api/v1/{path}", content, {**token, **typed, **headers})

    def publication(self, *recipients: str) -> dict[str, Any]:
        return {"recipients": list(recipients), "project": SLUG, "payload": PAYLOAD}

    def publish(self, count: int = 1) -> None:
        """Publish `count` events to the agent."""
        events = [self.publication(self.agent_id)] * count
        if events:
            self.done(self.as_producer("POST", "events", {"events": events}))

    def claim(self) -> list[dict[str, Any]]:
        """Claim up to 100 events and return the fields needed to settle them."""
        everything = {**ONE, "limit": 100}
        events = self.done(self.as_agent("POST", "A/inbox/claim", everything)).json["events"]
        return [{name: e[name] for name in ("event_id", "claim_generation")} for e in events]


def publish(builder: RequestBuilder) -> Request:
    return builder.as_producer("POST", "events", builder.publication(builder.agent_id))


def publish_with_key(builder: RequestBuilder) -> Request:
    key = {"Idempotency-Key": secrets.token_hex(16)}
    return builder.as_producer("POST", "events", builder.publication(builder.agent_id), **key)


def claim(builder: RequestBuilder) -> Request:
    builder.publish()
    return builder.as_agent("POST", "A/inbox/claim", ONE)


def empty_claim(builder: RequestBuilder) -> Request:
    builder.claim()
    return builder.as_agent("POST", "A/inbox/claim", ONE)


def settle(builder: RequestBuilder) -> Request:
    builder.publish()
    return builder.as_agent("POST", "A/inbox/settle", {"ack": builder.claim()})


def settle_and_claim(builder: RequestBuilder) -> Request:
    builder.publish()
    held = builder.claim()
    builder.publish()
    return builder.as_agent("POST", "A/inbox/claim", {**ONE, "ack": held})


def ack(builder: RequestBuilder) -> Request:
    builder.publish()
    held = builder.claim()[-1]
    fence = {"claim_generation": held["claim_generation"]}
    return builder.as_agent("POST", f"A/inbox/{held['event_id']}/ack", fence)


def turn(builder: RequestBuilder) -> Request:
    """Build a turn with an ack, a memory write and a publish."""
    builder.publish()
    body = {
        "ack": builder.claim()[-1:],
        "memory": [{"project": SLUG, "key": "last", "value": PAYLOAD}],
        "publish": [builder.publication(builder.peer_id)],
    }
    return builder.as_agent(
        "POST", "A/inbox/turn", body, **{"Idempotency-Key": secrets.token_hex(8)}
    )


def read(builder: RequestBuilder) -> Request:
    """A full page."""
    page = builder.as_agent("GET", f"A/inbox?limit={PAGE}")
    builder.publish(max(0, PAGE - len(builder.done(page).json["events"])))
    return page


def state(builder: RequestBuilder) -> Request:
    """Build a state request, filling the agent's memory first."""
    known = builder.done(builder.as_agent("GET", "A/memory")).json["entries"]
    for number in range(0 if known else KEYS):
        value = {"value": {"text": "x" * 100}}
        builder.done(builder.as_agent("PUT", f"A/memory/{SLUG}/key-{number}", value))
    return builder.as_agent("GET", "A/state")


def token(builder: RequestBuilder) -> Request:
    return builder.token_request()


def subscribe(builder: RequestBuilder) -> Request:
    return builder.as_agent("GET", "A/subscribe")


def signed_claim(builder: RequestBuilder) -> Request:
    builder.publish()
    return builder.signed("POST", "A/inbox/claim", ONE)


Prepare = Callable[[RequestBuilder], Request]
"""Creates the data that a request needs and returns the request."""
