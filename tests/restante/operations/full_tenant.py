"""A tenant that has rows in every table that can belong to a tenant."""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from datetime import datetime
from enum import EnumType
from typing import Any

from sqlalchemy import Column, Table, insert, select, update

from restante.accounts.suspension import set_suspended
from restante.audit.chain import record_entry
from restante.audit.entries import IN_PROCESS, Action, NewAuditEntry
from restante.ids import Prefix, encode_id
from restante.models import metadata
from restante.models.accounts import Tenant
from restante.models.auth import Credential, Login
from restante.models.notifications import Node, OpenStream
from restante.models.policies import POLICIES, Owner
from restante.models.types import ConvertedText, as_stored, without_conversion
from restante.storage.clock import database_now
from restante.storage.transaction import Database
from tests.support.factories import AgentInbox, make_tenant, pass_time

Dump = dict[Table, set[tuple[Any, ...]]]

# The tables that `_add_events` and the factories fill through the engine.
_REAL_TABLES = {
    f"restante_{name}"
    for name in (
        *("tenant", "project", "principal", "granted_scope", "inbox", "audit_chain", "audit_entry"),
        *("agent_inbox", "event_content", "scheduled_event", "archived_event", "event_failure"),
        *("queue_entry", "lease_entry", "timer_entry", "ordering_key", "blocked_event"),
        *("event_correlation", "notification"),
    )
}
# Every other table gets one generated row for each entry here, or else one.
_VARIANTS: dict[str, list[dict[str, Any]]] = {
    "assignment": [
        {"state": "unroutable", "policy": "sticky", "candidates": None, "due_at": None},
        {"state": "assigned", "policy": "sticky", "candidates": None, "ended_at": None},
    ],
    "callback": [
        {"mode": "notify", "status": "active", "removed_at": None, "projects": None},
        {"mode": "notify", "status": "removed", "due_at": None, "challenge_due_at": None},
    ],
    "device_authorization": [{"status": "approved"}],
    "event_run": [{"report": "{}"}],
    "room": [{"skips": None}],
    "member_channel": [{"format": "ntfy", "history": b"{}"}],
    "memory_entry": [{"deleted_at": None}, {"value": None}],
    "member": [{"role": "tenant_admin", "status": "active"}],
    "member_session": [{"method": "link"}],
    "schedule": [{"delayed_reason": None}],
    "sign_in_link": [{"purpose": "invite"}],
    "bulk_job": [
        {"action": "discard", "state": "running", "actor_kind": "command"}
        | dict.fromkeys(("finished_at", "canary_id"))
    ],
}


def dump(database: Database) -> Dump:
    """Return all rows of all tables."""
    return database.run(
        lambda session: {
            table: set(map(tuple, session.execute(select(*map(as_stored, table.c)))))
            for table in metadata.sorted_tables
        }
    )


