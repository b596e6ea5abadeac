"""Find out which optional features are in use, so that the console can leave out the others."""

from __future__ import annotations

from sqlalchemy import exists, select
from sqlalchemy.orm import Session

from restante.models.accounts import Client, PrincipalKind
from restante.models.coordination import Assignment, MemoryEntry, Room


def list_unused_features(session: Session, tenant_id: bytes) -> set[str]:
    """Return those of `assignments`, `rooms` and `services` of which the tenant has none."""
    checks = {
        "assignments": exists().where(Assignment.tenant_id == tenant_id),
        "rooms": exists().where(Room.tenant_id == tenant_id),
        "services": exists().where(
            Client.tenant_id == tenant_id, Client.kind == PrincipalKind.SERVICE.value
        ),
    }
    row = session.execute(select(*checks.values())).one()
    return {name for name, is_used in zip(checks, row, strict=True) if not is_used}


def has_memory(session: Session, agent_id: bytes) -> bool:
    """Return whether the agent's memory has a key, including a recently deleted one."""
    return bool(session.scalar(select(exists().where(MemoryEntry.agent_id == agent_id))))
