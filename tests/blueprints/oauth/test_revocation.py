"""Tests that disabling, revoking and removing grants take effect within a second."""

from __future__ import annotations

from dataclasses import replace

import pytest
from sqlalchemy import delete, insert, update
from sqlalchemy.sql import Executable

from restante.accounts.enrollment import add_client_secret
from restante.audit.entries import IN_PROCESS
from restante.auth.server_keys import remove_server_key
from restante.models.accounts import Client, GrantedScope
from restante.models.auth import Credential, ServerKey
from restante.storage.clock import database_now
from tests.blueprints.oauth.conftest import Server
from tests.blueprints.oauth.forged_tokens import header_of
from tests.support.serving import SECRET_KEY

pytestmark = pytest.mark.quick


def change(server: Server, statement: Executable) -> None:
    server.database.run(lambda s: s.execute(statement))


def create_agent_with_token(server: Server) -> tuple[object, str]:
    tenant = server.tenant()
    tenant.project("p1")
    bob = tenant.agent("bob", "agent:p1:read", "agent:*:claim")
    token = server.token(bob)
    assert server.call(token).json["scopes"] == ["agent:p1:claim", "agent:p1:read"]
    return bob, token


def test_new_token_sees_grants_and_credentials_newer_than_the_cache(server: Server) -> None:
    bob, token = create_agent_with_token(server)
    grant = insert(GrantedScope).values(principal_id=bob.id, scope="agent:p1:publish")
    server.database.run(lambda s: s.execute(grant))
    newer = server.token(bob, scope="agent:p1:publish")
    assert server.call(newer).json["scopes"] == ["agent:p1:publish"]
    other = replace(
        bob, client_secret=server.database.run(lambda s: add_client_secret(s, bob.id)[1])
    )
    assert server.call(server.token(other)).status_code == 200
    assert server.call(token).status_code == 200


def test_disabled_agent_is_rejected_until_enabled(server: Server) -> None:
    bob, token = create_agent_with_token(server)
    change(server, update(Client).values(status="disabled"))
    assert server.call(token).status_code == 401
    assert server.ask(bob).status_code == 401
    change(server, update(Client).values(status="active"))
    assert server.call(token).status_code == 200


def test_removed_agent_is_rejected(server: Server) -> None:
    _, token = create_agent_with_token(server)
    change(server, delete(Client))
    assert server.call(token).status_code == 401


def test_revoked_credential_invalidates_its_tokens(server: Server) -> None:
    bob, token = create_agent_with_token(server)
    now = server.database.run(database_now)
    change(server, update(Credential).values(revoked_at=now))
    assert server.call(token).status_code == 401
    assert server.ask(bob).status_code == 401


def test_removed_grant_is_dropped_from_existing_tokens(server: Server) -> None:
    _, token = create_agent_with_token(server)
    change(server, delete(GrantedScope).where(GrantedScope.scope == "agent:*:claim"))
    assert server.call(token).json["scopes"] == ["agent:p1:read"]


def test_existing_token_does_not_gain_later_grants(server: Server) -> None:
    bob, token = create_agent_with_token(server)
    change(
        server,
        insert(GrantedScope).values(principal_id=bob.id, scope="agent:p1:publish"),
    )
    assert server.call(token).json["scopes"] == ["agent:p1:claim", "agent:p1:read"]


def test_removed_signing_key_invalidates_its_tokens(server: Server) -> None:
    """This includes tokens that are already cached."""
    _, token = create_agent_with_token(server)
    change(server, delete(ServerKey))
    assert server.call(token).status_code == 401


def test_successor_of_a_removed_key_is_accepted(server: Server) -> None:
    """This holds even on a node that loaded the keys just before the removal."""
    bob, token = create_agent_with_token(server)
    kid = header_of(token)["kid"]
    server.database.run(lambda s: remove_server_key(s, kid, [SECRET_KEY], audit=IN_PROCESS))
    assert server.call(server.token(bob)).status_code == 200
    assert server.call(token).status_code == 401
