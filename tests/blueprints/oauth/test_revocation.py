"""Tests that disabling, revoking and removing grants take effect within a second."""

from __future__ import annotations

from dataclasses import replace

import pytest
from sqlalchemy import delete, insert, update
from sqlalchemy.sql import Executable

from restante.accounts.enrollment import add_client_secret
from restante.audit.entries import IN_PROCESS
from restante.auth.server_keys import remove_server_key
from restante.ids import Prefix, parse_id
from restante.models.accounts import Client, GrantedScope
from restante.models.auth import Credential, ServerKey
from restante.storage.clock import database_now
from tests.blueprints.oauth.forged_tokens import header_of
from tests.blueprints.oauth.login_helpers import Login
from tests.blueprints.support.tokens import identify_token, read_inbox
from tests.support.serving import SECRET_KEY
from tests.support.world import Caller, World

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database", "key_clock")]


def change(world: World, statement: Executable) -> None:
    world.state.database.run(lambda s: s.execute(statement))


@pytest.fixture
def bob(world: World) -> Caller:
    """An agent whose token the server has already cached."""
    scopes = ["agent:main:claim", "agent:main:read"]
    agent = world.agent("acme", "bob", ["agent:main:read", "agent:*:claim"], scopes=scopes)
    assert identify_token(world, agent.token)["scopes"] == scopes
    return agent


def test_new_token_sees_grants_and_credentials_newer_than_the_cache(
    world: World, bob: Caller
) -> None:
    agent_id = parse_id(Prefix.AGENT, bob.id)
    change(world, insert(GrantedScope).values(principal_id=agent_id, scope="agent:main:publish"))
    newer = world.token(bob, ["agent:main:publish"])
    assert identify_token(world, newer)["scopes"] == ["agent:main:publish"]
    _, secret = world.state.database.run(lambda s: add_client_secret(s, agent_id))
    other = replace(bob, secret=secret)
    assert read_inbox(world, other.signed_in().token).status_code == 200
    assert read_inbox(world, bob.token).status_code == 200


def test_disabled_agent_is_rejected_until_enabled(world: World, bob: Caller) -> None:
    change(world, update(Client).values(status="disabled"))
    assert read_inbox(world, bob.token).status_code == 401
    assert bob.request_token().status_code == 401
    change(world, update(Client).values(status="active"))
    assert read_inbox(world, bob.token).status_code == 200


def test_removed_agent_is_rejected(world: World, bob: Caller) -> None:
    change(world, delete(Client))
    assert read_inbox(world, bob.token).status_code == 401


def test_revoked_credential_invalidates_its_tokens(world: World, bob: Caller) -> None:
    now = world.state.database.run(database_now)
    change(world, update(Credential).values(revoked_at=now))
    assert read_inbox(world, bob.token).status_code == 401
    assert bob.request_token().status_code == 401


def test_removed_grant_is_dropped_from_existing_tokens(world: World, bob: Caller) -> None:
    change(world, delete(GrantedScope).where(GrantedScope.scope == "agent:*:claim"))
    assert identify_token(world, bob.token)["scopes"] == ["agent:main:read"]


def test_existing_token_does_not_gain_later_grants(world: World, bob: Caller) -> None:
    agent_id = parse_id(Prefix.AGENT, bob.id)
    change(world, insert(GrantedScope).values(principal_id=agent_id, scope="agent:main:publish"))
    assert identify_token(world, bob.token)["scopes"] == ["agent:main:claim", "agent:main:read"]


def test_removed_signing_key_invalidates_its_tokens(world: World, bob: Caller) -> None:
    """This includes tokens that are already cached."""
    change(world, delete(ServerKey))
    assert read_inbox(world, bob.token).status_code == 401


def test_successor_of_a_removed_key_is_accepted(world: World, bob: Caller) -> None:
    """This holds even on a node that loaded the keys just before the removal."""
    kid = header_of(bob.token)["kid"]
    world.state.database.run(lambda s: remove_server_key(s, kid, [SECRET_KEY], audit=IN_PROCESS))
    assert read_inbox(world, bob.signed_in().token).status_code == 200
    assert read_inbox(world, bob.token).status_code == 401


def test_repeated_revocation_is_audited_once(login: Login) -> None:
    agent, refresh_token = login.bob, login.log_in().refresh_token
    for token in [agent.token, refresh_token] * 2:
        response = agent.client.post("/oauth/revoke", data={"token": token}, headers=agent.basic)
        assert response.status_code == 200
    assert login.audited("token.revoke") == 2
    assert (agent.get("A/inbox").status_code, login.refresh(refresh_token)) == (401, None)


def test_refresh_token_without_remaining_scopes_is_inactive(login: Login) -> None:
    agent, form = login.bob, {"token": login.log_in("agent:main:read").refresh_token}
    response = agent.client.post("/oauth/introspect", data=form, headers=agent.basic)
    assert (response.json["active"], response.json["scope"]) == (True, "agent:main:read")
    change(login.world, delete(GrantedScope))
    response = agent.client.post("/oauth/introspect", data=form, headers=agent.basic)
    assert response.json == {"active": False}
