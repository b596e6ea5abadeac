"""Keep the payloads of completed events for members, in projects with `keep_payload_seconds`.

The payloads are copied to their own table, which no request of an agent reads. The cleanup job
deletes them when they expire, together with the results of their events' steps.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta

from sqlalchemy import bindparam, insert, select
from sqlalchemy.orm import Session

from restante.inbox.events import steps
from restante.inbox.events.batch_size import fit_events
from restante.inbox.events.rows import IS_LISTED, join_content, select_by_pk
from restante.lifecycle import EventRow
from restante.models.inbox import EventContent, EventStep, InboxEvent, KeptPayload
from restante.models.types import Instant
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import database_now
from restante.storage.mysql.rendering import as_range
from restante.storage.prune import BATCH_SIZE
from restante.storage.statements import BulkDelete, CompiledStatement
from restante.storage.tenant_status import not_suspended


def keep_payloads(
    session: Session, agent: Principal, events: Iterable[EventRow], now: datetime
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
    return load_kept_payloads(session, [event_id]).get(event_id)


def load_kept_payloads(session: Session, event_ids: Sequence[bytes]) -> dict[bytes, bytes | None]:
    """Return the payloads that are still kept for these events, by id."""
    query = select(KeptPayload.event_id, KeptPayload.payload).where(
        KeptPayload.event_id.in_(event_ids), KeptPayload.expires_at > database_now(session)
    )
    return {row.event_id: row.payload for row in session.execute(query)}


def prune_kept_payloads(session: Session) -> int:
    """Delete one batch of expired payloads with the results of their steps. Return how many."""
    expired = select(KeptPayload.event_id).where(
        KeptPayload.expires_at < database_now(session), not_suspended(KeptPayload)
    )
    batch = expired.order_by(KeptPayload.expires_at).limit(BATCH_SIZE)
    locked = session.scalars(batch.with_for_update(skip_locked=True)).all()
    event_ids = fit_events(session, locked, KeptPayload.__table__, EventStep.__table__)
    _DELETE.defer(session, [(event_id,) for event_id in sorted(event_ids)])
    steps.drop_results(session, event_ids)
    return len(event_ids)


_DELETE = BulkDelete(KeptPayload)
_KEEP = CompiledStatement(
    insert(KeptPayload).from_select(
        ["event_id", "recipient_id", "payload", "expires_at"],
        join_content(
            select_by_pk(
                InboxEvent.event_id,
                InboxEvent.recipient_id,
                EventContent.payload,
                bindparam("until", type_=Instant),
            )
        ).where(*IS_LISTED),
    )
)
