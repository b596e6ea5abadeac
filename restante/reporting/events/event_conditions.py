"""The SQL conditions of the event search."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import ColumnElement, Table, case, select

from restante.inbox.events.envelope import has_field
from restante.inbox.events.indexes import is_event_of
from restante.inbox.events.publication import hash_key
from restante.inbox.events.rows import HAS_FAILED
from restante.inbox.reading.event_filter import EventFilter
from restante.lifecycle import PENDING_STATES, STATUS_BY_STATE, State, Status
from restante.models.inbox import EventContent, EventFailure, InboxEvent, ScheduledEvent
from restante.storage.text import equals_text


def get_table(filters: EventFilter) -> Table:
    """Return the table to search. Scheduled events match only if the filter has that status."""
    return ScheduledEvent.__table__ if filters.status is Status.SCHEDULED else InboxEvent.__table__


def build_conditions(filters: EventFilter, now: datetime) -> list[ColumnElement[bool]]:
    """Return the `LIST_FILTERS` as SQL conditions, except for the inbox and the time range."""
    table = get_table(filters)
    envelope = _ENVELOPE if table is InboxEvent.__table__ else table.c.envelope
    keys = (
        (table.c.project_id, filters.project_id),
        (table.c.key_hash, filters.ordering_key and hash_key(filters.ordering_key)),
    )
    texts = ((table.c.type, filters.type), (table.c.sender, filters.sender))
    conditions = [column == value for column, value in keys if value]
    conditions += [equals_text(column, text) for column, text in texts if text]
    if filters.status is not None and table is InboxEvent.__table__:
        states = [s.value for s, status in STATUS_BY_STATE.items() if status is filters.status]
        conditions.append(select_effective_state(now).in_(states))
    if filters.only_retries:
        conditions.append(HAS_FAILED)
    if filters.failure_signature is not None:
        signature = select(EventFailure.failure_signature).where(
            EventFailure.event_id == table.c.event_id,
            EventFailure.quarantined_at.is_not(None),
        )
        conditions.append(signature.correlate(table).scalar_subquery() == filters.failure_signature)
    fields = {"id": filters.sender_id, "correlation_id": filters.correlation_id}
    return conditions + [has_field(envelope, name, text) for name, text in fields.items() if text]


_ENVELOPE = (
    select(EventContent.envelope)
    .where(is_event_of(EventContent.__table__))
    .correlate(InboxEvent)
    .scalar_subquery()
)


def select_effective_state(now: datetime) -> ColumnElement[int]:
    """Return `lifecycle.effective_state` as SQL, without telling the pending states apart."""
    event = InboxEvent
    is_pending = event.state.in_([state.value for state in PENDING_STATES])
    return case(
        (event.claim_expires_at <= now, State.CLAIMABLE.value),
        (is_pending & (event.expires_at <= now), State.EXPIRED.value),
        else_=event.state,
    )
