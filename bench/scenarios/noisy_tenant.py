"""Set up the noisy tenant of the noisy_neighbor scenario, and build the requests of each flood."""

from __future__ import annotations

import base64
import hmac
from contextlib import closing
from dataclasses import replace
from typing import Any

import orjson
from sqlalchemy import update
from sqlalchemy.orm import Session

from bench.harness.clients import PROJECT, HTTPConnection
from bench.harness.noise import RawRequest
from bench.harness.servers import RestanteServer, create_bench_project
from restante.accounts.agents import create_agent
from restante.accounts.enrollment import EnrolledClient
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant
from restante.ids import Prefix, encode_id
from restante.models.accounts import Client

AGENT_SCOPES = tuple(
    f"agent:{PROJECT}:{action}" for action in ("read", "claim", "publish", "memory")
)
SERVICE_SCOPES = ("tenant:events:publish", "tenant:sources:write")
AGENTS = 1_000
SENDERS = 4
"""The number of agents that send each kind of request."""
MAX_BODY_BYTES = 8 * 1024 * 1024 - 1024
MAX_PAYLOAD_BYTES = 250 * 1024
SOURCE_SECRET = "the-secret-of-the-noisy-source"
ORDINARY_KINDS = ("small_publish", "small_claim", "small_read", "small_settle")
STRANGER_KINDS = (
    "forged_push",
    "slow_push",
    "wrong_secret",
    "wrong_token",
    "large_form",
    "sign_in_page",
    "docs_search",
    "api_reference",
    "health",
)
"""These need no credentials. All remaining kinds are the tenant's costly requests."""


