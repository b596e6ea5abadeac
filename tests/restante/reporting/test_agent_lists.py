"""Test operator listings of an agent's memory, streams and callbacks."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import insert

from restante.accounts.clients import get_client
from restante.callbacks.callbacks import CallbackTransition, count_callbacks, list_for_review
from restante.coordination.memory_listing import list_memory, read_value
from restante.errors import NotFound, PageTokenInvalid
from restante.ids import Prefix, encode_id, new_id
from restante.models.accounts import Client, PrincipalKind
from restante.models.callbacks import CallbackStatus
from restante.models.coordination import MemoryEntry
from restante.models.notifications import Node, OpenStream
from restante.permissions.scopes import ScopeAction
from restante.reporting.inboxes.overviews import list_streams
from restante.storage.clock import database_now
from tests.restante.callbacks.fakes import VERBS, Hooks
from tests.restante.coordination.memory_helpers import delete, make_memory_agent, put
from tests.restante.reporting.operators import operator_of
from tests.support.factories import AgentInbox, Tenant, make_tenant

pytestmark = pytest.mark.quick


def machine(inbox: AgentInbox) -> Client:
    public_id = encode_id(Prefix.AGENT, inbox.id)
    return inbox.run(lambda s: get_client(s, inbox.tenant.id, PrincipalKind.AGENT, public_id))


def remembered(inbox: AgentInbox, **said: Any) -> list[MemoryEntry]:
    agent, who = machine(inbox), operator_of(inbox.tenant.id)
    found: list[MemoryEntry] = []
    token = None
    while True:
        rows, token = inbox.run(
            lambda s, token=token: list_memory(s, who, agent, limit=2, token=token, **said)
        )
        found += rows
        if token is None:
            return found


def test_memory_is_listed_most_recently_written_first(tenant: Tenant) -> None:
    inbox, other = make_memory_agent(tenant), make_memory_agent(tenant)
    put(other, "not-its-own")
    for key in ("a", "b", "c"):
        put(inbox, key, {"of": key})
    put(inbox, "a", 22)
    delete(inbox, "b")
    found = remembered(inbox)
    assert [(one.entry_key, bool(one.deleted_at), one.revision) for one in found] == [
        ("b", True, 5),
        ("a", False, 4),
        ("c", False, 3),
    ]
    assert found[1].value_bytes == 2
    assert [one.entry_key for one in remembered(inbox, key="c")] == ["c"]
    assert remembered(inbox, project="q") == []
    agent, who = machine(inbox), operator_of(tenant.id)
    value = inbox.run(lambda s: read_value(s, who, agent, project="p", key="c"))
    assert value.read() == b'{"of":"c"}'
    for project, key in (("p", "b"), ("p", "C"), ("q", "c"), ("none", "c")):
        with pytest.raises(NotFound):
            inbox.run(lambda s, p=project, k=key: read_value(s, who, agent, project=p, key=k))
    token = inbox.run(lambda s: list_memory(s, who, agent, limit=1))[1]
    others = machine(other)
    with pytest.raises(PageTokenInvalid):
        inbox.run(lambda s: list_memory(s, who, others, limit=1, token=token))


def test_streams_of_live_processes_are_listed(tenant: Tenant) -> None:
    inbox, other = tenant.agent(), tenant.agent()

    def opened(session: Any) -> None:
        now, connection = database_now(session), session.connection()
        for recipient, seen_at in ((inbox, now), (other, now), (inbox, now.replace(year=2020))):
            node_id = new_id()
            connection.execute(insert(Node).values(node_id=node_id, seen_at=seen_at))
            connection.execute(
                insert(OpenStream).values(
                    stream_id=new_id(), recipient_id=recipient.id, node_id=node_id, opened_at=now
                )
            )

    inbox.run(opened)
    agent, who = machine(inbox), operator_of(tenant.id)
    assert len(inbox.run(lambda s: list_streams(s, who, agent))) == 1


def test_callbacks_awaiting_approval_are_listed_separately(tenant: Tenant) -> None:
    hooks = Hooks(tenant.database)  # type: ignore[arg-type]  # it is the test's
    one, other = tenant.agent("p", verbs=VERBS), tenant.agent("q", verbs=VERBS)
    stranger = make_tenant(tenant.database).agent("p", verbs=(*VERBS, ScopeAction.READ))
    active = [
        hooks.active(inbox, url=f"https://{n}.example.com/") for n, inbox in enumerate((one, other))
    ]
    hooks.active(stranger, url="https://s.example.com/")
    suspended = hooks.decide(active[1], CallbackTransition.SUSPEND)
    who = operator_of(tenant.id)

    def listed(**said: Any) -> list[bytes]:
        page = tenant.database.run(lambda s: list_for_review(s, who, limit=10, **said))
        assert page.next_token is None
        return [found.id for found in page.items]

    assert listed() == [active[0].id, suspended.id]
    assert listed(agent_id=other.id) == [suspended.id]
    assert listed(status=CallbackStatus.ACTIVE) == [active[0].id]
    assert tenant.database.run(lambda s: count_callbacks(s, who)) == 0
