"""Test the secret key rotation procedure in docs/how-to/upgrade-and-back-up.md."""

from __future__ import annotations

import http.cookiejar
import json
import re
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

import pytest
from sqlalchemy import update

from restante.accounts.tenants import get_tenant
from restante.auth.oauth.refresh_tokens import create_family
from restante.ids import Prefix, decode_id
from restante.models.auth import Login, ServerKey
from restante.permissions.scopes import parse_scope
from restante.storage.clock import database_now
from restante.storage.transaction import Database
from tests.blueprints.api_common.test_signed_served import Caller
from tests.end_to_end.acceptance.conftest import upgraded
from tests.end_to_end.acceptance.deployment import call, fetch_token
from tests.support.serving import SECRET_KEY, LiveServer, RestanteCommand
from tests.support.signer import Signer

pytestmark = pytest.mark.long_simulation(reason="plays a key rotation through several restarts")

NEWER_KEY = "another-secret-key-for-tests-that-is-long"
SCOPE = "agent:main:read"


def post_form(url: str, **form: str) -> tuple[int, dict[str, Any]]:
    """Post a form without credentials and return the status and JSON body."""
    request = urllib.request.Request(url, urllib.parse.urlencode(form).encode())
    try:
        with urllib.request.urlopen(request, timeout=40) as answer:
            return answer.status, json.loads(answer.read())
    except urllib.error.HTTPError as error:
        return error.code, json.loads(error.read())


class Browser:
    """A member's session, signed in with an invitation link."""

    def __init__(self, url: str, link: str) -> None:
        self._url = url
        cookies = urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar())
        self._opener = urllib.request.build_opener(cookies)
        text = self._opener.open(link, timeout=40).read().decode()
        csrf = re.search(r'name="csrf" value="([0-9a-f]+)"', text)
        assert csrf
        self._opener.open(link, urllib.parse.urlencode({"csrf": csrf[1]}).encode(), timeout=40)

    def is_signed_in(self) -> bool:
        text = self._opener.open(f"{self._url}/account", timeout=40).read().decode()
        return "ops@example.com" in text


@dataclass
class SignedTenant:
    """A tenant that requires signatures, with credentials that depend on the secret key."""

    served: LiveServer
    database: Database
    agent: dict[str, Any]
    caller: Caller = field(init=False)
    signers: list[Signer] = field(init=False)
    browser: Browser = field(init=False)
    refresh_token: str = field(init=False)

    def __post_init__(self) -> None:
        self.caller = Caller(self.served.url, self.agent)
        self.signers = []
        self.mint()
        invited = ("member", "invite", "--tenant", "acme", "--email", "ops@example.com")
        link = self.served.command.json(*invited, "--role", "operator")["url"]
        self.browser = Browser(self.served.url, link)
        self.refresh_token = self._log_in()

    def _log_in(self) -> str:
        agent_id = decode_id(Prefix.AGENT, self.agent["agent_id"]) or b""
        scope = parse_scope(SCOPE)
        assert scope is not None

        def work(session: Any) -> str:
            tenant_id = get_tenant(session, "acme").id
            login = Login(
                principal_id=agent_id, tenant_id=tenant_id, client=self.agent["client_id"]
            )
            return create_family(session, login, [scope], now=database_now(session)).refresh_token

        return self.database.run(work)

    def mint(self) -> None:
        """Create another signing key, using a fresh token."""
        self.signers.append(Caller(self.served.url, self.agent).mint())

    def refresh(self) -> None:
        told = {"grant_type": "refresh_token", "client_id": self.agent["client_id"]}
        address = f"{self.served.url}/oauth/token"
        status, answer = post_form(address, **told, refresh_token=self.refresh_token)
        assert status == 200, answer
        self.refresh_token = answer["refresh_token"]

    def serve_with(self, key: str, previous: str = "") -> None:
        """Restart the server with these secret keys."""
        keys = {"RESTANTE_SECRET_KEY": key, "RESTANTE_SECRET_KEY_PREVIOUS": previous}
        self.served.settings |= keys
        self.served.restart()

    def check(self) -> None:
        """Assert that existing tokens, signing keys, sessions and logins still work."""
        for signer in self.signers:
            assert self.caller.signed(signer, "GET", "/inbox/stats")[0] == 200
        assert self.browser.is_signed_in()
        self.refresh()
        kids = {key["kid"] for key in call(f"{self.served.url}/oauth/jwks.json")[1]["keys"]}
        token = fetch_token(self.served.url, self.agent)
        assert len(kids) == 1
        stats = f"{self.served.url}{self.caller.base}/inbox/stats"
        assert call(stats, token)[0] == 200
        assert call(stats, self.caller.token)[0] == 200


