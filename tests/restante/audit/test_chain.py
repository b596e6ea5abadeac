"""Test that audit entries commit with their change and form a hash chain."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from sqlalchemy import update
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.agents import create_agent
from restante.accounts.projects import create_project
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant
from restante.audit.chain import PLATFORM_CHAIN_ID, record, record_entry, record_refusal
from restante.audit.entries import (
    SERVER,
    Action,
    Actor,
    ActorKind,
    AuditContext,
    AuditOutcome,
    NewAuditEntry,
)
from restante.audit.listing import list_entries, read_entry
from restante.errors import NotFound, PageTokenInvalid, ValidationFailed
from restante.ids import Prefix, encode_id, new_id
from restante.models.audit import AuditEntry
from tests.restante.audit.chains import BY, TENANT, add_entries, load_entries
from tests.support.audit import verify
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.statements import collect_statements
from tests.support.factories import Tenant

pytestmark = pytest.mark.quick


def test_entry_stores_its_fields(database: TestDatabase) -> None:
    refused = NewAuditEntry(
        TENANT, BY, Action.TOKEN_REFUSE, "agt_1", AuditOutcome.REFUSED, "revoked"
    )

    def record_in_two_chains(session: Session) -> None:
        record_entry(session, refused)
        record(session, None, SERVER, Action.KEYS_ROTATE)

    database.run(record_in_two_chains)
    (recorded,) = database.run(lambda s: list_entries(s, TENANT, limit=5)).items
    assert (recorded.actor_kind, recorded.actor_id, recorded.action) == (
        "member",
        "opr_1",
        "token.refuse",
    )
    assert (recorded.target, recorded.outcome, recorded.reason) == ("agt_1", "refused", "revoked")
    assert (recorded.address, recorded.request_id) == ("192.0.2.7", "req-1")
    assert recorded.public_id.startswith("aud_")
    (other,) = database.run(lambda s: list_entries(s, None, limit=5)).items
    assert (other.actor_kind, other.actor_id, other.target) == ("server", None, None)
    assert database.run(verify) is None


def test_administrator_and_refusal_entries_name_their_actor(database: TestDatabase) -> None:
    admin = AdminCaller(TENANT, BY)
    database.run(lambda s: admin.record(s, Action.AGENT_PAUSE, "agt_1", reason="busy"))
    database.run(lambda s: record_refusal(s, TENANT, SERVER, Action.TOKEN_REFUSE, reason="revoked"))
    columns = ("actor_kind", "action", "target", "outcome", "reason")
    assert [[row[name] for name in columns] for row in load_entries(database)] == [
        ["member", "agent.pause", "agt_1", "done", "busy"],
        ["server", "token.refuse", None, "refused", "revoked"],
    ]


def test_rollback_discards_entries(database: TestDatabase) -> None:
    add_entries(database, "stays")

    def fail(session: Session) -> None:
        create_tenant(session, "acme", require_signatures=False, audit=BY)
        raise ValidationFailed

    with pytest.raises(ValidationFailed):
        database.run(fail)
    assert [row["reason"] for row in load_entries(database)] == ["stays"]
    assert database.run(verify) is None


@pytest.mark.all_databases
def test_concurrent_writers_keep_one_chain(database: TestDatabase) -> None:
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda n: add_entries(database, f"{n} a", f"{n} b", f"{n} c"), range(4)))
    written = load_entries(database)
    assert [row["number"] for row in written] == list(range(1, 13))
    assert len({row["reason"] for row in written}) == 12
    assert [row["at"] for row in written] == sorted(row["at"] for row in written)
    assert database.run(verify) is None


@pytest.mark.all_databases
def test_chain_is_locked_last(database: TestDatabase, tenant: Tenant) -> None:
    """Entries are recorded mid-transaction, but locking late keeps other writers' waits short."""
    inbox = tenant.agent()

    def work(session: Session) -> None:
        record(session, tenant.id, BY, Action.EVENT_REDRIVE)
        create_project(session, tenant.id, "later")

    with collect_statements(database.engine) as sent:
        database.run(work)
    statements = [statement.upper() for statement in sent]
    first = next(i for i, text in enumerate(statements) if "AUDIT_CHAIN" in text)
    assert any("INTO RESTANTE_PROJECT" in text for text in statements[:first])
    touched = statements[first:]
    assert all("AUDIT_" in text or "TIMESTAMP" in text or "_NOW" in text for text in touched)
    assert inbox.id
    assert len(load_entries(database, tenant.id)) == 2


def test_list_is_newest_first_paged_and_tenant_scoped(database: TestDatabase) -> None:
    add_entries(database, *"abcde")
    add_entries(database, "foreign", tenant_id=new_id())
    first = database.run(lambda s: list_entries(s, TENANT, limit=3))
    token = first.next_token
    rest = database.run(lambda s: list_entries(s, TENANT, limit=3, token=token))
    recorded = [entry.reason for entry in (*first.items, *rest.items)]
    assert recorded == list("edcba")
    assert rest.next_token is None
    for tenant_id, action in ((new_id(), None), (TENANT, Action.AGENT_PAUSE), (None, None)):
        with pytest.raises(PageTokenInvalid):
            database.run(
                lambda s, t=tenant_id, a=action: list_entries(s, t, limit=3, token=token, action=a)
            )


