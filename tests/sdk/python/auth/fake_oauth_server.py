"""A fake OAuth server (RFC 8414, 8628 and 9700), and a stored login that uses it."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import parse_qs

import httpx2

from restante_agent import Client
from restante_agent._internal.http import Request, Response
from restante_agent.auth.encryption import Keychain, KeychainError
from restante_agent.auth.login import DeviceCodes, NewLogin, log_in, log_out
from restante_agent.auth.store import SavedLogin, StoredTokens
from restante_agent.protocol.transport import Transport
from restante_agent.resources.base import Call
from tests.sdk.python.fake_responses import AGENT, BASE
from tests.support.clock import FakeClock

DEVICE = "urn:ietf:params:oauth:grant-type:device_code"
LIFE_SECONDS = 600


@dataclass
class FakeOAuthServer:
    """An OAuth server behind a mock transport. `decision` is the member's, or None while pending.

    Each of `next_faults` replaces one response of the token endpoint, after the request took effect.
    """

    now: Callable[[], float]
    decision: str | None = None
    interval: float = 5
    subject: str = AGENT
    next_faults: list[Callable[[httpx2.Request], httpx2.Response]] = field(default_factory=list)
    metadata: dict[str, object] = field(default_factory=dict)
    requests: list[dict[str, str]] = field(default_factory=list)
    polled_at: list[float] = field(default_factory=list)
    revoked: list[str] = field(default_factory=list)
    used: dict[str, tuple[str, str]] = field(default_factory=dict)
    valid: set[str] = field(default_factory=set)
    issued: int = 0

    def transport(self) -> httpx2.MockTransport:
        return httpx2.MockTransport(self.answer)

    def answer(self, request: httpx2.Request) -> httpx2.Response:
        form = {k: v[0] for k, v in parse_qs(request.content.decode()).items()}
        path = request.url.path
        if path == "/.well-known/oauth-authorization-server":
            return _reply(200, **self.get_metadata())
        if path == "/oauth/device_authorization":
            self.requests.append(form)
            return _reply(
                200,
                device_code="rstd_device",
                user_code="BCDFG-HJKLM",
                verification_uri=f"{BASE}/device",
                verification_uri_complete=f"{BASE}/device?user_code=BCDFG-HJKLM",
                expires_in=600,
                interval=self.interval,
            )
        if path == "/oauth/revoke":
            self.revoked.append(form["token"])
            return httpx2.Response(200)
        if path == "/oauth/token":
            self.requests.append(form)
            result = self._token(form)
            return self.next_faults.pop(0)(request) if self.next_faults else result
        assert request.headers["authorization"].startswith("Bearer ")
        return _reply(200, authorization=request.headers["authorization"])

    def get_metadata(self) -> dict[str, object]:
        return {
            "issuer": BASE,
            "token_endpoint": f"{BASE}/oauth/token",
            "device_authorization_endpoint": f"{BASE}/oauth/device_authorization",
            "revocation_endpoint": f"{BASE}/oauth/revoke",
            **self.metadata,
        }

    def new_refresh_token(self) -> str:
        self.issued += 1
        token = f"rstr_{self.issued}"
        self.valid.add(token)
        return token

    def _token(self, form: dict[str, str]) -> httpx2.Response:
        if form["grant_type"] == DEVICE:
            return self._poll(form)
        assert form["grant_type"] == "refresh_token"
        presented = form["refresh_token"]
        if presented in self.valid:
            self.valid.remove(presented)
            successor = self.new_refresh_token()
            self.used[presented] = (successor, form["retry_key"])
            return self._issue(successor)
        successor, retry_key = self.used.get(presented, ("", ""))
        if successor in self.valid and retry_key == form["retry_key"]:
            return self._issue(successor)
        self.valid.clear()
        return _reply(400, error="invalid_grant")

    def _poll(self, form: dict[str, str]) -> httpx2.Response:
        assert form["device_code"] == "rstd_device"
        early = bool(self.polled_at) and self.now() - self.polled_at[-1] < self.interval
        self.polled_at.append(self.now())
        if early:
            self.interval += 5
            return _reply(400, error="slow_down")
        if self.decision == "approve":
            return self._issue(self.new_refresh_token())
        return _reply(400, error=self.decision or "authorization_pending")

    def _issue(self, refresh_token: str) -> httpx2.Response:
        claims = base64.urlsafe_b64encode(json.dumps({"sub": self.subject}).encode()).decode()
        return _reply(
            200,
            access_token=f"e.{claims.rstrip('=')}.{refresh_token}-{len(self.requests)}",
            token_type="Bearer",
            signing_key_id=f"key_{len(self.requests)}",
            signing_key=f"rstk_{len(self.requests)}",
            expires_in=LIFE_SECONDS,
            refresh_token=refresh_token,
            scope="agent:demo:read",
        )


def reset_connection(request: httpx2.Request) -> httpx2.Response:
    """Lose the response."""
    raise httpx2.ReadError("reset", request=request)


def oauth_error(
    status: int, error: str, **headers: str
) -> Callable[[httpx2.Request], httpx2.Response]:
    return lambda _: _reply(status, error=error, headers=headers)


def _reply(
    status: int, *, headers: dict[str, str] | None = None, **fields: object
) -> httpx2.Response:
    return httpx2.Response(status, json=fields, headers=headers)


def no_keychain() -> Keychain:
    raise KeychainError("there is no keychain in this test")


def bearer(answer: Response) -> str:
    return str(json.loads(answer.content)["authorization"]).removeprefix("Bearer ")


ECHO_TOKEN = Call(Request(method="GET", path="/echo"), bearer)


class SharedLogin:
    """One stored login and the clients that share it, each with its own store object."""

    def __init__(self, clock: FakeClock, directory: Path) -> None:
        self.clock, self.directory = clock, directory
        self.server = FakeOAuthServer(clock.monotonic)
        self.log_in()

    def log_in(self) -> None:
        self.open_store().begin(StoredTokens(self.server.new_refresh_token(), AGENT))

    def open_store(self) -> SavedLogin:
        return SavedLogin(BASE, AGENT, base=self.directory, environ={}, keychain=no_keychain)

    @property
    def tokens(self) -> StoredTokens:
        stored = self.open_store().read()
        assert stored
        return stored

    def options(self, **overrides: Any) -> dict[str, Any]:
        clocks = {"_monotonic": self.clock.monotonic, "_wall": self.clock.monotonic}
        return {"_login": self.open_store(), "_random": Random(7), **clocks, **overrides}

    def client(self, **overrides: Any) -> Client:
        settings = {
            "_sleep": self.clock.sleep,
            "http_client": httpx2.Client(transport=self.server.transport()),
            **overrides,
        }
        return Client(BASE, **self.options(**settings))

    @property
    def refreshes(self) -> int:
        return len(self.server.requests)


class Device:
    def __init__(self, clock: FakeClock, directory: Path) -> None:
        self.clock, self.directory = clock, directory
        self.server = FakeOAuthServer(clock.monotonic)
        self.shown_codes: list[DeviceCodes] = []
        self.decide: Callable[[], None] = lambda: None

    def open_store(self, agent_id: str = AGENT) -> SavedLogin:
        return SavedLogin(BASE, agent_id, base=self.directory, environ={}, keychain=no_keychain)

    def log_in(self, client_id: str = AGENT, *scopes: str, name: str | None = None) -> NewLogin:
        exchange = log_in(
            BASE,
            client_id,
            scopes=scopes,
            host="laptop",
            show_codes=self.shown_codes.append,
            open_store=self.open_store,
            wall=self.clock.monotonic,
            random=Random(1),
            agent_name=name,
        )
        return self.play(exchange)

    def log_out(self, *, local: bool = False) -> bool:
        return bool(self.play(log_out(self.open_store(), random=Random(1), local=local)))

    def play(self, exchange: Any) -> Any:
        sender = Transport(httpx2.Client(transport=self.server.transport()), self.clock.monotonic)

        def sleep(seconds: float) -> None:
            self.clock.sleep(seconds)
            self.decide()

        return sender.run(exchange, sleep=sleep)

    def approve_after(self, seconds: float) -> None:
        end = self.clock.now + seconds

        def decide() -> None:
            if self.clock.now >= end:
                self.server.decision = "approve"

        self.decide = decide
