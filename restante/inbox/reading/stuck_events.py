"""Find events that keep reporting an outage. They never reach quarantine, so they need an alert."""

from __future__ import annotations

from datetime import datetime
from typing import NamedTuple

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.clients import load_agents
from restante.ids import Prefix, encode_id
from restante.inbox.state.outages import MAX_REPORT_GAP
from restante.lifecycle import ENDED_STATES
from restante.models.accounts import Client
from restante.models.inbox import InboxEvent, InboxOutage
from restante.models.types import not_null


class StuckEvent(NamedTuple):
    """An event's public ID and first claim, with its agent and the agent's last reason."""

    event_id: str
    first_claimed_at: datetime
    agent: Client
    reason: str | None


def list_stuck_events(
    session: Session, tenant_id: bytes, now: datetime, *, limit: int
) -> list[StuckEvent]:
    """Return at most one stuck event for each of a tenant's agents."""
    outage, event = InboxOutage, InboxEvent
    query = (
        select(event.event_id, event.first_claimed_at, outage.recipient_id, outage.reason)
        .join_from(InboxOutage, InboxEvent, event.event_id == outage.stuck_event_id)
        .where(
            outage.tenant_id == tenant_id,
            event.claimed_at > now - MAX_REPORT_GAP,
            event.state.not_in([state.value for state in ENDED_STATES]),
        )
        .limit(limit)
    )
    rows = session.execute(query).all()
    agents = load_agents(session, tenant_id, [row.recipient_id for row in rows])
    return [
        StuckEvent(encode_id(Prefix.EVENT, event_id), not_null(first_claimed_at), agent, reason)
        for (event_id, first_claimed_at, _, reason), agent in zip(rows, agents, strict=True)
    ]
