"""Find out which optional features are in use, so that the console can leave out the others."""

from __future__ import annotations

from sqlalchemy import exists, select

from restante.permissions.principal import PrincipalKind
from restante.session import Session
from restante.storage.tables.accounts import principal
from restante.storage.tables.coordination import assignment, memory_entry, room


def list_unused_features(session: Session, tenant_id: bytes) -> set[str]:
    """Return those of `assignments`, `rooms` and `services` of which the tenant has none."""
    checks = {
        "assignments": exists().where(assignment.c.tenant_id == tenant_id),
        "rooms": exists().where(room.c.tenant_id == tenant_id),
        "services": exists().where(
            principal.c.tenant_id == tenant_id, principal.c.kind == PrincipalKind.SERVICE.value
        ),
    }
    row = session.execute(select(*checks.values())).one()
    return {name for name, is_used in zip(checks, row, strict=True) if not is_used}


def has_memory(session: Session, agent_id: bytes) -> bool:
    """Return whether the agent's memory has a key, including a recently deleted one."""
    return bool(session.scalar(select(exists().where(memory_entry.c.agent_id == agent_id))))
