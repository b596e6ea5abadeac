"""A fake server that requires signed requests and checks them with the real server's verifier."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from datetime import UTC, datetime
from email.utils import formatdate
from typing import Any

import httpx2

from blueprints.api_common.problems import get_problem_type
from restante.auth.signatures.base import RawRequest
from restante.auth.signatures.jwk import VerifyingKey
from restante.auth.signatures.verify import verify
from restante.errors import RestanteError
from restante.models.auth import Algorithm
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
    """Issues keys, and counts requests by outcome in `seen`. `now` is its Unix time."""

    def __init__(self, now: float = 1_900_000_000.0) -> None:
        self.now = now
        self.keys: dict[str, VerifyingKey] = {}
        self.spent: set[tuple[str, str]] = set()
        self.seen: Counter[str] = Counter()
        self.signers: list[str] = []
        self.overloads = 0
        self.token_issued_at = now
        self.refuses_keys = False

    def transport(self) -> httpx2.MockTransport:
        return httpx2.MockTransport(self.answer)

    def answer(self, request: httpx2.Request) -> httpx2.Response:
        path = request.url.path
        if path == "/oauth/token":
            self.seen["token"] += 1
            self.token_issued_at = self.now
            number = self.seen["token"]
            return self._reply(200, access_token=f"t{number}", token_type="Bearer", expires_in=600)
        if path.endswith("/signing-keys"):
            return self._issue_key(request)
        slug = self._verify(request)
        self.seen[slug or "accepted"] += 1
        if slug is None and self.overloads:
            self.overloads -= 1
            return self._problem("overloaded", 503)
        if slug is not None:
            return self._problem(slug, 400 if slug.startswith("digest") else 401)
        return self._reply(200, **GENERIC_BODY)

    def _issue_key(self, request: httpx2.Request) -> httpx2.Response:
        self.seen["mint"] += 1
        is_newest = request.headers["authorization"] == f"Bearer t{self.seen['token']}"
        if not is_newest or self.now - self.token_issued_at > 60:
            return self._problem("token-too-old", 403)
        if self.refuses_keys:
            return self._problem("too-many-keys", 409)
        key_id, secret = f"key_{self.seen['mint']}", "s" * 43
        self.keys[key_id] = VerifyingKey.from_material(
            key_id, Algorithm.HMAC_SHA256, secret.encode()
        )
        return self._reply(
            201,
            key_id=key_id,
            algorithm="hmac-sha256",
            secret=secret,
            expires_at=_format_time(self.now + DAY),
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
        try:
            parameters = verify(
                message,
                now=self.now,
                find_key=self.keys.get,
                read_content=lambda: request.content,
            )
            use_nonce(self.spent, parameters)
        except RestanteError as error:
            return get_problem_type(type(error)).slug
        self.signers.append(parameters.keyid)
        return None

    def _problem(self, slug: str, status: int) -> httpx2.Response:
        return self._reply(status, "problem+json", type=f"/problems/{slug}", status=status)

    def _reply(self, status: int, kind: str = "json", /, **body: Any) -> httpx2.Response:
        headers = {
            "content-type": f"application/{kind}",
            "date": formatdate(self.now, usegmt=True),
        }
        return httpx2.Response(status, headers=headers, content=json.dumps(body).encode())


def _format_time(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
