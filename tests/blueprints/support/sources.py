"""Create sources, and send them deliveries that are signed as each provider signs them."""

from __future__ import annotations

import hmac
import json
import uuid
from base64 import b64encode
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from slack_sdk.signature import SignatureVerifier
from standardwebhooks import Webhook
from stripe import WebhookSignature
from werkzeug.test import TestResponse

from restante.storage.clock import database_now
from tests.support.world import Caller, World

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
OTHER_SECRET = "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD"
SCHEMES = ("github", "stripe", "slack", "standard_webhooks")
ADMIN_SCOPES = ["tenant:sources:write", "tenant:events:publish", "tenant:sources:read"]
SIGNATURE_HEADERS = {
    "github": "X-Hub-Signature-256",
    "stripe": "Stripe-Signature",
    "slack": "X-Slack-Signature",
    "standard_webhooks": "webhook-signature",
}


def build_body(number: int = 1, **members: Any) -> bytes:
    """Return a body that has the type `push` and an id under every scheme."""
    ids = {"id": f"evt_{number}", "event_id": f"Ev{number}"}
    return json.dumps({**ids, "type": "push", "event": {"type": "push"}, **members}).encode()


def sign(scheme: str, body: bytes, secret: str, at: int, message_id: str) -> dict[str, str]:
    """Return the provider's headers. GitHub's own library needs Node, so slow tests use that."""
    if scheme == "github":
        return {
            "X-Hub-Signature-256": "sha256=" + hmac.digest(secret.encode(), body, "sha256").hex(),
            "X-GitHub-Event": "push",
            "X-GitHub-Delivery": str(uuid.uuid4()),
        }
    if scheme == "stripe":
        header = WebhookSignature.generate_signature_header(
            payload=body.decode(), secret=secret, timestamp=at
        )
        return {"Stripe-Signature": header}
    if scheme == "slack":
        signature = SignatureVerifier(secret).generate_signature(timestamp=str(at), body=body)
        return {"X-Slack-Signature": signature or "", "X-Slack-Request-Timestamp": str(at)}
    signature = Webhook(secret).sign(message_id, datetime.fromtimestamp(at, UTC), body.decode())
    return {"webhook-id": message_id, "webhook-timestamp": str(at), "webhook-signature": signature}


@dataclass
class SourceSender:
    """A provider that delivers to one source, and the service that manages the source."""

    world: World
    admin: Caller
    source_id: str
    scheme: str

    def sign(
        self, body: bytes, *, secret: str = SECRET, age: int = 0, message_id: str | None = None
    ) -> dict[str, str]:
        """Sign `age` seconds before the server's time. The default id is derived from the body."""
        now = self.world.state.database.run(database_now).replace(tzinfo=UTC)
        message_id = f"msg_{hash(body)}" if message_id is None else message_id
        return sign(self.scheme, body, secret, int(now.timestamp()) - age, message_id)

    def post(self, body: bytes, headers: dict[str, str]) -> TestResponse:
        headers = {"Content-Type": "application/json", **headers}
        return self.world.app.test_client().post(
            f"/in/{self.source_id}", data=body, headers=headers
        )

    def send(
        self, body: bytes, headers: dict[str, str] | None = None, **given: Any
    ) -> TestResponse:
        """Sign and post a body. `headers` replace the provider's."""
        return self.post(body, self.sign(body, **given) | (headers or {}))

    def deliver(self, body: bytes, headers: dict[str, str] | None = None, **given: Any) -> str:
        """Send a body, assert 200 and return the outcome."""
        response = self.send(body, headers, **given)
        assert response.status_code == 200, response.text
        return str(response.json["outcome"])

    def call(self, method: str, **changes: Any) -> TestResponse:
        """Call the source's admin endpoint."""
        return self.admin.call(method, f"admin/sources/{self.source_id}", json=changes or None)

    def update(self, **changes: Any) -> dict[str, Any]:
        response = self.call("PATCH", **changes)
        assert response.status_code == 200, response.text
        return dict(response.json)

    def counts(self) -> dict[str, int]:
        """Return the counts that are not zero."""
        deliveries = self.call("GET").json["deliveries"]
        return {outcome: one["count"] for outcome, one in deliveries.items() if one["count"]}


def build_source(**fields: Any) -> dict[str, Any]:
    """Return a valid request to create a source for the agent alice."""
    defaults = {"project": "main", "recipients": ["alice"], "scheme": "github", "secret": SECRET}
    return {"name": "hooks", **defaults, **fields}


def create_sender(world: World, scheme: str = "github", **fields: Any) -> SourceSender:
    """Create a source in the tenant acme."""
    admin = world.service("acme", f"admin-{uuid.uuid4().hex}", ADMIN_SCOPES)
    created = admin.post("admin/sources", build_source(scheme=scheme, **fields))
    assert created.status_code == 201, created.text
    return SourceSender(world, admin, created.json["source_id"], scheme)


def post_delivery(
    sender: SourceSender, content: object, headers: dict[str, str], secret: str = SECRET
) -> object:
    """Fill in the headers' placeholders, and return the outcome or the error's status."""
    body = json.dumps(content).encode()
    digest = hmac.digest(secret.encode(), body, "sha256")
    values = {"hex": digest.hex(), "HEX": digest.hex().upper(), "token": secret}
    values |= {"base64": b64encode(digest).decode()}
    values |= {"basic": b64encode(f"user:{secret}".encode()).decode()}
    filled = {name: text.format(**values) for name, text in headers.items()}
    response = sender.post(body, filled or sender.sign(body, secret=secret))
    return response.json.get("outcome", response.status_code)
