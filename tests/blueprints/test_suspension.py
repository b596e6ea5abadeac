"""Test that a suspended tenant is locked out of every interface, and that resuming undoes that."""

from __future__ import annotations

import pytest

from restante.accounts.suspension import set_suspended
from restante.audit.entries import IN_PROCESS
from restante.auth.access_tokens import Claims
from restante.auth.authenticator import reauthorize_streams
from restante.errors import NotFound
from restante.ids import Prefix, encode_id
from restante.inbox.publishing.library import producer_of
from restante.members.links import LinkRejected, consume_link, create_link
from restante.models.members import LinkPurpose, Role
from tests.blueprints.console.support.browser import actions, make_member, signed_in
from tests.blueprints.support.browser_logins import McpClient, register
from tests.blueprints.support.sources import build_body, create_sender
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.quick


def suspend(world: World, *, suspended: bool = True) -> None:
    world.state.database.run(
        lambda s: set_suspended(s, "acme", suspended=suspended, audit=IN_PROCESS)
    )


def test_cached_token_gets_401_until_the_tenant_is_resumed(
    world: World, alice: Caller, bob: Caller
) -> None:
    bob.publish(alice)
    assert alice.get("A/inbox").status_code == 200
    suspend(world)
    for response in (
        alice.get("A/inbox"),
        alice.post("A/inbox/claim", {}),
        world.client.post("/mcp", json={}, headers={"Authorization": f"Bearer {bob.token}"}),
    ):
        assert response.status_code == 401
        assert "suspended" in response.text
    suspend(world, suspended=False)
    assert len(alice.claim()) == 1


def test_refused_token_requests_do_not_lock_out_another_tenant(world: World, alice: Caller) -> None:
    world.tenant("other", "main")
    neighbour = world.agent("other", "neighbour", verbs("main"))
    suspend(world)
    for _ in range(25):
        response = alice.request_token()
        assert (response.status_code, response.json["error"]) == (401, "invalid_client")
    assert "suspended" in response.json["error_description"]
    assert actions(world).count(("token.refuse", "refused")) == 1
    assert neighbour.request_token().status_code == 200
    assert neighbour.get("A/inbox").status_code == 200


def test_code_and_refresh_token_are_refused_without_being_used_up(
    world: World, alice: Caller
) -> None:
    client = McpClient(signed_in(world, role=Role.TENANT_ADMIN), register(world))
    tokens, code = client.log_in(alice), client.approve(alice)
    suspend(world)
    assert (client.refresh(tokens).status_code, client.redeem(code).status_code) == (401, 401)
    suspend(world, suspended=False)
    assert (client.refresh(tokens).status_code, client.redeem(code).status_code) == (200, 200)


def test_streams_sources_and_application_publishing_stop(world: World, alice: Caller) -> None:
    sender, run = create_sender(world), world.state.database.run
    claims: Claims = world.state.authenticator.identify(alice.token).claims
    suspend(world)
    assert run(lambda session: reauthorize_streams(session, [claims])) == {claims: frozenset()}
    assert sender.send(build_body()).status_code == 401
    with pytest.raises(NotFound, match="suspended"):
        run(lambda session: producer_of(session, alice.id))
    suspend(world, suspended=False)
    assert run(lambda session: reauthorize_streams(session, [claims]))[claims]
    assert sender.send(build_body()).json["outcome"] == "accepted"


def test_platform_admin_suspends_a_tenant_and_locks_out_its_operators(world: World) -> None:
    operator = make_member(world)
    member = signed_in(world, operator)
    admin = signed_in(world, tenant=None, role=Role.PLATFORM_ADMIN, email="p@example.com")
    path = f"/platform/tenants/{encode_id(Prefix.TENANT, world.tenants['acme'])}"
    admin.get("/platform/tenants")
    assert admin.send(f"{path}/suspend").status_code == 303
    assert member.get("/overview").headers["Location"].startswith("/sign-in")
    link = world.state.database.run(lambda s: create_link(s, operator, LinkPurpose.SIGN_IN))
    assert isinstance(world.state.database.run(lambda s: consume_link(s, link)), LinkRejected)
    admin.get("/platform/tenants")
    assert "Suspended" in admin.page.text
    assert admin.send(f"{path}/resume").status_code == 303
    assert signed_in(world, operator).get("/overview").status_code == 200
    assert actions(world).count(("tenant.resume", "done")) == 2
    admin.get("/platform/audit")
    assert "acme" in admin.page.text
