"""Memory queries use indexes, however many keys an agent has."""

from __future__ import annotations

import pytest
from sqlalchemy import insert, text

from restante.accounts import caps
from restante.coordination.memory import KeyWrite, Put, write_one
from restante.coordination.memory_changes import read_changes
from restante.coordination.state import read_state
from restante.ids import new_id
from restante.models.coordination import AgentMemory, MemoryEntry
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import database_now
from tests.restante.coordination.memory_helpers import make_memory_agent
from tests.support.databases.plans import cost_of
from tests.support.factories import AgentInbox, Tenant

pytestmark = [pytest.mark.slow, pytest.mark.servers_only]
KEYS = 4_000


@pytest.fixture
def inbox(tenant: Tenant) -> AgentInbox:
    """An agent with thousands of keys in `p`, among others with as many; every tenth is a tombstone."""
    one = make_memory_agent(tenant)
    for agent in (one, make_memory_agent(tenant)):
        fill(agent)
    with tenant.database.engine.begin() as connection:
        connection.execute(text("ANALYZE TABLE restante_memory_entry"))
    return one


def fill(agent: AgentInbox) -> None:
    now = agent.run(database_now)
    rows = [
        {
            "agent_id": agent.id,
            "project_id": agent.tenant.projects["p"].id,
            "key_hash": new_id() * 2,
            "entry_key": f"k{number}",
            "revision": number,
            "value": None if number % 10 == 0 else b"1",
            "value_bytes": 1,
            "updated_at": now,
            "deleted_at": now if number % 10 == 0 else None,
            "writer": agent.agent.public_id,
        }
        for number in range(1, KEYS + 1)
    ]
    values = {"agent_id": agent.id, "tenant_id": agent.tenant.id, "memory_revision": KEYS}
    agent.run(lambda s: s.execute(insert(MemoryEntry), rows))
    agent.run(lambda s: s.execute(insert(AgentMemory), values))


def test_reading_changes_reads_few_rows(inbox: AgentInbox) -> None:
    projects = inbox.agent.allowed_projects(ScopeAction.READ)

    def read(after: int, limit: int) -> int:
        return cost_of(
            inbox.database,
            lambda s: read_changes(s, inbox.agent, projects, after_revision=after, limit=limit),
        ).rows

    # Each returned row is read twice, plus a small read-ahead.
    assert read(KEYS - 10, 1_000) <= 60
    assert read(0, 10) <= 300


def test_state_page_reads_few_rows(inbox: AgentInbox) -> None:
    cost = cost_of(inbox.database, lambda s: read_state(s, inbox.agent, limit=100, token=None))
    assert cost.rows <= 1_000


def test_write_reads_one_key_and_counts_only_for_new_keys(inbox: AgentInbox) -> None:
    def put(key: str) -> int:
        write = KeyWrite(project=inbox.tenant.projects["p"], key=key, change=Put(b"2"))
        return cost_of(inbox.database, lambda s: write_one(s, inbox.agent, inbox.id, write)).rows

    first = put("new")
    assert KEYS * 0.9 <= first <= KEYS * 2 + 100  # counted along an index
    assert put("new") <= 20
    assert caps.MEMORY_KEYS.limit == 10_000