def test_list_filters_by_action_and_target(database: TestDatabase) -> None:
    database.run(lambda s: record(s, TENANT, BY, Action.AGENT_RESUME, "agt_2"))
    add_entries(database, "a", "b")
    for members, number in (
        ({"action": Action.AGENT_PAUSE}, 2),
        ({"target": "agt_2"}, 1),
        ({"target": "agt_2", "action": Action.AGENT_PAUSE}, 0),
    ):
        found = database.run(lambda s, m=members: list_entries(s, TENANT, limit=9, **m))
        assert len(found.items) == number


def test_list_filters_by_actor_and_time(database: TestDatabase) -> None:
    other = AuditContext(Actor(ActorKind.MEMBER, "opr_2"))
    database.run(lambda s: record(s, TENANT, other, Action.AGENT_PAUSE, "agt_2"))
    first = database.run(lambda s: list_entries(s, TENANT, limit=1)).items[0].at
    database.clock_offset += timedelta(hours=1)
    add_entries(database, "b")
    second = database.run(lambda s: list_entries(s, TENANT, limit=1)).items[0].at
    for members, number in (
        ({"actor": "opr_2"}, 1),
        ({"since": first}, 2),
        ({"since": second}, 1),
        ({"until": second}, 1),
        ({"until": first}, 0),
        ({"since": first, "until": second, "actor": "opr_2"}, 1),
        ({"since": second + timedelta(hours=1)}, 0),
        ({"until": second + timedelta(hours=1)}, 2),
    ):
        found = database.run(lambda s, m=members: list_entries(s, TENANT, limit=9, **m))
        assert len(found.items) == number, members
    page = database.run(lambda s: list_entries(s, TENANT, limit=1, since=first))
    for members in ({}, {"since": second}, {"since": first, "actor": "opr_2"}):
        with pytest.raises(PageTokenInvalid):
            database.run(
                lambda s, m=members: list_entries(s, TENANT, limit=1, token=page.next_token, **m)
            )


def test_entry_is_read_with_its_chain_position(database: TestDatabase) -> None:
    add_entries(database, "a", "b")
    newest, oldest = database.run(lambda s: list_entries(s, TENANT, limit=2)).items
    found = database.run(lambda s: read_entry(s, TENANT, newest.public_id))
    before = database.run(lambda s: read_entry(s, TENANT, oldest.public_id))
    assert (found.entry.entry_id, found.entry.number, found.intact) == (newest.entry_id, 2, True)
    assert found.entry.previous_hash == before.entry.entry_hash
    assert (before.before, before.after) == (None, newest.public_id)
    assert (found.before, found.after) == (oldest.public_id, None)
    database.run(
        lambda s: s.connection().execute(
            update(AuditEntry).where(AuditEntry.number == 2).values(reason="another")
        )
    )
    assert not database.run(lambda s: read_entry(s, TENANT, newest.public_id)).intact
    for tenant_id, named in ((None, newest.public_id), (TENANT, "aud_x"), (TENANT, "x")):
        with pytest.raises(NotFound):
            database.run(lambda s, t=tenant_id, n=named: read_entry(s, t, n))


def test_account_changes_are_audited(database: TestDatabase) -> None:
    made = database.run(lambda s: create_tenant(s, "acme", require_signatures=True, audit=BY))
    project = database.run(lambda s: create_project(s, made.id, "p1", audit=BY))
    agent = database.run(
        lambda s: create_agent(s, made.id, name="bob", grants=["agent:p1:read"], audit=BY)
    )
    service = database.run(
        lambda s: create_service(s, made.id, name="ci", scopes=["tenant:audit:read"], audit=BY)
    )
    agt, svc = encode_id(Prefix.AGENT, agent.id), encode_id(Prefix.SERVICE, service.id)
    recorded = [
        (row["action"], row["target"], row["reason"]) for row in load_entries(database, made.id)
    ]
    assert recorded == [
        ("project.create", encode_id(Prefix.PROJECT, project.id), "p1"),
        ("agent.create", agt, "bob"),
        ("grant.assign", agt, "agent:p1:read"),
        ("service.create", svc, "ci"),
        ("grant.assign", svc, "tenant:audit:read"),
    ]
    (created,) = load_entries(database, PLATFORM_CHAIN_ID)
    assert (created["action"], created["actor_id"]) == ("tenant.create", "opr_1")
    everything = json.dumps([dict(row) for row in load_entries(database, made.id)], default=repr)
    assert agent.client_secret not in everything
    assert service.client_secret not in everything
