"""Helpers that read and write agent memory, each in its own transaction."""

from __future__ import annotations

from typing import Any

import orjson

from restante.coordination.memory import (
    Delete,
    KeyWrite,
    Merge,
    Precondition,
    Put,
    StoredEntry,
    read_entry,
    require_writable_project,
    write_one,
)
from restante.coordination.memory_changes import (
    MemoryChanges,
    advance_oldest_revision,
    agents_with_old_tombstones,
    delete_tombstones,
    read_changes,
)
from restante.coordination.state import AgentStatePage, read_state
from restante.coordination.turn import Turn, TurnResult, take_turn
from restante.models.accounts import PrincipalKind
from restante.permissions.principal import Principal
from restante.permissions.scopes import ProjectScope, ScopeAction, TenantScope
from tests.support.factories import AgentInbox, Tenant

ALL = (ScopeAction.READ, ScopeAction.CLAIM, ScopeAction.PUBLISH, ScopeAction.MEMORY)


def make_memory_agent(tenant: Tenant, *slugs: str) -> AgentInbox:
    """Create an agent with memory access in the given projects (default: all)."""
    return tenant.agent(*slugs, verbs=ALL)


def make_memory_service(tenant: Tenant) -> Principal:
    """Create a service that may write any agent's memory."""
    return tenant.principal(PrincipalKind.SERVICE, [TenantScope.MEMORY_WRITE])


def writer_in(tenant: Tenant, slug: str) -> Principal:
    """Create an agent that may only write other agents' memory in one project."""
    return tenant.principal(PrincipalKind.AGENT, [ProjectScope(slug, ScopeAction.PEER_MEMORY)])


def version(number: int) -> Precondition:
    return Precondition(frozenset({number}))


def put(inbox: AgentInbox, key: str, value: Any = 1, **options: Any) -> StoredEntry:
    """Store a Python value, or JSON text given as bytes."""
    text = value if isinstance(value, bytes) else orjson.dumps(value)
    return write(inbox, key, Put(text), **options)


def delete(inbox: AgentInbox, key: str, **options: Any) -> StoredEntry:
    return write(inbox, key, Delete(), **options)


def merge(inbox: AgentInbox, key: str, patch: Any, **options: Any) -> StoredEntry:
    return write(inbox, key, Merge(orjson.dumps(patch)), **options)


def write(
    inbox: AgentInbox,
    key: str,
    change: Put | Merge | Delete,
    *,
    by: Principal | None = None,
    project: str = "p",
    expect: Precondition | None = None,
    notify: bool = False,
) -> StoredEntry:
    writer = by or inbox.agent
    key_write = KeyWrite(
        project=require_writable_project(writer, inbox.id, project),
        key=key,
        change=change,
        expect=expect,
    )
    return inbox.run(lambda s: write_one(s, writer, inbox.id, key_write, notify=notify))


def get(inbox: AgentInbox, key: str, project: str = "p") -> StoredEntry:
    return inbox.run(lambda s: read_entry(s, inbox.agent, project, key))


def since(
    inbox: AgentInbox, revision: int | None = None, *slugs: str, limit: int = 1000
) -> MemoryChanges:
    projects = [
        p for p in inbox.agent.require_any(ScopeAction.READ) if not slugs or p.slug in slugs
    ]
    return inbox.run(
        lambda s: read_changes(s, inbox.agent, projects, after_revision=revision, limit=limit)
    )


def state(inbox: AgentInbox, token: str | None = None, *, limit: int = 1000) -> AgentStatePage:
    return inbox.run(lambda s: read_state(s, inbox.agent, limit=limit, token=token))


def prune_tombstones(inbox: AgentInbox) -> int:
    """Prune the old tombstones of all agents and return how many were deleted."""
    deleted = 0
    for agent_id in inbox.run(lambda s: agents_with_old_tombstones(s, limit=100)):
        inbox.run(lambda s, a=agent_id: advance_oldest_revision(s, a))
        deleted += inbox.run(lambda s, a=agent_id: delete_tombstones(s, a))
    return deleted


def entry_tuples(entries: list[StoredEntry]) -> list[tuple[str, bytes | None, int]]:
    return [(entry.key, entry.value, entry.version) for entry in entries]


def run_turn(inbox: AgentInbox, **parts: Any) -> TurnResult:
    return inbox.run(lambda session: take_turn(session, inbox.agent, Turn(**parts)))


def key_write(inbox: AgentInbox, key: str, value: Any = 1, **values: Any) -> KeyWrite:
    change = Delete(must_exist=False) if value is None else Put(orjson.dumps(value))
    return KeyWrite(project=inbox.tenant.projects["p"], key=key, change=change, **values)
