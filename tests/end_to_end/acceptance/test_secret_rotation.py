"""Test the secret key rotation procedure in docs/how-to/upgrade-and-back-up.md."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from sqlalchemy import update

from restante.auth.oauth.refresh_tokens import create_family
from restante.ids import Prefix, decode_id
from restante.models.auth import Login, ServerKey
from restante.permissions.scopes import parse_scope
from restante.storage.clock import database_now
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from tests.sdk.python.logins import InvitedMember
from tests.support.deployment import Deployment
from tests.support.serving import SECRET_KEY, LiveServer, RestanteCommand, Serve
from tests.support.signing_caller import SigningCaller, sign_as

pytestmark = pytest.mark.long_simulation(reason="plays a key rotation through several restarts")

NEWER_KEY = "another-secret-key-for-tests-that-is-long"
SCOPE = "agent:p:read"


class SignedTenant(Deployment):
    """A tenant that requires signatures, with credentials that depend on the secret key."""

    def __init__(self, served: LiveServer) -> None:
        super().__init__(served, require_signatures=True)
        self.signers: list[SigningCaller] = []
        self.add_signer()
        self.member = InvitedMember(
            served,
            self.tenant.public_id,
            "ops@example.com",
            role="operator",
            timeout=40,
            headers={"connection": "close"},
        )
        self.refresh_token = self._log_in()

    def _log_in(self) -> str:
        agent_id = decode_id(Prefix.AGENT, self.agent.id) or b""
        scope = parse_scope(SCOPE)
        assert scope is not None

        def work(session: Any) -> str:
            login = Login(principal_id=agent_id, tenant_id=self.tenant.id, client=self.agent.id)
            return create_family(session, login, [scope], now=database_now(session)).refresh_token

        return self.served.database.run(work)

    def add_signer(self) -> None:
        """Get another token with its signing key."""
        self.signers.append(sign_as(self.agent.signed_in()))

    def refresh(self) -> None:
        form = {
            "grant_type": "refresh_token",
            "client_id": self.agent.id,
            "refresh_token": self.refresh_token,
        }
        response = self.served.client.post("/oauth/token", data=form)
        assert response.status_code == 200, response.text
        self.refresh_token = response.json["refresh_token"]

    def serve_with(self, key: str, previous: str = "") -> None:
        """Restart the server with these secret keys."""
        keys = {"RESTANTE_SECRET_KEY": key, "RESTANTE_SECRET_KEY_PREVIOUS": previous}
        self.served.settings |= keys
        self.served.restart()

    def check(self) -> None:
        """Assert that existing tokens, signing keys, sessions and logins still work."""
        for signing in self.signers:
            assert signing.call("GET", "A/inbox/stats").status_code == 200
        assert "ops@example.com" in self.member.http.get("/account").text
        self.refresh()
        kids = {key["kid"] for key in self.served.client.get("/oauth/jwks.json").json["keys"]}
        assert len(kids) == 1
        assert self.agent.signed_in().get("A/inbox/stats").status_code == 200
        assert self.agent.get("A/inbox/stats").status_code == 200


@pytest.fixture
def signed_tenant(serve: Serve, migrated_database_url: str, backend: str) -> SignedTenant:
    served = serve(migrated_database_url, workers=1 if backend == "sqlite" else 2)
    return SignedTenant(served)


def rotate(signed_tenant: SignedTenant) -> dict[str, Any]:
    result = signed_tenant.served.command.json("secrets", "rotate")
    return {name: result[name] for name in ("ok", "reencrypted", "already_current")}


@pytest.mark.timeout(300)
def test_secret_rotation_keeps_tokens_keys_and_sessions_valid(signed_tenant: SignedTenant) -> None:
    signed_tenant.check()
    # Both keys decrypt, and the new key encrypts.
    signed_tenant.serve_with(NEWER_KEY, SECRET_KEY)
    signed_tenant.check()
    signed_tenant.add_signer()
    assert rotate(signed_tenant) == {"ok": True, "reencrypted": 1, "already_current": 0}
    assert rotate(signed_tenant) == {"ok": True, "reencrypted": 0, "already_current": 1}
    signed_tenant.check()
    # Now only the new key is needed.
    signed_tenant.serve_with(NEWER_KEY)
    signed_tenant.check()
    assert rotate(signed_tenant) == {"ok": True, "reencrypted": 0, "already_current": 1}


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
    for group in ("secrets", "keys"):
        refused = early.run(group, "rotate")
        assert (refused.returncode, refused.stdout) == (1, "")
        assert "RESTANTE_SECRET_KEY_PREVIOUS" in refused.stderr
        assert NEWER_KEY not in refused.stderr
    signed_tenant.serve_with(NEWER_KEY, SECRET_KEY)
    signed_tenant.check()


def test_maintenance_rotates_old_token_key(migrated_database_url: str) -> None:
    database = Database(make_engine(migrated_database_url))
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
