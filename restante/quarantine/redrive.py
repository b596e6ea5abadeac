"""Redrive or discard one quarantined event. Both record the actor and a reason."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Protocol

from sqlalchemy import bindparam, func, select, update
from sqlalchemy.orm import Session

from restante.errors import RestanteError
from restante.inbox import failures, indexes, ordering, rows, transitions
from restante.inbox.envelope import reset_hops
from restante.inbox.failures import TimelineKind
from restante.inbox.publishing import capacity
from restante.inbox.publishing.append import lock_inboxes
from restante.inbox.rows import (
    WHERE_PK,
    LockedEvent,
    LockedEventRow,
    primary_key,
    select_by_pk,
    update_event,
)
from restante.inbox.search_index import store_state
from restante.lifecycle import State
from restante.notifications.notify import notify
from restante.storage.clock import database_now
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.numbering import load_numbering
from restante.storage.tables.accounts import principal
from restante.storage.tables.inbox import agent_inbox, blocked_event, event_content, queue_entry


class OrderedEventRow(Protocol):
    """The position of an event in its inbox and in its ordering key."""

    sequence_number: int
    ordering_sequence: int


class NotQuarantined(RestanteError):
    """The event is not in quarantine. It may already have been redriven or discarded."""


class RecipientGone(RestanteError):
    """The event's agent was removed, so the event cannot be redriven. Discard it instead."""


class LaterSettled(RestanteError):
    """Later events with this ordering key are already settled. Use force to redrive out of order."""


class Superseded(RestanteError):
    """A newer event has replaced this one, so a redrive would repeat its work. Discard it instead."""


class BeyondDedupHorizon(RestanteError):
    """The event is too old for its agent to detect a duplicate. Use force to redrive it anyway."""


DEDUP_HORIZON = 10_000
"""The number of settled events that an agent is expected to remember for deduplication."""


def redrive(
    session: Session,
    tenant_id: bytes,
    event_id: bytes,
    *,
    actor: str,
    reason: str,
    force: bool = False,
) -> None:
    """Return a quarantined event to its inbox with a new attempt budget and 0 hops.

    The event keeps its id, sequence number and generation. If it has an ordering key, it waits
    behind the key's current head. It remains the head if its project blocks keys on quarantine.

    Raises:
        NotFound: The tenant has no such event.
        NotQuarantined: The event is not in quarantine.
        Superseded: Another event has taken over the work.
        RecipientGone: The agent was removed.
        LaterSettled: Later events of the ordering key are settled, and `force` is false.
        BeyondDedupHorizon: The agent may have forgotten the event, and `force` is false.
    """
    found = find_quarantined(session, tenant_id, event_id)
    # Lock order: the inbox row (for its pending count), the ordering key, then the event.
    lock_inboxes(session, [found.recipient_id])
    row, keys = lock_quarantined(session, found)
    if failures.get_superseded_by(session, event_id) is not None:
        raise Superseded
    check_recipient_exists(session, found.recipient_id)
    if not force:
        check_safe_to_rerun(session, found, keys)
    now = database_now(session)
    key = keys.get(transitions.ordering_key_id(row)) if row.key_hash is not None else None
    state, is_blocked = State.CLAIMABLE, False
    values: dict[str, Any] = {"attempts": 0, "releases": 0, "redriven": True}
    if key is not None and key.head_sequence is None:
        key.head_sequence = row.sequence_number
        ordering.save_keys(session, [key])
        # An event that blocked its key continues from its own fences, which the key has not
        # recorded yet.
        values["fence_base"] = key.fence - row.claim_generation
    elif key is not None and key.head_sequence != row.sequence_number:
        state, is_blocked = State.WAITING, True
    values["state"] = state
    if row.expires_at is not None and row.expires_at <= now:
        values["expires_at"] = None
    else:
        values["due_at"] = row.expires_at
    update_event(session, row, values)
    store_state(session, event_id, state)
    envelope = reset_hops(found.row.envelope)
    session.connection().execute(_UPDATE_CONTENT, {**primary_key(row), "envelope": envelope})
    if is_blocked and key is not None:
        ordering.block_events(session, [(key, row.sequence_number)])
    capacity.add_pending(session, {row.recipient_id: 1})
    failures.leave_quarantine(session, event_id)
    _add_to_timeline(session, row, TimelineKind.REDRIVEN, now, reason, actor)
    notify(session, row.recipient_id, row.project_id)


def discard(
    session: Session, tenant_id: bytes, event_id: bytes, *, actor: str, reason: str
) -> None:
    """Cancel a quarantined event. Its payload is kept until the event is archived."""
    found = find_quarantined(session, tenant_id, event_id)
    row, keys = lock_quarantined(session, found)
    discard_locked(session, row, keys, database_now(session), actor=actor, reason=reason)


