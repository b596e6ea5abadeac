"""Test which tokens /mcp accepts, its challenge and metadata, and the `protocols` setting."""

from __future__ import annotations

from dataclasses import replace

import pytest
from sqlalchemy import update
from werkzeug.test import TestResponse

from restante.models.accounts import Tenant
from restante.models.members import Role
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.support import mcp
from tests.blueprints.support.browser_logins import McpClient, register
from tests.blueprints.support.problems import problem
from tests.support.world import Caller, World

pytestmark = pytest.mark.quick


@pytest.fixture
def resource(world: World) -> str:
    return f"{world.state.settings.public_url}/mcp"


def test_challenge_leads_to_the_authorization_server(
    world: World, alice: Caller, resource: str
) -> None:
    issuer, path = world.state.settings.public_url, "/.well-known/oauth-protected-resource/mcp"
    challenge = f'Bearer resource_metadata="{issuer}{path}"'
    response = world.client.post("/mcp", json={})
    assert (response.status_code, response.headers["WWW-Authenticate"]) == (401, challenge)
    response = mcp.send(replace(alice, token="wrong"), "tools/list")
    assert response.headers["WWW-Authenticate"] == f'{challenge}, error="invalid_token"'
    metadata = world.client.get(path, headers={"Host": "evil.example"}).json
    assert (metadata["resource"], metadata["authorization_servers"]) == (resource, [issuer])
    server = world.client.get("/.well-known/oauth-authorization-server").json
    assert server["authorization_endpoint"] == f"{issuer}/oauth/authorize"
    assert server["code_challenge_methods_supported"] == ["S256"]
    assert server["client_id_metadata_document_supported"] is True
    assert server["authorization_response_iss_parameter_supported"] is True


def test_mcp_token_is_valid_only_at_mcp_whether_or_not_it_is_cached(
    alice: Caller, resource: str
) -> None:
    caller = replace(alice, token=alice.request_token(resource=resource).json["access_token"])
    for _ in range(2):
        for response in (
            caller.get("A/inbox"),
            caller.post("A/inbox/claim", {}),
            caller.get("A/subscribe"),
            caller.post("A/subscribe-tickets"),
        ):
            assert problem(response) == (401, "unauthenticated")
        assert mcp.send(caller, "tools/list").status_code == 200


def test_other_resources_are_invalid_targets(world: World, alice: Caller, resource: str) -> None:
    for other in (f"{resource}/x", f"{resource}#a", "/mcp", "https://evil.example/mcp", "é"):
        assert alice.request_token(resource=other).json["error"] == "invalid_target"
    form = {"client_id": alice.id, "resource": resource}
    response = world.client.post("/oauth/device_authorization", data=form)
    assert response.json["error"] == "invalid_target"


def test_only_a_browser_login_frees_an_agent_from_signing(
    world: World, alice: Caller, ci: Caller, resource: str
) -> None:
    earlier = replace(alice, token=alice.request_token(resource=resource).json["access_token"])
    assert mcp.send(earlier, "tools/list").status_code == 200
    world.state.database.run(lambda s: s.execute(update(Tenant).values(require_signatures=True)))
    for caller in (alice, earlier):
        assert problem(mcp.send(caller, "tools/list")) == (401, "signature-missing")
    response = alice.request_token(resource=resource)
    assert (response.status_code, response.json["error"]) == (400, "invalid_target")
    assert ci.request_token(resource=resource).status_code == 200

    browser = signed_in(world, role=Role.TENANT_ADMIN)
    tokens = McpClient(browser, register(world)).log_in(alice)
    assert mcp.send(replace(alice, token=tokens["access_token"]), "tools/list").status_code == 200

    device = McpClient(browser, alice.id)
    started = device.post("/oauth/device_authorization").json
    form = {"csrf": browser.token(), "user_code": started["user_code"], "same": "yes"}
    browser.post("/device/approve", form)
    poll = {
        "grant_type": "urn:ietf:params:oauth:grant-type:device_code",
        "device_code": started["device_code"],
    }
    assert device.post(**poll, resource=resource).json["error"] == "invalid_target"
    tokens = device.post(**poll).json
    assert device.refresh(tokens, resource=resource).json["error"] == "invalid_target"
    assert device.refresh(tokens).status_code == 200


def test_protocols_setting_turns_mcp_off_at_once(world: World, alice: Caller) -> None:
    admin = world.service("acme", "admin", ["tenant:agents:write", "tenant:grants:write"])

    def set_protocols(*names: str) -> TestResponse:
        return admin.call("PATCH", "admin/tenant", json={"protocols": names})

    assert admin.get("admin/tenant").json["protocols"] == ["mcp", "a2a"]
    assert mcp.send(alice, "tools/list").status_code == 200
    assert set_protocols("smtp").status_code == 422
    assert set_protocols().json["protocols"] == []
    assert problem(mcp.send(alice, "tools/list")) == (403, "protocol-disabled")
    assert alice.get("A/inbox").status_code == 200
    assert set_protocols("a2a", "mcp", "a2a").json["protocols"] == ["mcp", "a2a"]
    assert mcp.send(alice, "tools/list").status_code == 200

    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get("/settings")
    assert browser.send("/settings", protocol_a2a="yes").status_code == 303
    assert admin.get("admin/tenant").json["protocols"] == ["a2a"]
    assert mcp.send(alice, "tools/list").status_code == 403
