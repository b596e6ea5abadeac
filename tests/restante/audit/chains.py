"""Write and read the entries of an audit chain."""

from __future__ import annotations

from typing import Any

from sqlalchemy import select

from restante.audit.chain import record_entry
from restante.audit.entries import Action, Actor, ActorKind, AuditContext, NewAuditEntry
from restante.ids import new_id
from restante.models.audit import AuditEntry
from tests.support.databases.per_worker import TestDatabase

TENANT = new_id()
BY = AuditContext(Actor(ActorKind.MEMBER, "opr_1"), "192.0.2.7", "req-1")


def add_entries(database: TestDatabase, *reasons: str, tenant_id: bytes | None = TENANT) -> None:
    for reason in reasons:
        entry = NewAuditEntry(tenant_id, BY, Action.AGENT_PAUSE, "agt_1", reason=reason)
        database.run(lambda s, e=entry: record_entry(s, e))


def load_entries(database: TestDatabase, chain_id: bytes = TENANT) -> list[Any]:
    query = select(AuditEntry.__table__).where(AuditEntry.chain_id == chain_id)
    return database.run(
        lambda s: s.connection().execute(query.order_by(AuditEntry.number)).mappings().all()
    )
