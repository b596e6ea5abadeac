"""Release leases for an operator, so that events do not wait for a consumer that is stuck.

This is a release without an error, made in the holder's place. The holder's generation fails the
fence from then on, also if nobody has claimed the event again. The attempt is given back, and the
release does not count towards `max_releases`.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime

from sqlalchemy.orm import Session

from restante.accounts.clients import Client
from restante.accounts.operators import Administrator
from restante.audit.chain import record
from restante.audit.entries import Action, AuditEntry
from restante.inbox import failures, ordering, transitions
from restante.inbox.failures import TimelineKind
from restante.inbox.rows import LockedEventRow, select_by_event_id, select_by_pk
from restante.lifecycle import ClaimEnd, Lease, State, check_fence
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.inbox import agent_inbox

MAX_LEASES = 200
"""The most leases that a caller should release in one transaction."""


def release_leases(
    session: Session,
    administrator: Administrator,
    agent: Client,
    generations: Mapping[bytes, int],
    *,
    reason: str | None = None,
) -> list[bytes]:
    """Release the leases that are still live, and write an audit entry for each.

    An event becomes pending at once. It is cancelled instead if that was requested, and it expires
    if its deadline has passed.

    Args:
        session: The open transaction.
        administrator: The caller.
        agent: The owner of the inbox, which the caller has loaded for its tenant.
        generations: The claim generation to release, by event id. An event is skipped if that
            claim has ended, or if the event is not in the agent's inbox.
        reason: Text for the timeline and the audit log.

    Returns:
        The ids of the events whose lease was released, in sequence order.
    """
    administrator.require(Permission.EVENTS_REDRIVE)
    rows, keys = _lock_events(session, agent.id, generations)
    now, actor = database_now(session), administrator.audit.actor
    live = [row for row in rows if _holds_lease(row, generations[row.event_id], now)]
    for row in live:
        failures.add_timeline_entry(
            session,
            row.event_id,
            TimelineKind.LEASE_RELEASED,
            now,
            generation=row.claim_generation,
            consumer=row.consumer,
            reason=reason,
            actor=actor.id or actor.kind,
        )
        if transitions.end_if_unwanted(session, row, now, keys) is None:
            transitions.requeue(
                session,
                row,
                now,
                until=None,
                attempts=row.attempts - 1,
                claim_ended_by=ClaimEnd.RELEASED,
            )
    tenant_id, by = administrator.tenant_id, administrator.audit
    for row in live:
        target = encode_id(Prefix.EVENT, row.event_id)
        record(session, AuditEntry(tenant_id, by, Action.EVENT_RELEASE, target, reason=reason))
    return [row.event_id for row in live]


def _holds_lease(row: LockedEventRow, generation: int, now: datetime) -> bool:
    lease = Lease(
        State(row.state), row.claim_generation, row.claim_expires_at, ClaimEnd(row.claim_ended_by)
    )
    return check_fence(lease, generation, now) is None


def _lock_events(
    session: Session, recipient_id: bytes, event_ids: Mapping[bytes, int]
) -> tuple[list[LockedEventRow], transitions.LockedKeys]:
    """Lock the events' ordering keys, and then the events in ascending order."""
    connection, in_inbox = session.connection(), agent_inbox.c.recipient_id == recipient_id
    found = connection.execute(
        select_by_event_id(*transitions.TRANSITION_COLUMNS).where(
            agent_inbox.c.event_id.in_(list(event_ids)), in_inbox
        )
    ).all()
    key_ids = {transitions.ordering_key_id(row) for row in found if row.key_hash is not None}
    keys = ordering.lock_keys(session, key_ids) if key_ids else {}
    locked = connection.execute(
        select_by_pk(*transitions.TRANSITION_COLUMNS)
        .where(in_inbox, agent_inbox.c.sequence_number.in_([row.sequence_number for row in found]))
        .order_by(agent_inbox.c.sequence_number)
        .with_for_update()
    )
    return list(map(LockedEventRow._make, locked)), keys