class NoisyTenant:
    """A tenant with 1,000 agents, a source, and an inbox that fills the largest page."""

    def __init__(self, app: RestanteServer) -> None:
        self._port = app.port
        service, agents = app.database.run(_create_tenant)
        self._ids = [encode_id(Prefix.AGENT, agent.id) for agent in agents]
        self._service = _bearer(
            app.fetch_token(service.public_id, service.client_secret, SERVICE_SCOPES)
        )
        *self._senders, self._reader, self._poller = (
            _bearer(app.fetch_token(agent.public_id, agent.client_secret, AGENT_SCOPES))
            for agent in agents[: SENDERS + 2]
        )
        self._reader_id, self._poller_id, *self._others = self._ids[SENDERS:]
        source = {"name": "noise", "project": PROJECT, "recipients": self._others[:10]}
        source |= {"scheme": "github", "secret": SOURCE_SECRET}
        self._source_id = self._post("/api/v1/admin/sources", self._service, source)["source_id"]
        large = [_event([self._reader_id], _text(MAX_PAYLOAD_BYTES, n)) for n in range(20)]
        self._post("/api/v1/events", self._service, {"events": large})
        for _ in range(2):
            self._post("/api/v1/agents/me/inbox/claim", self._reader, {"lease_seconds": 3_600})

    def build_requests(self) -> dict[str, list[RawRequest]]:
        """Return the requests by kind. Those of one kind differ in their sender."""
        requests = [
            RawRequest.build(
                kind, target, headers if kind in STRANGER_KINDS else sender | headers, body
            )
            for kind, (target, headers, body) in self._describe_requests().items()
            for sender in self._senders
        ]
        kinds: dict[str, list[RawRequest]] = {}
        for request in requests:
            slow = request.kind.startswith("slow_")
            kinds.setdefault(request.kind, []).append(replace(request, slow=slow))
        return kinds

    def build_poll(self) -> RawRequest:
        """Return a long poll of the agent to which the `wake_polls` requests publish."""
        body = b'{"limit":1,"wait_seconds":30,"lease_seconds":3600}'
        return RawRequest.build(
            "held_poll", "POST /api/v1/agents/me/inbox/claim", self._poller, body
        )

    def _describe_requests(self) -> dict[str, tuple[str, dict[str, str], bytes]]:
        """Return the target, the extra headers and the body of each kind of request."""
        publish, me = "POST /api/v1/events", "/api/v1/agents/me"
        others, dense = self._others, {"a": _nested(MAX_PAYLOAD_BYTES)}
        keyed = [
            _event([agent], _text(8_000, n)) | {"ordering_key": f"k{n}", "correlation_id": f"c{n}"}
            for n, agent in enumerate(others)
        ]
        merge = {f"k{n}": n for n in range(MAX_PAYLOAD_BYTES // 16)}
        mcp_call = {
            "name": "publish",
            "arguments": {"to": others[:1], "type": "n", "payload": dense},
        }
        message = {"messageId": "m", "role": "ROLE_USER", "parts": [{"data": dense}]}
        delivery = orjson.dumps(dense)
        signature = hmac.new(SOURCE_SECRET.encode(), delivery, "sha256").hexdigest()
        github = {"X-Hub-Signature-256": f"sha256={signature}", "X-GitHub-Event": "push"}
        wrong_secret = base64.b64encode(f"{self._ids[-1]}:wrong".encode()).decode()
        form = {"Content-Type": "application/x-www-form-urlencoded"}
        unknown_lease = {"event_id": f"evt_{0:032}", "claim_generation": 1}
        tiny_values = orjson.Fragment(b"[%b0]" % (b"0," * (MAX_BODY_BYTES // 2)))
        requests: dict[str, tuple[str, dict[str, str], Any]] = {
            "keyed_batch": (publish, {}, {"events": keyed}),
            "dense_batch": (publish, {}, {"events": [_event(others[:1], dense)] * 32}),
            "fan_out": (publish, {}, _event(others, _text(32_000, 0))),
            "small_publish": (publish, {}, _event(others[:1], {})),
            "small_claim": (f"POST {me}/inbox/claim", {}, {"limit": 1}),
            "small_read": (f"GET {me}/inbox", {}, b""),
            "small_settle": (f"POST {me}/inbox/settle", {}, {"ack": [unknown_lease]}),
            "wake_polls": (publish, {}, _event([self._poller_id], {})),
            "nested_arrays": (f"POST {me}/inbox/claim", {}, {"ack": _nested(MAX_BODY_BYTES)}),
            "nested_payload": (publish, {}, _event(others[:1], {"a": _nested(MAX_BODY_BYTES)})),
            "tiny_values": (f"POST {me}/inbox/settle", {}, {"ack": tiny_values}),
            "invalid_items": (
                publish,
                {},
                {"events": [dict.fromkeys(list(merge)[:45], 0)] * 1_000},
            ),
            "too_large": (f"PUT {me}/memory/{PROJECT}/k", {}, {"value": tiny_values}),
            "memory_merge": (f"PATCH {me}/memory/{PROJECT}/k", {}, {"merge": merge}),
            "claims_page": (f"GET {me}/inbox/claims", self._reader, b""),
            "inbox_page": (f"GET {me}/inbox?limit=100", self._reader, b""),
            "slow_upload": (publish, {}, {"events": keyed}),
            "mcp": ("POST /mcp", {}, _rpc("tools/call", mcp_call)),
            "a2a": (
                f"POST /a2a/{others[0]}",
                {"A2A-Version": "1.0"},
                _rpc(
                    "SendMessage",
                    {"message": message, "configuration": {"returnImmediately": True}},
                ),
            ),
            "source": (
                f"POST /in/{self._source_id}",
                github | {"X-GitHub-Delivery": "1"},
                delivery,
            ),
            "forged_push": (f"POST /in/{self._source_id}", github, bytes(25 * 1024 * 1024)),
            "wrong_secret": (
                "POST /oauth/token",
                form | {"Authorization": f"Basic {wrong_secret}"},
                b"grant_type=client_credentials",
            ),
            "wrong_token": (f"GET {me}/inbox", _bearer("a.b.c"), b""),
            "slow_push": (f"POST /in/{self._source_id}", github, bytes(MAX_PAYLOAD_BYTES)),
            "large_form": ("POST /oauth/token", form, b"a=%41&" * 2_500),
            "sign_in_page": ("GET /sign-in", {"Host": f"127.0.0.1:{self._port}"}, b""),
            "docs_search": ("GET /docs/search?q=the+event+agent", {}, b""),
            "api_reference": ("GET /api/docs", {}, b""),
            "health": ("GET /health/ready", {}, b""),
        }
        return {
            kind: (target, headers, body if isinstance(body, bytes) else orjson.dumps(body))
            for kind, (target, headers, body) in requests.items()
        }

    def _post(self, path: str, headers: dict[str, str], body: dict[str, Any]) -> Any:
        headers = {**headers, "Content-Type": "application/json"}
        with closing(HTTPConnection(self._port)) as connection:
            return orjson.loads(connection.fetch("POST", path, orjson.dumps(body), headers))


def _create_tenant(session: Session) -> tuple[EnrolledClient, list[EnrolledClient]]:
    tenant_id = create_tenant(session, "noisy", require_signatures=False).id
    create_bench_project(session, tenant_id)
    service = create_service(session, tenant_id, name="noise", scopes=list(SERVICE_SCOPES))
    agents = [
        create_agent(session, tenant_id, name=f"agent-{n}", grants=AGENT_SCOPES)
        for n in range(AGENTS)
    ]
    session.execute(
        update(Client).where(Client.principal_id == agents[SENDERS + 2].id).values(a2a=True)
    )
    return service, agents


def _bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


def _event(recipients: list[str], payload: Any) -> dict[str, Any]:
    return {"recipients": recipients, "project": PROJECT, "type": "noise", "payload": payload}


def _rpc(method: str, params: dict[str, Any]) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


def _text(size: int, number: int) -> dict[str, Any]:
    return {"number": number, "text": "x" * size}


def _nested(size: int) -> orjson.Fragment:
    """Return about `size` bytes of nested arrays, the JSON that costs the most to parse."""
    item = b"[" * 30 + b"]" * 30
    return orjson.Fragment(b"[%b]" % b",".join([item] * (size // (len(item) + 1))))