@dataclass
class FullTenant:
    """A tenant whose names and content contain `marker`."""

    database: Database
    marker: str
    inbox: AgentInbox
    quarantined_id: bytes = b""
    ids: dict[Column[Any], Any] = field(default_factory=dict)
    _filled: set[Table] = field(default_factory=set)

    @property
    def id(self) -> bytes:
        return self.inbox.tenant.id

    @property
    def public_id(self) -> str:
        return encode_id(Prefix.TENANT, self.id)

    def set_suspended(self, *, suspended: bool) -> None:
        self.database.run(
            lambda s: set_suspended(s, self.public_id, suspended=suspended, audit=IN_PROCESS)
        )

    def fill(self, table: Table) -> None:
        """Add generated rows to a table, for each way in which a row can be owned."""
        if table in self._filled or table.name in _REAL_TABLES:
            return
        self._filled.add(table)
        now = self.database.run(database_now)
        for owner in POLICIES[table].owners or (None,):
            for variant in _VARIANTS.get(table.name.removeprefix("restante_"), [{}]):
                row = {column.name: self._generate(column, now) for column in table.c} | variant
                for key in table.foreign_keys:
                    row[key.parent.name] = self._find_owner(Owner(key.parent.name, key.column))
                if owner is not None:
                    row[owner.column] = self._find_owner(owner)
                self.database.run(
                    lambda s, row=row: s.execute(insert(without_conversion(table)), row)
                )
                for column in table.c:
                    self.ids.setdefault(column, row[column.name])

    def fill_empty_tables(self) -> None:
        """Add generated rows to the tables that have none. The database has no other tenant."""
        for table, rows in dump(self.database).items():
            if rows:
                self._filled.add(table)
                self.ids = dict(zip(table.c, min(rows, key=repr), strict=True)) | self.ids
        for table in POLICIES:
            self.fill(table)

    def _find_owner(self, owner: Owner) -> Any:
        self.fill(owner.parent.table)
        found = self.ids[owner.parent]
        return found if owner.prefix is None else encode_id(owner.prefix, found)

    def _generate(self, column: Column[Any], now: datetime) -> Any:
        if isinstance(column.type, ConvertedText):
            load = column.type.load
            return next(iter(load)).value if isinstance(load, EnumType) else "{}"
        kind, length = column.type.python_type, getattr(column.type, "length", None)
        known = {"tenant_id": self.id, "agent_id": self.inbox.id, "principal_id": self.inbox.id}
        if column.name in known and not (column.primary_key and len(column.table.primary_key) == 1):
            return known[column.name]
        if column is OpenStream.__table__.c.node_id:
            return self._find_owner(Owner("node_id", Node.__table__.c.node_id))
        if column is Login.__table__.c.family_id:  # A login's credential has the same id.
            return self._find_owner(Owner("family_id", Credential.__table__.c.credential_id))
        if column.name == "url":
            return f"https://{self.marker}.example/hook"
        if kind is bytes:
            return b'{"a":"%s"}' % self.marker.encode() if length is None else os.urandom(length)
        if kind is str:
            return self.marker[:length]
        return {datetime: now, bool: False}.get(kind, 0)


def make_full_tenant(database: Database, marker: str) -> FullTenant:
    """Create a tenant with rows in all of its tables. This advances the clock by 31 days."""
    full = start_full_tenant(database, marker)
    for table, policy in POLICIES.items():
        if policy.owners:
            full.fill(table)
    return full


def start_full_tenant(database: Database, marker: str) -> FullTenant:
    """Create a tenant with events in every state. This advances the clock by 31 days."""
    full = FullTenant(database, marker, make_tenant(database).agent())
    rename = update(Tenant).where(Tenant.tenant_id == full.id).values(name=marker)
    database.run(lambda session: session.execute(rename))
    created = NewAuditEntry(full.id, IN_PROCESS, Action.AGENT_CREATE, reason=marker)
    database.run(lambda session: record_entry(session, created))
    _add_events(full)
    return full


def _add_events(full: FullTenant) -> None:
    inbox, marker = full.inbox, full.marker
    fields: dict[str, Any] = {"payload": b'"%s"' % marker.encode(), "correlation_id": marker}
    archived = inbox.publish(ordering_key="old", **fields)
    inbox.fail(inbox.take_one())
    inbox.ack(inbox.take_one(), result=fields["payload"])
    pass_time(full.database, days=31)
    inbox.retain()
    full.quarantined_id = inbox.publish(ordering_key="quarantined", **fields).event_id
    inbox.reject(inbox.take_one(), marker)
    leased = inbox.publish(ordering_key=marker, **fields)
    inbox.take_one()
    inbox.publish(ordering_key=marker)
    inbox.publish(type="expiring", expires_in_seconds=3_600, **fields)
    scheduled = inbox.publish(delay_seconds=3_600, **fields)
    for name, column, value in (
        ("tenant", "tenant_id", full.id),
        ("project", "project_id", inbox.tenant.projects["p"].id),
        ("principal", "principal_id", inbox.id),
        ("agent_inbox", "event_id", leased.event_id),
        ("scheduled_event", "event_id", scheduled.event_id),
        ("archived_event", "event_id", archived.event_id),
    ):
        full.ids[metadata.tables[f"restante_{name}"].c[column]] = value
