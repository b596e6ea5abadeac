"""Test the allowances for A2A clients that know nothing about Restante."""

from __future__ import annotations

from restante_server.extensions import app_state
from tests.blueprints.support.a2a import HEADERS, A2AClient, build_request
from tests.support.world import Caller, World


def test_endpoint_accepts_a_trailing_slash(client: A2AClient) -> None:
    response = client.caller.post(
        f"/a2a/{client.agent_id}/", build_request("ListTasks"), headers=HEADERS
    )
    assert response.json["result"]["tasks"] == []


def test_a2a_token_of_an_agent_defaults_to_its_grants(world: World, bob: Caller) -> None:
    with world.app.app_context():
        resource = f"{app_state().settings.public_url}/a2a"

    def request_scope(**form: str) -> str:
        return str(bob.request_token(**form).json["scope"])

    assert "agent:main:publish" in request_scope(resource=resource)
    assert request_scope(resource=resource, scope="agent:main:read") == "agent:main:read"
    assert request_scope() == request_scope(resource=resource)
