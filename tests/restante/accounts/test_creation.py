"""Test creating tenants, projects, agents and services."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.agents import create_agent
from restante.accounts.enrollment import authenticate_client
from restante.accounts.grants import get_grants
from restante.accounts.projects import create_project
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant, get_tenant
from restante.errors import NotFound, ValidationFailed
from restante.ids import Prefix, encode_id, new_id
from restante.models.accounts import Client, GrantedScope
from restante.models.auth import Credential
from restante.models.inbox import Inbox
from tests.support.databases.per_worker import TestDatabase

pytestmark = pytest.mark.quick


@pytest.fixture
def tenant_id(database: TestDatabase) -> bytes:
    def make(session: Session) -> bytes:
        created = create_tenant(session, "acme", require_signatures=True)
        create_project(session, created.id, "p1")
        return created.id

    return database.run(make)


def refusal(database: TestDatabase, work: Callable[[Session], Any]) -> dict[str, str]:
    """Return the single validation error that `work` raises, and check that nothing was stored."""
    tables = (Client.__table__, GrantedScope.__table__, Credential.__table__, Inbox.__table__)

    def rows() -> list[list[Any]]:
        return database.run(lambda s: [list(s.execute(select(t))) for t in tables])

    before = rows()
    with pytest.raises(ValidationFailed) as caught:
        database.run(work)
    assert rows() == before
    (fault,) = caught.value.members["errors"]
    return dict(fault)


def test_a_tenant_is_found_by_id_and_by_name(database: TestDatabase, tenant_id: bytes) -> None:
    for text in ("acme", encode_id(Prefix.TENANT, tenant_id)):
        found = database.run(lambda s, text=text: get_tenant(s, text))
        assert (found.id, found.name, found.require_signatures) == (tenant_id, "acme", True)
    for text in ("Acme", "acme ", "", "ten_" + "0" * 32, "acm_"):
        with pytest.raises(NotFound):
            database.run(lambda s, text=text: get_tenant(s, text))


def test_duplicate_names_are_rejected(database: TestDatabase, tenant_id: bytes) -> None:
    def again(session: Session) -> None:
        create_tenant(session, "acme", require_signatures=False)

    assert refusal(database, again)["pointer"] == "/name"
    assert refusal(database, lambda s: create_project(s, tenant_id, "p1"))["pointer"] == "/slug"
    database.run(lambda s: create_agent(s, tenant_id, name="bob"))
    assert (
        "already" in refusal(database, lambda s: create_agent(s, tenant_id, name="bob"))["detail"]
    )
    # Agents of two tenants may share a name.
    other = database.run(lambda s: create_tenant(s, "other", require_signatures=False))
    database.run(lambda s: create_agent(s, other.id, name="bob"))
    database.run(lambda s: create_project(s, other.id, "p1"))


@pytest.mark.parametrize(
    "name", ["", " x", "x ", "a\nb", "a\x00b", "x" * 191, "ten_" + "0" * 32, "agt_" + "f" * 32]
)
def test_invalid_names_are_rejected(database: TestDatabase, tenant_id: bytes, name: str) -> None:
    for work in (
        lambda s: create_tenant(s, name, require_signatures=False),
        lambda s: create_agent(s, tenant_id, name=name),
        lambda s: create_service(s, tenant_id, name=name, scopes=["tenant:audit:read"]),
    ):
        assert refusal(database, work)["pointer"] == "/name"


@pytest.mark.parametrize("slug", ["", "a b", "ä", "a" * 65, "*", "a:b", "a/b", "a\n"])
def test_invalid_slugs_are_rejected(database: TestDatabase, tenant_id: bytes, slug: str) -> None:
    assert refusal(database, lambda s: create_project(s, tenant_id, slug))["pointer"] == "/slug"


def test_new_agent_has_empty_inbox_with_unique_epoch(
    database: TestDatabase, tenant_id: bytes
) -> None:
    created = [
        database.run(lambda s, name=name: create_agent(s, tenant_id, name=name)) for name in "ab"
    ]
    rows = database.run(lambda s: list(s.execute(select(Inbox.__table__))))
    assert {row.recipient_id for row in rows} == {agent.id for agent in created}
    assert len({row.epoch for row in rows}) == 2
    assert {(row.head, row.oldest_cursor, row.tenant_id) for row in rows} == {(0, 0, tenant_id)}
    service = database.run(
        lambda s: create_service(s, tenant_id, name="s", scopes=["tenant:audit:read"])
    )
    inboxes = database.run(lambda s: list(s.execute(select(Inbox.recipient_id))))
    assert service.id not in {row.recipient_id for row in inboxes}


@pytest.mark.parametrize(
    ("grant", "words"),
    [
        ("agent:nope:read", "project 'nope' does not exist"),
        ("agent:p1:write", "is not a valid scope"),
        ("nonsense", "is not a valid scope"),
        ("", "is not a valid scope"),
        ("tenant:audit:read", "only to services"),
    ],
)
def test_invalid_grants_are_rejected(
    database: TestDatabase, tenant_id: bytes, grant: str, words: str
) -> None:
    grants = ["agent:p1:read", grant]
    fault = refusal(database, lambda s: create_agent(s, tenant_id, name="bob", grants=grants))
    assert fault["pointer"] == "/grants/1"
    assert words in fault["detail"]


def test_grant_on_other_tenants_project_is_rejected(
    database: TestDatabase, tenant_id: bytes
) -> None:
    other = database.run(lambda s: create_tenant(s, "other", require_signatures=False))
    database.run(lambda s: create_project(s, other.id, "theirs"))

    def borrow(session: Session) -> None:
        create_agent(session, tenant_id, name="bob", grants=["agent:theirs:read"])

    assert "project 'theirs' does not exist" in refusal(database, borrow)["detail"]


def test_requested_grants_are_stored(database: TestDatabase, tenant_id: bytes) -> None:
    grants = ["agent:*:read", "agent:p1:publish", "agent:*:read"]
    agent = database.run(lambda s: create_agent(s, tenant_id, name="bob", grants=grants))
    granted = database.run(lambda s: get_grants(s, agent.id))
    assert {str(scope) for scope in granted} == {"agent:*:read", "agent:p1:publish"}


def test_a_service_needs_a_scope(database: TestDatabase, tenant_id: bytes) -> None:
    fault = refusal(database, lambda s: create_service(s, tenant_id, name="s", scopes=[]))
    assert fault["pointer"] == "/scopes"


def test_secret_is_hashed_and_returned_once(database: TestDatabase, tenant_id: bytes) -> None:
    agent = database.run(lambda s: create_agent(s, tenant_id, name="bob"))
    assert agent.client_secret not in repr(agent)
    assert len(agent.client_secret) > 40
    rows = database.run(lambda s: list(s.execute(select(Credential.__table__))))
    assert agent.client_secret not in str(rows)
    client_id = encode_id(Prefix.AGENT, agent.id)
    client = database.run(lambda s: authenticate_client(s, client_id, agent.client_secret))
    assert client is not None
    assert (client.principal_id, client.tenant_id) == (agent.id, tenant_id)


def test_secret_does_not_authenticate_other_clients(
    database: TestDatabase, tenant_id: bytes
) -> None:
    bob = database.run(lambda s: create_agent(s, tenant_id, name="bob"))
    eve = database.run(lambda s: create_agent(s, tenant_id, name="eve"))
    for client_id, secret in (
        (encode_id(Prefix.AGENT, eve.id), bob.client_secret),
        (encode_id(Prefix.SERVICE, bob.id), bob.client_secret),
        (encode_id(Prefix.AGENT, new_id()), bob.client_secret),
        (encode_id(Prefix.AGENT, bob.id), bob.client_secret[:-1]),
        (encode_id(Prefix.AGENT, bob.id), ""),
        (encode_id(Prefix.AGENT, bob.id), "\udcff"),
        (encode_id(Prefix.AGENT, bob.id).upper(), bob.client_secret),
        ("", bob.client_secret),
    ):
        result = database.run(lambda s, c=client_id, t=secret: authenticate_client(s, c, t))
        assert result is None
