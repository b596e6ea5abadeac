"""Measure what is stored with events, for the batches that delete, move or change them."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from sqlalchemy import Table, func, select
from sqlalchemy.orm import Session

from restante.inbox.events import steps
from restante.inbox.events.rows import join_content, select_by_event_id
from restante.models.inbox import EventContent, EventStep, InboxEvent, ScheduledEvent
from restante.models.types import AnySelect
from restante.storage.batches import add_sums, fit_batch, row_bytes, select_bytes

PAYLOAD_TABLES = (InboxEvent.__table__, ScheduledEvent.__table__)
"""The tables that measure the payloads of unfinished events."""


def fit_events(session: Session, event_ids: Sequence[bytes], *tables: Table) -> Sequence[bytes]:
    """Return the leading events whose rows in these tables fit into one transaction."""
    return fit_batch(session, event_ids, partial(measure_events, session, tables=tables))


def measure_events(session: Session, event_ids: Sequence[bytes], tables: Sequence[Table]) -> int:
    """Return the size of the events' rows in these tables."""
    return add_sums(session, [_select_bytes(t, event_ids) for t in tables]) if event_ids else 0


def _select_bytes(table: Table, event_ids: Sequence[bytes]) -> AnySelect:
    """Use the stored sizes where they exist, because that saves reading rows and large values.

    `agent_inbox` stands for the payloads of its events, and `event_content` includes their steps.
    """
    is_listed = InboxEvent.event_id.in_(event_ids)
    if table is InboxEvent.__table__:
        return select_by_event_id(func.sum(InboxEvent.payload_bytes)).where(is_listed)
    if table is EventContent.__table__:
        total = func.sum(row_bytes(table) + InboxEvent.step_bytes)
        return join_content(select_by_event_id(total)).where(is_listed)
    if table is EventStep.__table__:
        sizes = select(func.sum(EventStep.size + steps.ROW_BYTES))
        return sizes.where(EventStep.event_id.in_(event_ids))
    return select_bytes(table.c.event_id, event_ids)
