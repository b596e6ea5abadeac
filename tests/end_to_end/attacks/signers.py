"""Agents that sign requests, and can send a request that differs from the signed one."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from tests.end_to_end.attacks.http_client import Response, bearer
from tests.end_to_end.attacks.target_server import JSON, Attacker
from tests.support.signer import Signer

SCOPES = ("agent:a:read", "agent:a:claim", "agent:a:publish")


@dataclass(frozen=True)
class Signing:
    """An agent with a key."""

    who: Attacker
    signer: Signer

    def fields(self, method: str, path: str, body: bytes = b"", **how: Any) -> dict[str, str]:
        """Return the headers of a signed request."""
        signed = self.signer.fields(method, self.who.path(path), body, **how)
        return {**bearer(self.who.token), **(JSON if body else {}), **signed}

    def call(self, method: str, path: str, body: bytes = b"", **how: Any) -> Response:
        fields = self.fields(method, path, body, **how)
        return self.send(method, path, body, fields)

    def send(self, method: str, path: str, body: bytes, fields: Any) -> Response:
        """Send a request with the given headers, which may belong to another request."""
        content = body if body or method == "POST" else None
        return self.who.http.send(method, self.who.path(path), fields, content)


def create_shared_secret(who: Attacker) -> Signing:
    """Return a signing agent with a server-generated shared secret."""
    response = who.call("POST", "A/signing-keys")
    assert response.status == 201, response.body
    return signing(who, response.json["key_id"], response.json["secret"])


def registered(who: Attacker, jwk: dict[str, str], key: Any) -> Signing:
    """Return a signing agent with its own key."""
    response = who.call("POST", "A/signing-keys", {"public_jwk": jwk})
    assert response.status == 201, response.body
    return signing(who, response.json["key_id"], key)


def signing(who: Attacker, key_id: str, key: Any) -> Signing:
    return Signing(who, Signer(key_id, key, who.target_server.issuer.removeprefix("http://")))
