"""A fake server that requires signed requests and checks them with the real server's verifier."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from typing import Any

import httpx2

from blueprints.api_common.problems import get_problem_type
from restante.auth.signatures.base import RawRequest
from restante.auth.signatures.jwk import Algorithm, VerifyingKey
from restante.auth.signatures.verify import verify
from restante.errors import RestanteError
from restante.tokens import encode_base64url
from tests.support.nonces import use_nonce

AGENT = "agt_" + "1" * 32
ORIGIN = "http://localhost:8000"
DAY = 86_400
COUNTS = ("pending", "claimable", "scheduled", "claimed", "quarantined", "oldest_cursor", "streams")
GENERIC_BODY: dict[str, Any] = {
    **dict.fromkeys(COUNTS, 0),
    "head": 7,
    "epoch": "e",
    "oldest_pending_age_seconds": None,
    "last_seen_at": None,
    "events": [],
    "claim_id": "c",
    "next_poll_ms": 1000,
    "next_page_token": None,
}
"""A body that is valid for every endpoint that the tests call."""


class FakeSigningServer:
    """Issues tokens with keys, and counts requests by outcome in `seen`. `now` is its Unix time."""

    def __init__(self, now: float = 1_900_000_000.0) -> None:
        self.now = now
        self.keys: dict[str, VerifyingKey] = {}
        self.spent: set[tuple[str, str]] = set()
        self.seen: Counter[str] = Counter()
        self.signers: list[str] = []
        self.overloads = 0
        self.requires_signatures = True

    def transport(self) -> httpx2.MockTransport:
        return httpx2.MockTransport(self.answer)

    def answer(self, request: httpx2.Request) -> httpx2.Response:
        if request.url.path == "/oauth/token":
            return self._issue_token()
        is_required = self.requires_signatures and request.method != "GET"
        slug = self._verify(request) if is_required or "signature" in request.headers else None
        self.seen[slug or "accepted"] += 1
        if slug is None and self.overloads:
            self.overloads -= 1
            return self._problem("overloaded", 503)
        if slug is not None:
            return self._problem(slug, 400 if slug.startswith("digest") else 401)
        return self._reply(200, **GENERIC_BODY)

    def _issue_token(self) -> httpx2.Response:
        self.seen["token"] += 1
        number, claims = self.seen["token"], encode_base64url(json.dumps({"iss": ORIGIN}).encode())
        token, key_id, secret = f"e.{claims}.{number}", f"key_{number}", f"rstk_{number}"
        key = VerifyingKey.from_material(key_id, Algorithm.HMAC_SHA256, secret.encode())
        self.keys[f"Bearer {token}"] = key
        return self._reply(
            200,
            access_token=token,
            token_type="Bearer",
            expires_in=600,
            signing_key_id=key_id,
            signing_key=secret,
        )

    def _verify(self, request: httpx2.Request) -> str | None:
        fields: defaultdict[str, list[str]] = defaultdict(list)
        for name, value in request.headers.multi_items():
            fields[name.lower()].append(value)
        message = RawRequest(
            method=request.method,
            target=request.url.raw_path.decode(),
            host=request.headers["host"],
            origin=ORIGIN,
            headers=fields,
        )
        key = self.keys[request.headers["authorization"]]
        try:
            parameters = verify(
                message,
                now=self.now,
                find_key={key.key_id: key}.get,
                read_content=lambda: request.content,
            )
            use_nonce(self.spent, parameters)
        except RestanteError as error:
            return get_problem_type(type(error)).slug
        self.signers.append(parameters.keyid)
        return None

    def _problem(self, slug: str, status: int) -> httpx2.Response:
        is_time_error = slug in ("signature-expired", "signature-not-yet-valid")
        members = {"server_time": int(self.now)} if is_time_error else {}
        return self._reply(
            status, "problem+json", type=f"/problems/{slug}", status=status, **members
        )

    def _reply(self, status: int, kind: str = "json", /, **body: Any) -> httpx2.Response:
        headers = {
            "content-type": f"application/{kind}",
        }
        return httpx2.Response(status, headers=headers, content=json.dumps(body).encode())