def discard_locked(
    session: Session,
    row: LockedEvent,
    keys: transitions.LockedKeys,
    now: datetime,
    *,
    actor: str,
    reason: str,
) -> None:
    """Cancel a quarantined event whose row is locked."""
    _add_to_timeline(session, row, TimelineKind.DISCARDED, now, reason, actor)
    failures.leave_quarantine(session, row.event_id)
    transitions.cancel_or_expire(session, row, State.CANCELLED, now, keys, reason=reason)


def check_recipient_exists(session: Session, recipient_id: bytes) -> None:
    """Raise RecipientGone if the agent was removed."""
    if session.connection().execute(_AGENT_STATUS, {"agent": recipient_id}).scalar() == "removed":
        raise RecipientGone


def check_safe_to_rerun(
    session: Session,
    found: rows.LocatedEvent,
    keys: transitions.LockedKeys,
    *,
    corrected: int = 0,
) -> None:
    """Raise BeyondDedupHorizon or LaterSettled if running the event again needs `force`.

    The caller must hold the locks of the inbox and the ordering key.

    `corrected` is the number of later settled events to allow, because they may be corrections from
    the same job.
    """
    row = found.row
    if load_numbering(session, found.recipient_id).count(after=row.sequence_number) > DEDUP_HORIZON:
        raise BeyondDedupHorizon
    key = keys.get(transitions.ordering_key_id(row)) if row.key_hash is not None else None
    if key is not None and count_later_settled(session, row, key) > corrected:
        raise LaterSettled


def count_later_settled(session: Session, row: OrderedEventRow, key: ordering.OrderingKey) -> int:
    """Count the later events of the same ordering key that are in a final state."""
    connection = session.connection()
    quarantined = connection.execute(
        indexes.select_events(queue_entry, func.count()).where(
            queue_entry.c.recipient_id == key.recipient_id,
            queue_entry.c.project_id == key.project_id,
            queue_entry.c.state == State.QUARANTINED.value,
            agent_inbox.c.key_hash == key.key_hash,
            agent_inbox.c.sequence_number > row.sequence_number,
            agent_inbox.c.sequence_number != (key.head_sequence or 0),
        )
    ).scalar_one()
    waiting = connection.execute(
        select(func.count())
        .select_from(blocked_event)
        .where(
            blocked_event.c.recipient_id == key.recipient_id,
            blocked_event.c.project_id == key.project_id,
            blocked_event.c.key_hash == key.key_hash,
            blocked_event.c.sequence_number > row.sequence_number,
        )
    ).scalar_one()
    head_is_later = (key.head_sequence or 0) > row.sequence_number
    later = key.ordering_sequence - row.ordering_sequence
    return int(later - quarantined - waiting - head_is_later)


def find_quarantined(session: Session, tenant_id: bytes, event_id: bytes) -> rows.LocatedEvent:
    """Locate a tenant's event. Raise NotFound, or NotQuarantined if it is not in an inbox."""
    found = rows.find_tenant_event(session, tenant_id, event_id)
    if found.table != "agent_inbox":
        raise NotQuarantined
    return found


def lock_quarantined(
    session: Session, found: rows.LocatedEvent
) -> tuple[LockedEventRow, transitions.LockedKeys]:
    """Lock the ordering key and then the event. Raise NotQuarantined if it has left."""
    key_id = (found.recipient_id, found.project_id, found.row.key_hash)
    keys = ordering.lock_keys(session, [key_id]) if found.row.key_hash is not None else {}
    row = _LOCK_EVENT.first(session, primary_key(found.row))
    if row is None or State(row.state) is not State.QUARANTINED:
        raise NotQuarantined
    return row, keys


def _add_to_timeline(
    session: Session, row: LockedEvent, kind: TimelineKind, now: datetime, reason: str, actor: str
) -> None:
    failures.add_timeline_entry(
        session,
        row.event_id,
        kind,
        now,
        generation=row.claim_generation,
        reason=reason,
        actor=actor,
    )


_LOCK_EVENT = CompiledStatement(
    select_by_pk(*transitions.TRANSITION_COLUMNS).where(*WHERE_PK).with_for_update(), LockedEventRow
)
_UPDATE_CONTENT = update(event_content).where(
    event_content.c.recipient_id == bindparam("recipient"),
    event_content.c.sequence_number == bindparam("number"),
)
_AGENT_STATUS = select(principal.c.status).where(principal.c.principal_id == bindparam("agent"))
