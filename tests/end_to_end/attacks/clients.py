"""Clients with registered keys, and their client assertions (RFC 7523)."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from restante.auth.credentials import add_client_key
from restante.auth.oauth.assertions import ASSERTION_TYPE
from restante.ids import new_id
from tests.blueprints.oauth.forged_tokens import encode
from tests.end_to_end.attacks.http_client import AttackClient, AttackResponse
from tests.end_to_end.attacks.target_server import Attacker
from tests.support.signer import public_jwk, signature_of


def algorithm(key: Any) -> str:
    kinds = {ed25519.Ed25519PrivateKey: "EdDSA", ec.EllipticCurvePrivateKey: "ES256"}
    return next((name for kind, name in kinds.items() if isinstance(key, kind)), "PS512")


@dataclass(frozen=True)
class KeyClient:
    """A client that authenticates with private_key_jwt."""

    who: Attacker
    key: Any

    @property
    def token_endpoint(self) -> str:
        return f"{self.who.target_server.issuer}/oauth/token"

    def assertion(self, *, header: dict[str, Any] | None = None, **claims: Any) -> str:
        """Return a valid assertion with the given overrides. None removes a claim."""
        now = self.who.target_server.now()
        all_claims: dict[str, Any] = {
            "iss": self.who.id,
            "sub": self.who.id,
            "aud": self.token_endpoint,
            "jti": new_id().hex(),
            "iat": now,
            "exp": now + 60,
        } | {name: value(now) if callable(value) else value for name, value in claims.items()}
        head = {"alg": algorithm(self.key), "typ": "JWT", **(header or {})}
        return self.made(
            head, {name: value for name, value in all_claims.items() if value is not None}
        )

    def made(self, header: dict[str, Any], claims: dict[str, Any]) -> str:
        parts = [json.dumps(part).encode() for part in (header, claims)]
        message = ".".join(map(encode, parts))
        return f"{message}.{encode(signature_of(self.key, message.encode()))}"

    def request_token(self, assertion: str | None = None, **form: str) -> AttackResponse:
        """Request a token with an assertion."""
        return present(self.who.client, assertion or self.assertion(), **form)


def present(http: AttackClient, assertion: str, **form: str) -> AttackResponse:
    defaults = {
        "grant_type": "client_credentials",
        "client_assertion_type": ASSERTION_TYPE,
        "client_assertion": assertion,
        **form,
    }
    return http.form("/oauth/token", **defaults)


def register_key(who: Attacker, key: Any = None) -> KeyClient:
    """Register a new key for the client."""
    own = key or ed25519.Ed25519PrivateKey.generate()
    who.target_server.run(lambda s: add_client_key(s, who.raw, public_jwk(own)))
    return KeyClient(who, own)
