"""Tests for scopes and tenant isolation of the agent admin API, on each database."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.support.administration import administrator, audited
from tests.support.world import Caller, World, unknown_id

pytestmark = pytest.mark.usefixtures("database")


def test_other_tenants_agent_looks_like_an_unknown_agent(
    world: World, admin: Caller, alice: Caller, ci: Caller
) -> None:
    world.tenant("rival", "main")
    rival = administrator(world, "rival")
    jwk = {"kty": "OKP", "crv": "Ed25519", "x": "oVr7WXWFMGYqOGAIQsD4XbBIp3nNtbCRY3LzLcBYY9Q"}
    calls: list[tuple[str, str, Any]] = [
        ("GET", "", None),
        ("PATCH", "", {"max_pending": 1}),
        *(("POST", f"/{w}", None) for w in ("disable", "enable", "remove", "pause", "resume")),
        ("GET", "/grants", None),
        ("PUT", "/grants", {"grants": []}),
        ("GET", "/credentials", None),
        ("POST", "/credentials", {"type": "client_secret"}),
        ("POST", "/credentials", {"type": "public_jwk", "public_jwk": jwk}),
        ("DELETE", "/credentials/key_" + "0" * 32, None),
    ]
    for method, below, body in calls:
        kwargs = {} if body is None else {"json": body}
        seen = []
        for public_id in (alice.id, unknown_id("agt"), ci.id, "agt_x", "%C3%A9", "x" * 200):
            response = rival.call(method, f"admin/agents/{public_id}{below}", **kwargs)
            assert response.status_code == 404, (method, below, public_id, response.text)
            seen.append({**response.json, "instance": "", "request_id": ""})
        assert all(one == seen[0] for one in seen), (method, below)
    assert admin.get(f"admin/agents/{alice.id}").json["status"] == "active"
    assert len(admin.get(f"admin/agents/{alice.id}/credentials").json["credentials"]) == 1
    assert audited(world, "rival", by=rival) == []


def test_admin_service_need_not_sign_when_agents_must(
    world: World, admin: Caller, alice: Caller
) -> None:
    admin.call("PATCH", "admin/tenant", json={"require_signatures": True})
    assert alice.post("A/inbox/claim", {}).json["type"] == "/problems/signature-missing"
    assert admin.post(f"admin/agents/{alice.id}/pause").status_code == 200


def test_each_endpoint_requires_its_scope(world: World, alice: Caller) -> None:
    holders = {
        scope: administrator(world, "acme", scope, scope)
        for scope in (
            "tenant:agents:read",
            "tenant:agents:write",
            "tenant:grants:read",
            "tenant:grants:write",
            "tenant:audit:read",
        )
    }
    path = f"admin/agents/{alice.id}"
    read, write = ("tenant:agents:read", "tenant:agents:write"), ("tenant:agents:write",)
    calls: list[tuple[str, str, Any, tuple[str, ...]]] = [
        ("GET", "admin/agents", None, read),
        ("GET", path, None, read),
        ("GET", f"{path}/credentials", None, read),
        ("GET", f"{path}/grants", None, (*read, "tenant:grants:read", "tenant:grants:write")),
        ("POST", "admin/agents", {}, write),
        ("PATCH", path, {}, write),
        ("POST", f"{path}/pause", None, write),
        ("POST", f"{path}/credentials", {}, write),
        ("DELETE", f"{path}/credentials/x", None, write),
        ("PUT", f"{path}/grants", {}, ("tenant:grants:write",)),
    ]
    for method, address, body, enough in calls:
        kwargs = {} if body is None else {"json": body}
        for scope, holder in holders.items():
            response = holder.call(method, address, **kwargs)
            assert (response.status_code == 403) is (scope not in enough), (method, address, scope)
            if response.status_code == 403:
                wanted = response.json["required_scope"]
                assert wanted in enough
                assert wanted in response.headers["WWW-Authenticate"]
        assert alice.call(method, address, **kwargs).status_code == 403, "an agent administers"
