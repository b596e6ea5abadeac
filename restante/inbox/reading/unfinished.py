"""List an inbox's pending and claimed events in claim order, without claiming them.

The list comes from the queue and lease tables, so finished events cost nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from sqlalchemy import LargeBinary, func, select, union_all
from sqlalchemy.orm import Session

from restante.inbox.events import rows
from restante.lifecycle import PENDING_STATES, EventRow
from restante.models.inbox import EventContent, LeaseEntry, QueueEntry
from restante.models.types import AnySelect
from restante.permissions.principal import CachedProject
from restante.storage.clock import database_now
from restante.storage.keyset import is_after

PAYLOAD_START_BYTES = 1_024

Position = tuple[int, int]
"""An event's rank and sequence number."""


@dataclass(slots=True, eq=False)
class UnfinishedEvent(EventRow):
    """An event with its envelope and the first `PAYLOAD_START_BYTES` of its payload."""

    envelope: bytes
    payload_start: bytes | None


class UnfinishedEvents(NamedTuple):
    """Some of an inbox's unfinished events, and the database's time."""

    events: list[UnfinishedEvent]
    now: datetime


def list_unfinished(
    session: Session,
    recipient_id: bytes,
    projects: Sequence[CachedProject],
    *,
    after: Position | None,
    limit: int,
) -> UnfinishedEvents:
    """Return the first events after a position. The caller checks that it may read the projects."""
    ranges = [_select_leased(recipient_id, projects)] + [
        select(QueueEntry.rank, QueueEntry.sequence_number)
        .with_hint(QueueEntry, "FORCE INDEX (PRIMARY)", "mysql")
        .filter_by(recipient_id=recipient_id, project_id=project.id, state=state.value)
        for project in projects
        for state in PENDING_STATES
    ]
    firsts = union_all(*[_select_first(query, after, limit) for query in ranges])
    positions = sorted({tuple(row) for row in session.execute(firsts)})[:limit]
    values = {"recipient": recipient_id, "numbers": [number for _, number in positions]}
    events = [UnfinishedEvent(*row) for row in session.execute(_LOAD, values)] if positions else []
    events.sort(key=lambda event: (event.rank, event.sequence_number))
    return UnfinishedEvents(events, database_now(session))


def _select_leased(recipient_id: bytes, projects: Sequence[CachedProject]) -> AnySelect:
    return select(LeaseEntry.rank, LeaseEntry.sequence_number).where(
        LeaseEntry.recipient_id == recipient_id,
        LeaseEntry.project_id.in_([project.id for project in projects]),
    )


def _select_first(query: AnySelect, after: Position | None, limit: int) -> AnySelect:
    position = list(query.selected_columns)
    if after is not None:
        query = query.where(is_after(position, after))
    return select(query.order_by(*position).limit(limit).subquery())


_PAYLOAD_START = func.substr(EventContent.payload, 1, PAYLOAD_START_BYTES, type_=LargeBinary)
_COLUMNS = rows.columns_of(UnfinishedEvent, *rows.INBOX_TABLES, payload_start=_PAYLOAD_START)
_LOAD = rows.join_content(rows.select_by_pk(*_COLUMNS)).where(*rows.IS_LISTED)
