"""Measure what publishing adds to a tenant's usage, and what the same request frees.

These are predictions of the next measurement by `stats.usage`. See `quotas.volume` for the check.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial

from sqlalchemy import func, select, tuple_

from restante.accounts.quotas.volume import Growth
from restante.inbox.publishing.prepare import EventBatch
from restante.inbox.publishing.publication import NewEvent
from restante.inbox.rows import select_by_event_id
from restante.lifecycle import PENDING_STATES, State
from restante.permissions.principal import Principal
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.tables.inbox import agent_inbox, scheduled_event, supersede_key


def measure_growth(batch: EventBatch, other_bytes: int = 0) -> Growth:
    """Return the growth from a batch's new events. Duplicates of earlier events add nothing."""
    pending = [event for event in batch.events if not event.quarantined]
    size = other_bytes + sum([len(event.payload) for event in batch.events])
    growth = Growth(batch.tenant_id, len(pending), size, batch.recipients.quotas)
    if newer := [event for event in pending if event.supersedes]:
        growth.count_freed_events = partial(_count_superseded, newer=newer)
    return growth


def sum_dropped_payloads(session: Session, agent: Principal, acked_ids: Collection[bytes]) -> int:
    """Return the bytes that an agent's acks have freed. A payload that is kept still counts."""
    keeping = [project.id for project in agent.projects.values() if project.keep_payload_seconds]
    query = select_by_event_id(func.sum(agent_inbox.c.payload_bytes)).where(
        agent_inbox.c.event_id.in_(acked_ids), agent_inbox.c.project_id.not_in(keeping)
    )
    return int(session.scalar(query) or 0)


def _count_superseded(session: Session, newer: Sequence[NewEvent]) -> int:
    """Count the events that `newer` will end, including each other. Their payloads stay."""
    keys = {(event.recipient_id, event.project_id, event.supersedes) for event in newer}
    state = func.coalesce(agent_inbox.c.state, scheduled_event.c.state)
    expiry = scheduled_event.c.expires_at  # Only its timer ends a scheduled event that has expired.
    older = (
        select(func.count())
        .select_from(supersede_key)
        .outerjoin(agent_inbox, agent_inbox.c.event_id == supersede_key.c.event_id)
        .outerjoin(scheduled_event, scheduled_event.c.event_id == supersede_key.c.event_id)
        .where(
            tuple_(*supersede_key.c["recipient_id", "project_id", "key_hash"]).in_(keys),
            state.in_([State.SCHEDULED, *PENDING_STATES]),
            expiry.is_(None) | (expiry > database_now(session)),
        )
    )
    return len(newer) - len(keys) + session.execute(older).scalar_one()