@pytest.fixture
def signed_tenant(
    serve: Callable[..., LiveServer], migrated_database_url: str, backend: str
) -> SignedTenant:
    database = upgraded(migrated_database_url)
    command = RestanteCommand(migrated_database_url)
    tenant = command.json("tenant", "create", "acme")["tenant_id"]
    command.create_project(tenant, "main")
    agent = command.create_agent(tenant, "alice", grants=(SCOPE, "agent:main:claim"))
    served = serve(migrated_database_url, workers=1 if backend == "sqlite" else 2)
    return SignedTenant(served, database, agent)


def rotate(signed_tenant: SignedTenant) -> dict[str, Any]:
    result = signed_tenant.served.command.json("secrets", "rotate")
    return {name: result[name] for name in ("ok", "reencrypted", "already_current")}


@pytest.mark.timeout(300)
def test_secret_rotation_keeps_tokens_keys_and_sessions_valid(signed_tenant: SignedTenant) -> None:
    signed_tenant.check()
    # Both keys decrypt, and the new key encrypts.
    signed_tenant.serve_with(NEWER_KEY, SECRET_KEY)
    signed_tenant.check()
    signed_tenant.mint()  # This returns the key that the old secret key encrypted.
    assert rotate(signed_tenant) == {"ok": True, "reencrypted": 2, "already_current": 0}
    assert rotate(signed_tenant) == {"ok": True, "reencrypted": 0, "already_current": 2}
    signed_tenant.check()
    # Now only the new key is needed.
    signed_tenant.serve_with(NEWER_KEY)
    signed_tenant.check()
    assert rotate(signed_tenant) == {"ok": True, "reencrypted": 0, "already_current": 2}
    signed_tenant.database.engine.dispose()


@pytest.mark.timeout(300)
def test_removing_old_secret_key_too_early_fails_at_startup(signed_tenant: SignedTenant) -> None:
    """No data is lost: the server starts again once the old key is set as the previous key."""
    assert signed_tenant.served.stop() == 0
    early = RestanteCommand(
        signed_tenant.served.database_url,
        settings={**signed_tenant.served.settings, "RESTANTE_SECRET_KEY": NEWER_KEY},
    )
    refused = early.run("serve", "--port", str(signed_tenant.served.port))
    assert refused.returncode == 1
    assert "RESTANTE_SECRET_KEY_PREVIOUS" in refused.stderr
    told = early.run("secrets", "rotate", "--json")
    assert told.returncode == 1
    columns = json.loads(told.stdout)["columns"]
    assert columns["restante_signing_key.secret_encrypted"]["undecryptable"] == [
        signed_tenant.signers[0].key_id
    ]
    assert len(columns["restante_server_key.private_encrypted"]["undecryptable"]) == 1
    words = early.run("secrets", "rotate")
    assert (
        f"Cannot decrypt restante_signing_key.secret_encrypted in row {signed_tenant.signers[0].key_id}"
        in (words.stdout)
    )
    assert NEWER_KEY not in words.stdout + words.stderr
    # The command does not create keys that the server could not decrypt.
    keys = early.run("keys", "rotate")
    assert keys.returncode == 1
    assert "RESTANTE_SECRET_KEY_PREVIOUS" in keys.stderr
    signed_tenant.serve_with(NEWER_KEY, SECRET_KEY)
    signed_tenant.check()
    signed_tenant.database.engine.dispose()


def test_maintenance_rotates_old_token_key(migrated_database_url: str) -> None:
    database = upgraded(migrated_database_url)
    command = RestanteCommand(migrated_database_url)
    (first,) = command.json("keys", "rotate")["created"]
    aged = update(ServerKey).values(created_at=database.run(database_now) - timedelta(days=35))
    database.run(lambda s: s.execute(aged))
    database.engine.dispose()
    command.environment["RESTANTE_KEY_ROTATION_DAYS"] = "40"
    assert command.json("maintain", "--once")["key_rotation"] == {"created": 0}
    del command.environment["RESTANTE_KEY_ROTATION_DAYS"]
    assert command.json("maintain", "--once")["key_rotation"] == {"created": 1}
    assert command.json("maintain", "--once")["key_rotation"] == {"created": 0}
    told = command.text("keys", "rotate", f"--emergency={first}")
    assert told.startswith(f"Removed {first}.")
    refused = command.run("keys", "rotate", "--emergency", "-none", "--json")
    assert (refused.returncode, refused.stdout) == (1, "")
    assert "No active key has the ID -none. Active keys: " in refused.stderr
    assert command.json("audit", "verify")["entries"] == 3
