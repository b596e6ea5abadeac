"""Keep the payloads of completed events for operators, in projects with `keep_payload_seconds`.

The payloads are copied to their own table, which no request of an agent reads. The cleanup job
deletes them when they expire.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from datetime import datetime, timedelta

from sqlalchemy import bindparam, insert, select

from restante.inbox.rows import IS_LISTED, join_content, select_by_pk
from restante.lifecycle import LockedEvent
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.mysql.rendering import as_range
from restante.storage.statements import CompiledStatement
from restante.storage.tables.inbox import agent_inbox, event_content, kept_payload
from restante.storage.types import Instant


def keep_payloads(
    session: Session, agent: Principal, events: Iterable[LockedEvent], now: datetime
) -> None:
    """Copy the payloads of an agent's locked events before they are dropped. It adds no round trip."""
    seconds = {p.id: p.keep_payload_seconds for p in agent.allowed_projects(ScopeAction.CLAIM)}
    numbers: dict[int, list[int]] = defaultdict(list)
    for event in events:
        if kept_for := seconds.get(event.project_id):
            numbers[kept_for].append(event.sequence_number)
    for kept_for, listed in numbers.items():
        until = now + timedelta(seconds=kept_for)
        _KEEP.defer(session, {"recipient": agent.id, "numbers": as_range(listed), "until": until})


def load_kept_payload(session: Session, event_id: bytes) -> bytes | None:
    """Return a completed event's payload, or None if it was not kept or its time has passed."""
    query = select(kept_payload.c.payload).where(
        kept_payload.c.event_id == event_id, kept_payload.c.expires_at > database_now(session)
    )
    return session.scalar(query)


_KEEP = CompiledStatement(
    insert(kept_payload).from_select(
        ["event_id", "recipient_id", "payload", "expires_at"],
        join_content(
            select_by_pk(
                agent_inbox.c.event_id,
                agent_inbox.c.recipient_id,
                event_content.c.payload,
                bindparam("until", type_=Instant),
            )
        ).where(*IS_LISTED),
    )
)
