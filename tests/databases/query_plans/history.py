"""Insert the rows that accumulate beside the events while a server is in use."""

from __future__ import annotations

import os
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import Column, Connection, insert, text

from restante.lifecycle import State
from restante.models import metadata
from restante.models.base import TABLE_PREFIX
from restante.models.types import ConvertedText, without_conversion
from restante.reporting.stats.samples import GLOBAL_SCOPE, Measure
from tests.support.factories import AgentInbox

AT = object()
"""Stands for the time of the row."""

HISTORY: dict[str, dict[str, Any]] = {
    "a2a_entry": {},
    "a2a_message": {},
    "a2a_task": {"idle_since": AT},
    "archived_event": {"state": State.COMPLETED},
    "assignment": {"state": "completed", "ended_at": AT},
    "assignment_event": {},
    "assignment_routing": {},
    "assignment_sticky": {},
    "audit_entry": {},
    "callback_attempt": {},
    "callback_challenge": {},
    "callback_response": {},
    "claim_record": {},
    "event_correlation": {},
    "event_failure": {},
    "event_history": {},
    "idempotency_key": {},
    "inbox_history": {},
    "lease_lapse": {},
    "memory_entry": {"deleted_at": AT},
    "notification": {"notification_id": None},
    "publication_key": {},
    "refresh_family": {},
    "refresh_token": {},
    "revoked_token": {},
    "room_post": {},
    "sample": {"scope": GLOBAL_SCOPE, "measure": Measure.PENDING},
    "scheduled_event": {"state": State.CANCELLED, "finished_at": AT},
    "signature_nonce": {},
    "supersede_key": {},
    "tenant_history": {},
    "bulk_job_item": {},
    "bulk_job": {"state": "done", "finished_at": AT},
    "used_assertion": {},
}
"""The tables that grow with use, each with the values that cannot be derived from a column's type."""


def add_history(connection: Connection, inbox: AgentInbox, numbers: range, at: datetime) -> None:
    """Insert one row per number into each table, dated just before `at` and expiring a day later."""
    owners = {
        **dict.fromkeys(("recipient_id", "agent_id", "principal_id"), inbox.id),
        **dict.fromkeys(("tenant_id", "chain_id"), inbox.tenant.id),
        "project_id": inbox.tenant.projects["p"].id,
    }
    for name, given in HISTORY.items():
        table = metadata.tables[TABLE_PREFIX + name]
        required = [c for c in table.c if not c.nullable and c.server_default is None]
        rows = []
        for number in numbers:
            time = at - timedelta(seconds=number)
            row = {c.name: owners.get(c.name) or _make_value(c, number, time) for c in required}
            rows.append(row | {key: time if v is AT else v for key, v in given.items()})
        connection.execute(insert(without_conversion(table)), rows)
    connection.commit()
    names = ", ".join(TABLE_PREFIX + name for name in HISTORY)
    connection.execute(text(f"ANALYZE TABLE {names}")).all()


def _make_value(column: Column[Any], number: int, time: datetime) -> Any:
    if isinstance(column.type, ConvertedText):
        return next(iter(column.type.load)) if isinstance(column.type.load, type) else "[]"
    kind = column.type.python_type
    if kind is datetime:
        return time + timedelta(days=column.name in ("expires_at", "prune_at"))
    if kind is bytes:
        return os.urandom(getattr(column.type, "length", None) or 2)
    return kind(number)
