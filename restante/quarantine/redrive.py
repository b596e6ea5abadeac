"""Redrive or discard one quarantined event. Both record the actor and a reason."""

from __future__ import annotations

from sqlalchemy import func, select
from sqlalchemy.orm import Session

from restante.errors import RestanteError
from restante.inbox.events import failures, lookup, rows
from restante.inbox.events.envelope import reset_hops
from restante.inbox.events.lookup import LocatedEvent, StoredRow
from restante.inbox.state import locks, ordering, transitions
from restante.inbox.state.append import lock_inboxes
from restante.lifecycle import State, Trigger
from restante.models.accounts import Client
from restante.models.types import not_null
from restante.storage.numbering import count_positions, load_numbering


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
    found = get_quarantined(session, tenant_id, event_id)
    # Lock order: the inbox row (for its pending count), the ordering key, then the event.
    lock_inboxes(session, [found.recipient_id])
    locked = lock_quarantined(session, found)
    if failures.find_superseded_by(session, event_id) is not None:
        raise Superseded
    check_recipient_exists(session, found.recipient_id)
    if not force:
        check_safe_to_rerun(session, found, locked.keys)
    transitions.apply_trigger(session, locked, Trigger.REDRIVE, note=reason, actor=actor)
    envelope = reset_hops(locked.rows[event_id].envelope)
    rows.replace_envelope(session, found.row, envelope)
    transitions.reopen_waits(session, locked.rows[event_id])


def discard(
    session: Session, tenant_id: bytes, event_id: bytes, *, actor: str, reason: str
) -> None:
    """Cancel a quarantined event. Its payload is kept until the event is archived."""
    found = get_quarantined(session, tenant_id, event_id)
    locked = lock_quarantined(session, found)
    transitions.apply_trigger(session, locked, Trigger.DISCARD, note=reason, actor=actor)


def is_removed(session: Session, agent_id: bytes) -> bool:
    """Return whether an agent was removed."""
    return session.scalar(select(Client.status).where(Client.principal_id == agent_id)) == "removed"


def check_recipient_exists(session: Session, recipient_id: bytes) -> None:
    """Raise RecipientGone if the agent was removed."""
    if is_removed(session, recipient_id):
        raise RecipientGone


def check_safe_to_rerun(
    session: Session, found: LocatedEvent[StoredRow], keys: ordering.LockedKeys
) -> None:
    """Raise BeyondDedupHorizon or LaterSettled if running the event again needs `force`.

    The caller must hold the locks of the inbox and the ordering key.
    """
    row = found.row
    if load_numbering(session, found.recipient_id).count(after=row.sequence_number) > DEDUP_HORIZON:
        raise BeyondDedupHorizon
    key = keys.get(ordering.key_id(row))
    if key is not None and _count_settled_after(session, key, not_null(row.ordering_sequence)) > 0:
        raise LaterSettled


def _count_settled_after(session: Session, key: ordering.LockedKey, position: int) -> int:
    unsettled = ordering.select_open_positions(key.recipient_id, key.project_id, [key.key_hash])
    query = select(func.count()).where(unsettled.c.ordering_sequence > position)
    return count_positions(position, key.ordering_sequence) - session.execute(query).scalar_one()


def get_quarantined(session: Session, tenant_id: bytes, event_id: bytes) -> LocatedEvent[StoredRow]:
    """Locate a tenant's event. Raise NotFound, or NotQuarantined if it is not in an inbox."""
    found = lookup.get_tenant_event(session, tenant_id, event_id, StoredRow)
    if found.table != "agent_inbox":
        raise NotQuarantined
    return found


def lock_quarantined(session: Session, found: LocatedEvent[StoredRow]) -> locks.LockedEvents:
    """Lock the ordering key and then the event. Raise NotQuarantined if it has left."""
    locked = locks.lock_events(session, [found.row]).where(lambda e: e.state == State.QUARANTINED)
    if not locked.rows:
        raise NotQuarantined
    return locked
