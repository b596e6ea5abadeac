"""Test authorization codes and the logins that they start, on every database."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import pytest
from sqlalchemy import select, update

from restante.audit.entries import IN_PROCESS
from restante.auth.approved_logins import revoke_approved_logins
from restante.auth.oauth.login_clients import delete_registered_client
from restante.models.accounts import Client
from restante.models.auth import AuthorizationCode
from restante.models.members import Member, Role
from restante.operations.restore import end_logins
from tests.blueprints.console.support.browser import actions, audit_entries, signed_in
from tests.blueprints.support.browser_logins import McpClient, list_tools, register
from tests.blueprints.support.problems import get_oauth_error
from tests.support.world import Caller, World

pytestmark = pytest.mark.usefixtures("database")


@pytest.fixture
def client(world: World) -> McpClient:
    return McpClient(signed_in(world, role=Role.TENANT_ADMIN), register(world))


@pytest.mark.slow
def test_rejected_redemption_changes_nothing(
    world: World, client: McpClient, alice: Caller
) -> None:
    code = client.approve(alice)
    rows = world.state.database.run(lambda s: s.execute(select(AuthorizationCode.__table__)).all())
    assert code not in repr(rows)
    attempts: list[dict[str, Any]] = [
        *({"code_verifier": verifier} for verifier in ("w" * 43, "é", None)),
        *({"redirect_uri": uri} for uri in ("http://127.0.0.1/callback", "é", None)),
        *({"client_id": other} for other in (register(world), alice.id, "https://a.example/b")),
        {"code": f"{code}é"},
    ]
    for overrides in attempts:
        assert get_oauth_error(client.redeem(code, **overrides)) == (400, "invalid_grant"), (
            overrides
        )
        world.state.audit_repeats.end_window(world.state.database)
    assert actions(world).count(("token.refuse", "refused")) == len(attempts)
    assert get_oauth_error(client.redeem(code, resource="https://a.example")) == (
        400,
        "invalid_target",
    )
    assert get_oauth_error(client.redeem(code, client_id=None)) == (401, "invalid_client")

    response = client.redeem(code, resource=f"{world.state.settings.public_url}/mcp")
    assert (response.status_code, response.headers["Cache-Control"]) == (200, "no-store")
    for overrides in ({}, *attempts):
        assert get_oauth_error(client.redeem(code, **overrides)) == (400, "invalid_grant"), (
            overrides
        )
    assert list_tools(alice, response.json) == 200
    assert client.refresh(response.json).status_code == 200


@pytest.mark.all_databases
def test_concurrent_redemptions_start_one_login(client: McpClient, alice: Caller) -> None:
    with ThreadPoolExecutor(4) as pool:
        responses = pool.map(client.redeem, [client.approve(alice)] * 4)
    assert sorted(response.status_code for response in responses) == [200, 400, 400, 400]


@pytest.mark.parametrize("cause", ["expired", "agent disabled", "approver removed", "restored"])
def test_code_stops_working(world: World, client: McpClient, alice: Caller, cause: str) -> None:
    code, run = client.approve(alice), world.state.database.run
    if cause == "expired":
        world.pass_time(300)
    elif cause == "agent disabled":
        run(lambda s: s.execute(update(Client).values(status="disabled")))
    elif cause == "approver removed":
        approver = run(lambda s: s.execute(select(Member.member_id)).scalar_one())
        run(lambda s: revoke_approved_logins(s, approver, audit=IN_PROCESS))
    else:
        end_logins(world.state.database)
    assert get_oauth_error(client.redeem(code)) == (400, "invalid_grant")


def test_refresh_keeps_the_audience_and_the_client(
    world: World, client: McpClient, alice: Caller
) -> None:
    first, issuer = client.log_in(alice), world.state.settings.public_url
    assert get_oauth_error(client.refresh(first, resource=issuer)) == (400, "invalid_target")
    second = client.refresh(first, scope="offline_access agent:main:read").json
    assert second["scope"] == "agent:main:read"
    for tokens in (first, second):
        assert list_tools(alice, tokens) == 200
        assert replace(alice, token=tokens["access_token"]).get("A/inbox").status_code == 401
    assert get_oauth_error(client.refresh(second, client_id=register(world))) == (
        400,
        "invalid_grant",
    )
    assert list_tools(alice, second) == 401


@pytest.mark.parametrize("by", ["admin", "client", "deleting the client"])
def test_login_is_a_credential_that_can_be_revoked(
    world: World, client: McpClient, alice: Caller, by: str
) -> None:
    tokens = client.log_in(alice)
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.target, entry.reason) == ("token.issue", alice.id, "browser")
    admin = world.service("acme", "admin", ["tenant:agents:read", "tenant:agents:write"])
    path = f"admin/agents/{alice.id}/credentials"
    _, login = admin.get(path).json["credentials"]
    assert (login["type"], login["host"]) == ("device", "app.example.com")
    assert login["description"] == f"MCP client {client.id}: Assistant"
    assert list_tools(alice, tokens) == 200
    if by == "admin":
        admin.call("DELETE", f"{path}/{login['credential_id']}")
    elif by == "client":
        client.post("/oauth/revoke", token=tokens["refresh_token"])
    else:
        world.state.database.run(lambda s: delete_registered_client(s, client.id, audit=IN_PROCESS))
    assert list_tools(alice, tokens) == 401
    assert client.refresh(tokens).status_code in (400, 401)
    assert len(admin.get(path).json["credentials"]) == 1


def test_access_token_can_be_introspected_and_revoked(
    world: World, client: McpClient, alice: Caller
) -> None:
    tokens = client.log_in(alice)

    def introspect() -> Any:
        form = {"token": tokens["access_token"]}
        return world.client.post("/oauth/introspect", data=form, auth=(alice.id, alice.secret)).json

    client.post("/oauth/revoke", token=tokens["access_token"], client_id=register(world))
    assert introspect()["aud"] == f"{world.state.settings.public_url}/mcp"
    client.post("/oauth/revoke", token=tokens["access_token"])
    assert (introspect(), list_tools(alice, tokens)) == ({"active": False}, 401)


@pytest.mark.parametrize("end", ["five minutes pass", "the successor is used"])
def test_two_sessions_share_a_login_within_the_grace_period(
    world: World, client: McpClient, alice: Caller, end: str
) -> None:
    first = second = client.log_in(alice)
    for gap_seconds in (15, 240):
        used, first = first, client.refresh(first).json
        world.pass_time(gap_seconds)
        second = client.refresh(second).json
        assert list_tools(alice, first) == list_tools(alice, second) == 200
    if end == "five minutes pass":
        world.pass_time(61)
    else:
        first = client.refresh(first).json
    assert get_oauth_error(client.refresh(used)) == (400, "invalid_grant")
    assert list_tools(alice, first) == 401
